"""Move files with git between a delegating session (the *lead*) and its child sessions.

With each task, the child gets a git pack with the lead's commit and files. The child returns a patch against those
files. To *apply* a child's change is to merge that patch into the lead's files.

Each child's last applied change is recorded in the lead's home, so a checkpoint restores the record together with the
files. The lead may have undone the change since, so the record is checked against the lead's current files.
"""

from __future__ import annotations

import hashlib
import json
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from oah.adapters.git.child_checkout import ChildCheckout
from oah.adapters.git.diffs import GitChanges, find_top
from oah.adapters.git.staging import Staging, read_blob
from oah.adapters.homes.layout import resolve_path
from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import LEAD, Child, Delivery, Merge, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.model.storage.artifact import shared_files_key
from oah.core.parsing.patch import FilePatch, split_patch
from oah.core.policy.delegation import workplace
from oah.core.policy.delegation.merges import Fate, find_fates, is_withheld, list_undone, name_marker
from oah.errors import OahError
from oah.files.confined import ConfinedFile, Tree
from oah.ports.blobs import MAX_BYTES
from oah.ports.homes import PreparedHome

_HISTORY_COMMITS = 100
"""The depth of the history for a child that may not be able to read its lead's repository."""
_FILE_CLOCK = 5 if sys.platform == "linux" else time.CLOCK_REALTIME
"""`CLOCK_REALTIME_COARSE`, for which Python has no name."""


@dataclass(frozen=True, slots=True)
class _Applied:
    """The part of a child's applied change that the lead's files still have.

    Attributes:
        start: The lead's tree from which the child's current change starts.
        record: The record of the last merge from that tree, if any.
        kept: The applied files that the lead has not reverted.
        reworked: The files in which the lead has undone some lines of this change or of an earlier task.
        reverted: The applied files that the lead has reverted.
    """

    start: str
    record: dict[str, Any] = field(default_factory=dict)
    kept: list[FilePatch] = field(default_factory=list)
    reworked: list[str] = field(default_factory=list)
    reverted: list[str] = field(default_factory=list)


class GitExchange:
    """Moves files between a delegating session and its child sessions. Implements `FileExchange`.

    `copy` is `oah.adapters.homes.ignored_files.copy_ignored`.
    """

    def __init__(
        self, config: GitChanges, copy: Callable[..., list[str]], session: Session, run: Run, place: PreparedHome
    ) -> None:
        self._config = config
        self._copy = copy
        self._session = session
        self._run = run
        self._place = place
        self._work_began: float | None = None

    # --- for a child ---

    def receive(self, name: str, files: SharedFiles | None) -> Delivery | None:
        """See `FileExchange`."""
        checkout = ChildCheckout(
            open_staging=partial(self._open, Path(self._place.cwd)),
            blobs=self._config.blobs,
            run=self._run,
            name=name,
            is_clone=self._session.repository is not None,
        )
        return checkout.receive(files)

    def adopt_lead_edits(self) -> None:
        """See `FileExchange`."""
        with self._open(Path(self._place.cwd)) as staging:
            staging.call("forget_own_tree")

    def copy_ignored(self, source: str, paths: Sequence[str]) -> list[str]:
        """See `FileExchange`. Only the copying command sees a lead's own directory."""
        user, target = self._config.user, resolve_path(self._place.cwd)
        own = [target]
        if user.sandbox is not None:
            own.append(user.sandbox.authorize_cwd(source, self._session.workspace_id, self._session.id))
        return self._copy(user, Path(source), target, paths, limit=workplace.MAX_IGNORED_BYTES, own=own)

    def begin_work(self) -> None:
        """See `FileExchange`.

        This waits until the clock for file timestamps, which lags by up to a tick, has passed the recorded time.
        """
        self._work_began = time.time()
        while self._work_began - 1 < time.clock_gettime(_FILE_CLOCK) < self._work_began + 0.001:
            time.sleep(0.001)

    def list_left_behind(self) -> list[str]:
        """See `FileExchange`."""
        if self._work_began is None:
            return []
        tests = [
            word
            for name in workplace.DISPOSABLE_NAMES
            for word in ("-o", "-path", f"*/{name}", "-o", "-path", f"*/{name}/*")
        ][1:]
        with self._open() as staging:
            found = staging.list_paths("list_left_behind", f"{self._work_began:.6f}", *tests)
        return sorted(each.removeprefix("./") for each in found)

    # --- for a lead ---

    def locate(self) -> tuple[str, str]:
        """See `FileExchange`."""
        cwd = resolve_path(self._place.cwd)
        top = resolve_path(find_top(self._session, self._place) or cwd)
        return str(top), "/".join(cwd.relative_to(top).parts if self._session.cwd else ())

    def read_change(self, change: DiffSummary) -> list[FilePatch]:
        """See `FileExchange`."""
        return split_patch(read_blob(self._config.blobs, change.blob)) if change.blob else []

    def share(self, children: Sequence[Child], *, is_local: bool) -> SharedFiles | None:
        """See `FileExchange`. Children that start from the same files share one blob."""
        if find_top(self._session, self._place) is None:
            return None
        top, directory = self.locate()
        self._adopt_user_merges(children)
        with self._open() as staging:
            files = SharedFiles(
                tree=staging.stage(), blob="", directory=directory, merge_bases={}, reworked={}, reverted={}
            )
            for child, applied in self._find_all_applied(staging, files["tree"], children):
                if applied.record:
                    kept = staging.patch_tree(applied.start, b"".join(each.text for each in applied.kept))
                    files["merge_bases"][f"{child.name} {applied.start}"] = kept
                files["reworked"][child.name] = applied.reworked
                files["reverted"][child.name] = applied.reverted
            nested = staging.call("list_changed_nested").decode(errors="replace").splitlines()
            files["changed_submodules"] = [line.partition("\t")[2] for line in nested]
            if self._session.repository is None:
                files["source"] = top
                private = [each.resolve() for each in self._config.private]
                inside = [str(each.relative_to(top)) for each in private if each.is_relative_to(top)]
                files["ignored"], files["skipped"] = workplace.select_ignored(
                    staging.list_paths("list_ignored"), inside
                )
            is_shallow = is_local and self._has_lasting_repository
            if not self._store_pack(staging, files, 1 if is_shallow else _HISTORY_COMMITS, may_be_large=is_shallow):
                self._store_pack(staging, files, 1, may_be_large=True)
        return files

    @property
    def _has_lasting_repository(self) -> bool:
        """Whether the lead works in a user's repository on this host, which outlives the session.

        A repository in the session's own directory is hidden from other sessions, and can be evicted from the disk.
        """
        return self._session.cwd is not None or self._session.worktree is not None

    def _store_pack(self, staging: Staging, files: SharedFiles, depth: int, *, may_be_large: bool) -> bool:
        """Store a git pack with the lead's files and `depth` commits of history, and describe the pack in `files`.

        Returns False and stores nothing if the pack exceeds the blob size limit, unless `may_be_large` is set.
        """
        described = staging.call("describe_history", str(depth)).decode(errors="replace")
        files["head"], files["branch"], git_directory, *lines = described.splitlines()
        if self._has_lasting_repository:
            files["git_directory"] = git_directory
        parents = {commit: rest for commit, *rest in map(str.split, lines)}
        files["history_ends"] = [each for each in parents if not (parents[each] and parents.keys() >= {*parents[each]})]
        content = [files["tree"], *files["merge_bases"].values(), *parents]
        name = hashlib.sha256(repr((content, files["branch"], files.get("ignored"))).encode()).hexdigest()[:40]
        files["blob"] = shared_files_key(self._run.id, name)
        if self._config.blobs.size(files["blob"]) is None:
            pack = staging.call("pack_without_history", *content)
            if len(pack) > MAX_BYTES and not may_be_large:
                return False
            self._config.blobs.put(files["blob"], pack)
        return True

    def apply(self, child: Child, change: DiffSummary, forbids: Callable[[str], bool]) -> Merge:
        """See `FileExchange`."""
        self._adopt_user_merges([child])
        parts = self.read_change(change)
        whole = child.whole_change or change
        whole_parts = parts if whole == change else self.read_change(whole)
        with self._open() as staging:
            current = staging.stage()
            applied = self._find_applied(staging, current, child)
            # The merge follows a file that the lead has renamed.
            renames = staging.list_paths("g", "diff-tree", "-r", "-z", "-M", "--diff-filter=R", applied.start, current)
            closed = {old for old, new in zip(renames[1::3], renames[2::3], strict=True) if forbids(new)}
            withhold = partial(is_withheld, forbids=lambda path: path in closed or forbids(path))
            allowed = [each for each in parts if not withhold(each)]
            base, version = (
                staging.patch_tree(applied.start, b"".join(each.text for each in files if not withhold(each)))
                for files in (applied.kept, allowed)
            )
            touched = staging.merge(base, version, labels=("yours", child.name))
            inherited = {each.path for each in allowed if f"\n+{name_marker(LEAD)}".encode() in each.text}
            conflicts = [each.path for each in touched if each.has_conflict or each.path in inherited]
            merged = [each.path for each in touched if each.path not in conflicts]
            earlier = applied.record
            if is_same := bool(earlier) and earlier.get("digest") == change.digest:
                conflicts += [each for each in earlier.get("conflicts", []) if each not in (*merged, *conflicts)]
            marked = _find_markers(staging, child, conflicts)
        # A conflict without markers stays listed, because nothing shows that the lead has resolved it.
        resolved = set(earlier.get("marked", ())).difference(marked, (each.path for each in touched))
        conflicts = [each for each in conflicts if each not in resolved]
        withheld = [each.path for each in parts if each not in allowed]
        before = {**earlier.get("before", {}), **{each.path: each.old for each in touched}}
        record: dict[str, Any] = {"part": change.digest, "base": applied.start, "blob": change.blob, "before": before}
        record |= {"conflicts": conflicts, "marked": marked, "withheld": withheld}
        self._write_record(child, record, b"".join(each.text for each in whole_parts if not withhold(each)))
        reverted = {*applied.reverted, *(() if earlier else workplace.list_reverted(child))}
        return Merge(
            merged=merged,
            conflicts=conflicts,
            withheld=withheld,
            is_repeat=is_same and not touched,
            reworked=applied.reworked,
            restored=[each.path for each in touched if each.path in reverted],
        )

    def find_applied(self, children: Sequence[Child], *, inspects: bool) -> dict[SessionId, str]:
        """See `FileExchange`."""
        if inspects:
            self._adopt_user_merges(children)
        records = {each.session.id: self._read_record(each)[0] for each in children}
        digests = {child: record["digest"] for child, record in records.items() if record.get("digest")}
        if digests and inspects:
            with self._open() as staging:
                for child, applied in self._find_all_applied(staging, staging.stage(), children):
                    if applied.reverted:
                        digests.pop(child.session.id, None)
        return digests

    def list_unresolved(self, child: Child) -> list[str]:
        """See `FileExchange`."""
        conflicts = self._read_record(child, of_any_base=True)[0].get("conflicts")
        if not (conflicts and isinstance(conflicts, list) and find_top(self._session, self._place)):
            return []
        with self._open() as staging:
            return _find_markers(staging, child, conflicts)

    def forget_applied(self, child: SessionId) -> None:
        """See `FileExchange`."""
        with suppress(FileNotFoundError):
            self._locate_record(child).remove()

    def _find_all_applied(
        self, staging: Staging, current: str, children: Sequence[Child]
    ) -> Iterator[tuple[Child, _Applied]]:
        """Yield each child with the part of its applied change that the lead's tree `current` still has.

        A child is skipped if it has neither a merge record nor an earlier task. It is also skipped if retention has
        removed the files from which it started.
        """
        for child in children:
            base = workplace.find_base(child)
            may_be_applied = self._read_record(child)[0] or (base and child.whole_change != child.change)
            if may_be_applied and (base is None or self._config.blobs.size(base["blob"]) is not None):
                yield child, self._find_applied(staging, current, child)

    def _find_applied(self, staging: Staging, current: str, child: Child) -> _Applied:
        if (base := workplace.find_base(child)) is None:
            start = staging.call("g", "mktree").decode().strip()
            if child.change is not None and child.change.base not in (None, start):
                raise OahError(f"the files from which {child.name} started are unknown; delegate to it again")
        else:
            start = base["tree"]
            staging.call("g", "unpack-objects", "-q", stdin=read_blob(self._config.blobs, base["blob"]))
        undone = self._list_undone(staging, child, start, current)
        record, patch = self._read_record(child)
        if record.get("blob"):
            stored = self._config.blobs.get(record["blob"]) or b""
            # The lead can edit its record, and must not read another blob through it.
            patch = stored if hashlib.sha256(stored).hexdigest() == record.get("digest") else b""
        files = [each for each in split_patch(patch) if each.path not in record.get("withheld", ())]
        if not files:
            return _Applied(start, record, reworked=undone)
        version = staging.patch_tree(start, b"".join(each.text for each in files))
        original = {each.path: each.old for each in staging.compare(start, version)}
        before = record.get("before", {})
        reset = {
            each.path
            for each in staging.compare(version, current)
            if each.new in (original.get(each.path), before.get(each.path))
        }
        edits = staging.list_edits(version, current)
        fates = find_fates(files, edits, reset, fits=lambda file: staging.accepts(current, file.text))
        kept = [each for each, fate in zip(files, fates, strict=True) if fate is not Fate.TAKEN_BACK]
        reworked = [each.path for each, fate in zip(files, fates, strict=True) if fate is Fate.REWORKED]
        reverted = [each.path for each, fate in zip(files, fates, strict=True) if fate is Fate.TAKEN_BACK]
        return _Applied(start, record, kept, sorted({*reworked, *undone}), reverted)

    def _list_undone(self, staging: Staging, child: Child, start: str, current: str) -> list[str]:
        if child.whole_change == child.change or start == current:
            return []
        whole, latest = (split_patch(self._read_stored(each)) for each in (child.whole_change, child.change))
        return list_undone(whole, latest, staging.list_edits(start, current))

    def _read_stored(self, change: DiffSummary | None) -> bytes:
        """Return a change's patch, which is empty if retention has removed it."""
        return (self._config.blobs.get(change.blob) if change and change.blob else None) or b""

    def _adopt_user_merges(self, children: Sequence[Child]) -> None:
        """Record the changes that the user has merged into the lead's checkout with `oah session apply`."""
        changes = [(each, each.whole_change) for each in children if each.whole_change is not None]
        if not (changes and self._has_lasting_repository and find_top(self._session, self._place)):
            return
        with self._open() as staging:
            digests = staging.call("read_user_merges", *(child.session.id for child, _ in changes)).decode()
        for (child, whole), digest in zip(changes, digests.splitlines(), strict=True):
            change = whole.for_lead
            if change.digest and digest in (change.digest, whole.digest):
                record, _ = self._read_record(child)
                record |= {"part": change.digest, "base": change.base, "blob": change.blob, "withheld": []}
                self._write_record(child, record, self._read_stored(whole))

    def _write_record(self, child: Child, record: dict[str, Any], whole_patch: bytes) -> None:
        """Store the record of a merge. Release 0.8.0 reads the whole change's digest, and then its patch."""
        header = json.dumps({**record, "digest": child.whole_change and child.whole_change.digest}).encode()
        self._locate_record(child.session.id).replace(header + b"\n" + whole_patch)

    def _open(self, top: Path | None = None) -> AbstractContextManager[Staging]:
        if (top := top or find_top(self._session, self._place)) is None:
            raise OahError("your directory is in no git repository; run `git init` first")
        return Staging.open(self._config, self._session, self._run, self._place, top)

    def _locate_record(self, child: SessionId) -> ConfinedFile:
        user = self._config.user
        return Tree(Path(self._place.home), (user.uid, user.gid)).file(f".oah-applied-{child}")

    def _read_record(self, child: Child, *, of_any_base: bool = False) -> tuple[dict[str, Any], bytes]:
        """Return the record of the last merge of a child's change, and the patch stored with that record.

        The record is empty if a later task has started from newer files, unless `of_any_base` is set. Its `digest`
        identifies the merged patch. The returned patch is empty unless release 0.8.0 wrote the record.
        """
        try:
            with self._locate_record(child.session.id).open() as file:
                header, _, patch = file.read(MAX_BYTES).partition(b"\n")
            record = dict(json.loads(header))
        except (FileNotFoundError, TypeError, ValueError):
            return {}, b""
        if "part" in record:
            record["digest"] = record["part"]
            patch = b""
        is_current = of_any_base or workplace.is_base(child, record.get("base"))
        return (record, patch) if is_current and re.fullmatch(r"\w*", str(record.get("digest") or "")) else ({}, b"")


def _find_markers(staging: Staging, child: Child, paths: Sequence[object]) -> list[str]:
    """Return those of the lead's files that have the markers of a conflict with this child."""
    if not paths:
        return []
    markers = f"^({name_marker(child.name)}|{name_marker(LEAD)})"
    search = ("--literal-pathspecs", "grep", "--no-index", "-lzE", markers, "--", *map(str, paths))
    return staging.list_paths("g", *search, tolerate=(1,))
