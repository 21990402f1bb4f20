"""Bring a lead's commit and files into its child's repository, and keep the child's unapplied work on top of them.

A *lead* is a session that delegates tasks to other sessions, its *children*. A *delivery* copies the lead's files to a
child for one task. The child's work is *unapplied* until the lead has merged it.

Two refs name commits with the lead's files. The *start ref* has the files of the first task, and never moves. The *task
ref* has the files of the latest follow-up task. Each commit's message records the delivery, so a snapshot restores that
record together with the files. A ref is written last, so the next attempt repeats an interrupted delivery.

The child's *own tree* is the start ref's tree with all of the child's edits, and without the lead's later ones. The
task ref's first parent has the own tree as of the delivery, and its second parent the child's files just after it. Any
later difference from the second parent is the child's work, which is replayed on the first.

The child's whole change leads from the start ref to its own tree. Its unapplied change leads from the task ref to its
files.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass
from itertools import chain, count
from pathlib import Path

from oah.adapters.git.command import name_start_ref, name_task_ref
from oah.adapters.git.staging import Staging, read_blob
from oah.adapters.git.trees import Trees, show_path
from oah.adapters.git.working_files import WorkingFiles
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import LEAD, Delivery, SharedFiles
from oah.core.policy.delegation.merges import name_marker
from oah.ports.blobs import Blobs

_POPULATE = Path(__file__).with_name("scripts") / "populate_worktree.sh"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChildCheckout:
    """The git repository of one child session, which receives its lead's files.

    If `is_clone` is set, the repository's history, branch and submodules come from the git server.
    """

    open_staging: Callable[[], AbstractContextManager[Staging]]
    blobs: Blobs
    run: Run
    name: str
    is_clone: bool

    def receive(self, files: SharedFiles | None) -> Delivery | None:
        """See `FileExchange`."""
        with self.open_staging() as staging:
            staging.skip_downloads()
            shown = staging.call("describe_lead_files")
            start, _, message = shown.decode(errors="replace").partition("\n")
            taken = json.loads(message) if message.startswith("{") else {}
            if start and (files is None or "head" not in files or taken.get("blob") == files["blob"]):
                if files is not None and files.get("git_directory"):  # Another host may lack the lead's repository.
                    staging.call_all(*self._connect_history(files))
                return Delivery(**taken["delivery"]) if taken.get("run") == self.run.id else None
            if files is None:
                staging.call("store_pack", "")
                files = SharedFiles(tree=staging.call("g", "mktree").decode().strip(), blob="", directory="")
            else:
                pack = read_blob(self.blobs, files["blob"])
                staging.call_all(("store_pack", "yes"), *self._connect_history(files), stdin=pack)
        own = self._commit_own_tree(files["tree"]) if start else None
        delivery = self._update(files, start)
        parents = ("-p", own, "-p", self._commit_delivered(files["tree"])) if own else ()
        ref = name_task_ref(self.run.session_id) if start else name_start_ref(self.run.session_id)
        record = json.dumps({"blob": files["blob"], "run": self.run.id, "delivery": asdict(delivery)})
        with self.open_staging() as staging:
            staging.call("mark_start", ref, files["tree"], *parents, stdin=record.encode())
        return delivery

    def _commit_own_tree(self, lead_files: str) -> str:
        with self.open_staging() as staging:
            staging.stage()
            commit = staging.call("commit_own_tree").decode().strip()
            staging.call("keep_commit", commit, lead_files)
        return commit

    def _commit_delivered(self, lead_files: str) -> str:
        with self.open_staging() as staging:
            tree = staging.stage(lead_files=lead_files)
            commit = staging.call("commit_tree", "-m", "Delivered files", tree).decode().strip()
            staging.call("keep_commit", commit, lead_files)
        return commit

    def _connect_history(self, files: SharedFiles) -> list[tuple[str, ...]]:
        directory, head = files.get("git_directory"), files.get("head")
        borrow: list[tuple[str, ...]] = [("borrow_history", directory, head)] if directory and head else []
        return [*borrow, ("mark_history_ends", *files.get("history_ends", ()))]

    def _update(self, files: SharedFiles, start: str) -> Delivery:
        tree = files["tree"]
        marked, replaced = self._merge(files, start) if start else ([], [])
        with self.open_staging() as staging:
            staging.skip_downloads()
            checkout = ("g", "read-tree", "--reset", *(() if start else ("-u",)), tree)
            branch = "" if self.is_clone else files.get("branch", "")
            staging.call_all(checkout, *self._populate(files), ("move_head", files.get("head", ""), branch, tree))
            gaps = staging.list_paths("list_other_submodules", tree)
            pointers = staging.call("has_lfs_pointers", tolerate=(1,))
        return Delivery(
            is_first=not start, marked=marked, replaced=replaced, submodules=gaps, has_pointers=bool(pointers)
        )

    def _populate(self, files: SharedFiles) -> list[tuple[str, ...]]:
        """Return the commands that copy submodules and LFS files from the lead's repository, if its path is known.

        They use the same script as a new worktree. The caller checks afterwards for content that is still missing.
        """
        directory = files.get("git_directory")
        return [("populate", _POPULATE.read_text(encoding="utf-8"), directory)] if directory else []

    def _merge(self, files: SharedFiles, start: str) -> tuple[list[str], list[str]]:
        """Merge the lead's files into the child's, and return two lists of conflicting paths.

        The files in the first list have conflict markers. Those in the second were replaced with the lead's version.
        """
        base = files.get("merge_bases", {}).get(f"{self.name} {start}", start)
        with self.open_staging() as staging:
            staging.skip_downloads()
            trees = Trees(staging)
            own = WorkingFiles(trees, staging.stage())
            merged = own.merge([base], files["tree"], (self.name, LEAD))
            marked = trees.list_marked(merged.tree, merged.conflicts, [name_marker(LEAD)])
            replaced = sorted(merged.conflicts.difference(marked, own.list_unwritable(merged.tree)))
            result = self._settle(trees, own, merged.tree, files["tree"], replaced)
            own.write(own.omit(result, own.list_unwritable(result)), f"{staging.scratch}.journal/journal", "1-", b"")
        return list(map(show_path, marked)), list(map(show_path, replaced))

    def _settle(self, trees: Trees, own: WorkingFiles, merged: str, leads: str, conflicts: Sequence[str]) -> str:
        """Return the merged tree with the lead's version of each conflicting file, and the child's beside it."""
        theirs = trees.list_entries(leads) if conflicts else {}
        entries = {}
        for path in conflicts:
            if entry := own.get_entry(path):
                names = chain([f"{path}.{self.name}"], (f"{path}.{self.name}.{number}" for number in count(2)))
                entries[next(filter(own.is_free, names))] = entry
            entries[path] = theirs.get(path, "")
        return trees.edit(merged, entries)
