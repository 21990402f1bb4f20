"""Move files between a lead and its children with git.

A child gets one tree as a pack, and returns its session diff. The lead's home keeps each child's last applied patch,
which is the base of the next merge. A checkpoint therefore restores that record together with the files.
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from oah.adapters.git.command import name_start_ref
from oah.adapters.git.diffs import GitBaseline, GitChanges, find_top
from oah.adapters.git.user_config import read_user_config
from oah.adapters.homes.layout import resolve_path
from oah.core.model.ids import SessionId
from oah.core.model.runs.report import DiffSummary
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import Delegated, Merge, SharedFiles
from oah.core.model.sessions.session import Session
from oah.core.model.storage.artifact import shared_files_key
from oah.core.parsing.patch import FilePatch, split_patch
from oah.errors import OahError
from oah.files.confined import ConfinedFile, Tree
from oah.ports.blobs import MAX_BYTES
from oah.ports.homes import PreparedHome


class _Staging(GitBaseline):
    """A second private index, which leaves that of the run's diff alone."""

    _SUBDIRECTORY = "exchange"

    def stage(self) -> str:
        """Return the tree of the current files. Later commands use the private index and objects."""
        self._create(self._redirect_writes())
        return self._tree

    def call(self, *words: str, stdin: bytes = b"", tolerate: tuple[int, ...] = ()) -> bytes:
        """Run a shell function, and return its output."""
        return self._shell(shlex.join(words), stdin=stdin, tolerate=tolerate).stdout

    def patch_tree(self, tree: str, patch: bytes) -> str:
        return self.call("patch_tree", tree, stdin=patch).decode().strip() if patch else tree

    def create_storage(self) -> None:
        self._config.user.make_directory(self._directory / "git")
        self._directory.parent.chmod(0o711)
        self._write_configuration()


class GitExchange:
    """Implements `FileExchange`."""

    def __init__(self, config: GitChanges, session: Session, run: Run, place: PreparedHome) -> None:
        self._config = config
        self._session = session
        self._run = run
        self._place = place

    def locate(self) -> tuple[str, str]:
        """See `FileExchange`."""
        cwd = resolve_path(self._place.cwd)
        top = resolve_path(find_top(self._session, self._place) or cwd)
        return str(top), "/".join(cwd.relative_to(top).parts if self._session.cwd else ())

    def read_change(self, change: DiffSummary) -> list[FilePatch]:
        """See `FileExchange`."""
        return split_patch(self._read(change.blob)) if change.blob else []

    def share(self) -> SharedFiles | None:
        """See `FileExchange`. Children that start from the same files share one blob."""
        if (top := find_top(self._session, self._place)) is None:
            return None
        with self._open(top) as staging:
            tree = staging.stage()
            key = shared_files_key(self._run.id, tree)
            if self._config.blobs.size(key) is None:
                pack = staging.call("g", "pack-objects", "-q", "--revs", "--stdout", stdin=f"{tree}\n".encode())
                self._config.blobs.put(key, pack)
        return SharedFiles(tree=tree, blob=key, directory=self.locate()[1])

    def receive(self, files: SharedFiles | None) -> None:
        """See `FileExchange`."""
        ref = name_start_ref(self._session.id)
        with self._open(Path(self._place.cwd)) as staging:
            if not staging.call("g", "rev-parse", "-q", "--verify", ref, tolerate=(1, 128)):
                tree, pack = (files["tree"], self._read(files["blob"])) if files else ("", b"")
                staging.call("receive_tree", tree, ref, stdin=pack)

    def apply(
        self, child: SessionId, delegated: Delegated, change: DiffSummary, forbids: Callable[[str], bool]
    ) -> Merge:
        """See `FileExchange`."""
        record, earlier = self._read_record(child)
        parts = self.read_change(change)
        withheld = [each.path for each in parts if forbids(each.path) or forbids(each.old_path or each.path)]
        patch = b"".join(each.text for each in parts if each.path not in withheld)
        merged, conflicts = self._merge(delegated, earlier, patch)
        is_repeat = bool(record) and patch == earlier and not (merged or conflicts)
        if patch == earlier:
            conflicts += [each for each in record.get("conflicts", []) if each not in (*merged, *conflicts)]
        header = json.dumps({"digest": change.digest, "conflicts": conflicts})
        self._locate_record(child).replace(f"{header}\n".encode() + patch)
        return Merge(merged=merged, conflicts=conflicts, withheld=withheld, is_repeat=is_repeat)

    def find_applied(self, child: SessionId) -> str | None:
        """See `FileExchange`."""
        digest = self._read_record(child)[0].get("digest")
        return digest if isinstance(digest, str) and digest.isalnum() else None

    def list_unresolved(self, child: SessionId, name: str) -> list[str]:
        """See `FileExchange`."""
        conflicts = self._read_record(child)[0].get("conflicts")
        if not (conflicts and isinstance(conflicts, list) and (top := find_top(self._session, self._place))):
            return []
        search = (
            "g",
            "--literal-pathspecs",
            "grep",
            "--no-index",
            "-lz",
            f"^>>>>>>> {name}",
            "--",
            *map(str, conflicts),
        )
        with self._open(top) as staging:
            return staging.call(*search, tolerate=(1,)).decode(errors="replace").split("\0")[:-1]

    def forget_applied(self, child: SessionId) -> None:
        """See `FileExchange`."""
        with suppress(FileNotFoundError):
            self._locate_record(child).remove()

    def _merge(self, delegated: Delegated, earlier: bytes, patch: bytes) -> tuple[list[str], list[str]]:
        """Return the paths that were merged, and those with a conflict."""
        if (top := find_top(self._session, self._place)) is None:
            raise OahError("your directory is in no git repository; run `git init` first")
        with self._open(top) as staging:
            current = staging.stage()
            if files := delegated["files"]:
                staging.call("g", "unpack-objects", "-q", stdin=self._read(files["blob"]))
            start = files["tree"] if files else staging.call("g", "mktree").decode().strip()
            if patch == earlier:  # A repeat brings back only the files that the lead has reset.
                changed = os.fsdecode(staging.call("g", "diff-tree", "-r", "-z", "--name-only", start, current)).split(
                    "\0"
                )
                earlier = b"".join(each.text for each in split_patch(earlier) if each.path in changed)
            trees = (staging.patch_tree(start, each) for each in (earlier, patch))
            fields = os.fsdecode(staging.call("merge_trees", *trees, delegated["name"])).split("\0")
        conflicts = [path for status, path in zip(fields[::2], fields[1::2], strict=False) if status == "U"]
        return [path for path in fields[1::2] if path not in conflicts], conflicts

    @contextmanager
    def _open(self, top: Path) -> Iterator[_Staging]:
        user_config = read_user_config(self._config.search_path, top)
        staging = _Staging(self._config, self._session, self._run, self._place, top, user_config)
        try:
            staging.create_storage()
            yield staging
        finally:
            staging.discard()

    def _read(self, key: str) -> bytes:
        if (content := self._config.blobs.get(key)) is None:
            raise OahError(f"the blob {key} is missing: it has expired, or the workers do not share a blob store")
        return content

    def _locate_record(self, child: SessionId) -> ConfinedFile:
        user = self._config.user
        return Tree(Path(self._place.home), (user.uid, user.gid)).file(f".oah-applied-{child}")

    def _read_record(self, child: SessionId) -> tuple[dict[str, Any], bytes]:
        try:
            with self._locate_record(child).open() as file:
                header, _, patch = file.read(MAX_BYTES).partition(b"\n")
            return dict(json.loads(header)), patch
        except (FileNotFoundError, TypeError, ValueError):
            return {}, b""
