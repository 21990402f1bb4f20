"""Move files with git between a delegating session (the *lead*) and its child sessions.

With each task, the child gets a git pack with the lead's commit and files. The child returns a patch against those
files. To *apply* a child's change is to merge that patch into the lead's files.

The checkout's journal records each apply. The lead's home has a copy of the last record, which a snapshot takes to
another host.
"""

import hashlib
import json
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from oah.adapters.git.diffs import GitChanges, find_top
from oah.adapters.homes.layout import resolve_path
from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.applies import WHOLE, ApplyRecord, MergeStart, SessionPatch, order_records
from oah.core.model.sessions.delegation import (
    LEAD,
    Child,
    Delivery,
    GitActivity,
    Merge,
    Postponed,
    SharedFiles,
    SparsePatterns,
)
from oah.core.model.sessions.session import Session
from oah.core.model.storage.artifact import shared_files_key
from oah.core.parsing.patch import FilePatch, split_patch
from oah.core.policy.delegation import workplace
from oah.errors import OahError
from oah.files.confined import ConfinedFile, Tree
from oah.ports.blobs import MAX_BYTES
from oah.ports.homes import PreparedHome
lazy from oah.adapters.git.apply import ApplyTarget
lazy from oah.adapters.git.apply_findings import Findings
lazy from oah.adapters.git.child_checkout import ChildCheckout
lazy from oah.adapters.git.legacy_applies import decode_lead_record, encode_lead_record
lazy from oah.adapters.git.merge_plan import ApplyRequest, MergePlan
lazy from oah.adapters.git.staging import Staging, read_blob
lazy from oah.adapters.git.trees import Trees, join_paths, list_names, show_path
lazy from oah.core.policy.delegation.merges import name_marker, summarize_merge

_HISTORY_COMMITS = 100
"""The depth of the history for a child that may not be able to read its lead's repository."""
_FILE_CLOCK = 5 if sys.platform == "linux" else time.CLOCK_REALTIME
"""`CLOCK_REALTIME_COARSE`, for which Python has no name."""


class GitExchange:
    """Moves files between a delegating session and its child sessions. Implements `FileExchange`.

    `copy` is `oah.adapters.homes.ignored_files.copy_ignored`.
    """

    def __init__(
        self,
        config: GitChanges,
        copy: Callable[..., list[str]],
        session: Session,
        run: Run,
        place: PreparedHome,
        is_cancelled: Callable[[], bool] | None = None,
    ) -> None:
        self._config = config.until_cancelled(is_cancelled)
        self._copy = copy
        self._session = session
        self._run = run
        self._place = place
        self._work_began: float | None = None

    # --- for a child ---

    def receive(self, name: str, files: SharedFiles | None) -> Delivery | Postponed | None:
        """See `FileExchange`."""
        return self._open_child(name).receive(files)

    def restore_lead_work(self, name: str) -> GitActivity:
        """See `FileExchange`."""
        return GitActivity() if self._work_began is None else self._open_child(name).restore_lead_work()

    def _open_child(self, name: str) -> ChildCheckout:
        return ChildCheckout(
            open_staging=partial(self._open, Path(self._place.cwd)),
            blobs=self._config.blobs,
            run=self._run,
            name=name,
            is_clone=self._session.repository is not None,
        )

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
        with self._open() as staging:
            checkout = ApplyTarget(staging.isolate()) if children else None  # This rolls back an interrupted apply.
            files = SharedFiles(
                tree=staging.stage(), blob="", directory=directory, merge_bases={}, reworked={}, reverted={}
            )
            for child, plan in self._plan_all(checkout, children) if checkout else ():
                if plan.kept:
                    files["merge_bases"][f"{child.name} {plan.base}"] = plan.start
                    # Only the plan's own commands can read the objects of its records.
                    staging.call("g", "unpack-objects", "-q", stdin=plan.pack_start())
                findings = Findings(plan)
                files["reworked"][child.name] = list(map(show_path, findings.list_undone(repeats=False)))
                files["reverted"][child.name] = list(map(show_path, findings.list_restored()))
            files["starts_in_directory"] = True
            _describe_shape(staging, files)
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
        name = hashlib.sha256(
            repr((content, files["branch"], files.get("ignored"), files.get("sparse"))).encode()
        ).hexdigest()[:40]
        files["blob"] = shared_files_key(self._run.id, name)
        if self._config.blobs.size(files["blob"]) is None:
            pack = staging.call("pack_without_history", *content)
            if len(pack) > MAX_BYTES and not may_be_large:
                return False
            self._config.blobs.put(files["blob"], pack)
        return True

    def apply(self, child: Child, forbids: Callable[[str], bool], start: MergeStart = MergeStart.COUNTED) -> Merge:
        """See `FileExchange`."""
        with self._open() as staging:
            checkout = ApplyTarget(staging.isolate())
            if start is MergeStart.LAST:
                _undo_restoring_apply(checkout, child)
            request = self._build_request(checkout, child, start)
            # The child has edited these files without their filter, for example as ciphertext.
            paths = join_paths(list_names(split_patch(request.changes[request.series].patch)))
            converted = set(checkout.trees.list_paths("list_converting", stdin=paths))
            outcome = checkout.apply(replace(request, forbids=lambda path: path in converted or forbids(path)))
        with suppress(OSError):  # The files have changed, and the journal has recorded that.
            self._locate_copy(child.session.id).replace(encode_lead_record(child, outcome))
        merge = summarize_merge(outcome, reverted=() if start is MergeStart.LAST else workplace.list_reverted(child))
        return {**merge, "notes": [*merge["notes"], show_path(checkout.recovery)]} if checkout.recovery else merge

    def find_applied(self, children: Sequence[Child], *, inspects: bool) -> dict[SessionId, str]:
        """See `FileExchange`."""
        changed = [each for each in children if each.change is not None]
        if not (changed and find_top(self._session, self._place)):
            return {}
        with self._open() as staging:
            checkout = ApplyTarget(staging.isolate())
            if inspects:
                applied = {child.session.id: plan.applied for child, plan in self._plan_all(checkout, changed)}
            else:
                applied = {each.session.id: self._find_recorded(checkout, each) for each in changed}
        return {child: change.digest for child, change in applied.items() if change and change.digest}

    def list_unresolved(self, child: Child) -> list[str]:
        """See `FileExchange`."""
        conflicts = self._read_copy(child.session.id)[0].get("conflicts")
        if not (conflicts and isinstance(conflicts, list) and find_top(self._session, self._place)):
            return []
        markers = [name_marker(child.name), name_marker(LEAD)]
        with self._open() as staging:
            return list(map(show_path, Trees(staging).list_marked(None, map(str, conflicts), markers)))

    def forget_applied(self, child: SessionId) -> None:
        """See `FileExchange`."""
        with suppress(FileNotFoundError):
            self._locate_copy(child).remove()

    def _find_recorded(self, checkout: ApplyTarget, child: Child) -> SessionPatch | None:
        series = workplace.name_series(child)
        records = checkout.read_records(child.session.id)
        ordered = order_records(records, self._read_legacy(child, has_journal=bool(records)))
        return next((each.changes[series] for each in reversed(ordered) if series in each.changes), None)

    def _plan_all(self, checkout: ApplyTarget, children: Sequence[Child]) -> Iterator[tuple[Child, MergePlan]]:
        """Yield each child that may have been applied with its merge, unless retention has removed its files."""
        for child in children:
            base = workplace.find_base(child)
            blobs = [each for each in (base and base["blob"], child.change and child.change.blob) if each]
            may_be_applied = child.whole_change != child.change or checkout.has_records(child.session.id)
            may_be_applied = may_be_applied or bool(self._read_copy(child.session.id)[0])
            if may_be_applied and None not in map(self._config.blobs.size, blobs):
                yield child, checkout.plan(self._build_request(checkout, child))

    def _build_request(
        self, checkout: ApplyTarget, child: Child, start: MergeStart = MergeStart.COUNTED
    ) -> ApplyRequest:
        later = workplace.name_series(child)
        series = WHOLE if start is MergeStart.BASE else later
        changes = {series: self._load_change(checkout, child, is_whole=series != later)}
        for other in {WHOLE, later} - {series}:
            with suppress(OahError):  # Retention may have removed the files of the first task.
                changes[other] = self._load_change(checkout, child, is_whole=other != later)
        return ApplyRequest(
            session_id=child.session.id,
            changes=changes,
            series=series,
            labels=("yours", child.name),
            how_to_ask=f"use send to tell {child.name}, and wait for its result",
            start=start,
            legacy=self._read_legacy(child, has_journal=bool(checkout.read_records(child.session.id))),
        )

    def _load_change(self, checkout: ApplyTarget, child: Child, *, is_whole: bool) -> SessionPatch:
        """Return a child's change, after copying the lead's files from which it starts into the private objects."""
        summary = (child.whole_change if is_whole else child.change) or DiffSummary()
        if (base := workplace.find_base(child, of_whole_change=is_whole)) is not None:
            checkout.add_objects(read_blob(self._config.blobs, base["blob"]))
        elif summary.base not in (None, checkout.trees.empty):
            raise OahError(f"the files from which {child.name} started are unknown; delegate to it again")
        patch = read_blob(self._config.blobs, summary.blob) if summary.blob else b""
        return SessionPatch(
            patch=patch,
            digest=summary.digest or "",
            base=base["tree"] if base else checkout.trees.empty,
            unfinished=summary.unfinished,
        )

    def _read_legacy(self, child: Child, *, has_journal: bool) -> list[ApplyRecord]:
        """Return the record in the lead's home, unless it is only a copy of the journal's."""
        record, patch = self._read_copy(child.session.id)
        if not record or (has_journal and (record.get("is_copy") or record.get("is_journal_copy"))):
            return []
        if isinstance(key := record.get("blob"), str) and key:
            patch = self._config.blobs.get(key) or b""
        return decode_lead_record(child, record, patch)

    def _open(self, top: Path | None = None) -> AbstractContextManager[Staging]:
        if (top := top or find_top(self._session, self._place)) is None:
            raise OahError("your directory is in no git repository; run `git init` first")
        return Staging.open(self._config, self._session, self._run, self._place, top)

    def _locate_copy(self, child: SessionId) -> ConfinedFile:
        user = self._config.user
        return Tree(Path(self._place.home), (user.uid, user.gid)).file(f".oah-applied-{child}")

    def _read_copy(self, child: SessionId) -> tuple[dict[str, Any], bytes]:
        """Return the record in the lead's home, and the patch that release 0.8.0 stored after it."""
        try:
            with self._locate_copy(child).open() as file:
                header, _, patch = file.read(MAX_BYTES).partition(b"\n")
            return dict(json.loads(header)), patch
        except FileNotFoundError, TypeError, ValueError:
            return {}, b""


def _undo_restoring_apply(checkout: ApplyTarget, child: Child) -> None:
    """Take back the apply of a child's current change if it has brought earlier work back. A lead has no other undo."""
    digests = {each.digest for each in (child.change, child.whole_change) if each}
    for last in checkout.read_records(child.session.id)[-1:]:
        if last.restored and any(each.digest in digests for each in last.changes.values()):
            checkout.undo(child.session.id)


def _describe_shape(staging: Staging, files: SharedFiles) -> None:
    """Add to `files` the settings that a child's repository needs, and the parts that it cannot get."""
    separator = ("printf", r"\0")
    output = staging.call_all(
        ("list_changed_nested",), separator, ("describe_shape",), separator, ("list_stored_differently",)
    )
    nested, shape, *filtered = output.decode(errors="replace").split("\0")
    files["changed_submodules"] = [line.partition("\t")[2] for line in nested.splitlines()]
    files["filtered"] = filtered[:-1]
    is_partial, _, sparse = shape.partition("\n")
    files["is_partial"] = bool(is_partial)
    if sparse:
        is_cone, _, text = sparse.partition("\n")
        files["sparse"] = SparsePatterns(text=text, is_cone=is_cone == "true")
