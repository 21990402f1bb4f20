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

import json
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass
from itertools import chain, count
from pathlib import Path

from oah.adapters.git.child_history import find_lost_work, read_moves
from oah.adapters.git.command import name_start_ref, name_task_ref
from oah.adapters.git.staging import Staging, read_blob
from oah.adapters.git.trees import Trees, join_paths, show_path
from oah.adapters.git.working_files import WorkingFiles
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import LEAD, Delivery, GitActivity, Postponed, SharedFiles, SparsePatterns
from oah.core.policy.delegation.merges import name_marker
from oah.ports.blobs import Blobs

_SHA256_DIGITS = 64
_POPULATE = Path(__file__).with_name("scripts") / "populate_worktree.sh"


@dataclass(frozen=True, slots=True)
class _Merge:
    """The files that got conflict markers, that got the lead's version instead, and that were not written."""

    marked: Sequence[str] = ()
    replaced: Sequence[str] = ()
    skipped: Sequence[str] = ()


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

    def receive(self, files: SharedFiles | None) -> Delivery | Postponed | None:
        """See `FileExchange`."""
        with self.open_staging() as staging:
            staging.skip_downloads()
            shown = staging.call("describe_lead_files")
            start, _, message = shown.decode(errors="replace").partition("\n")
            taken = json.loads(message) if message.startswith("{") else {}
            if start and (files is None or "head" not in files or taken.get("blob") == files["blob"]):
                if files is not None and files.get("git_directory"):  # Another host may lack the lead's repository.
                    staging.call_all(*self._connect_history(files), *self._follow_lead(files))
                return Delivery(**taken["delivery"]) if taken.get("run") == self.run.id else None
            if start and (operation := staging.call("find_unfinished").decode().strip()):
                return Postponed(operation)
            if files is None:
                staging.call("create_repository", "sha1", "")
                files = SharedFiles(tree=staging.call("g", "mktree").decode().strip(), blob="", directory="")
            else:
                pack = read_blob(self.blobs, files["blob"])
                partial = "yes" if files.get("is_partial", False) and not self.is_clone else ""
                create = ("create_repository", "sha256" if len(files["tree"]) == _SHA256_DIGITS else "sha1", partial)
                staging.call_all(create, ("store_pack", partial), *self._connect_history(files), stdin=pack)
        if start:
            self.restore_lead_work()  # A worker can be lost before it does that.
        own = self._commit_own_tree(files["tree"]) if start else None
        delivery = self._update(files, start)
        parents = ("-p", own, "-p", self._commit_delivered(files["tree"])) if own else ()
        ref = name_task_ref(self.run.session_id) if start else name_start_ref(self.run.session_id)
        # The lead can have the same files as before, because it has reverted an apply. The child loses that work too.
        is_same_series = start in ("", files["tree"]) and self._find_merge_base(files, start) == start
        since = taken.get("since") if is_same_series else self.run.id
        record = json.dumps({"blob": files["blob"], "run": self.run.id, "since": since, "delivery": asdict(delivery)})
        with self.open_staging() as staging:
            staging.call("mark_start", ref, files["tree"], *parents, stdin=record.encode())
        return delivery

    def restore_lead_work(self) -> GitActivity:
        """See `FileExchange`."""
        with self.open_staging() as staging:
            staging.skip_downloads()
            trees = Trees(staging.isolate())
            lead_files = staging.call("describe_lead_files").decode(errors="replace").partition("\n")[0]
            if not lead_files or (moves := read_moves(trees)) is None:
                return GitActivity()
            restored: dict[str, str] = {}
            removed: list[str] = []
            if trees.compare(moves.fork, lead_files):
                current = staging.stage()
                restored, removed = find_lost_work(trees, moves, lead_files, current)
                renamed = {each.old_path for each in trees.list_edits(lead_files, current)} if removed else set()
                removed = [each for each in map(show_path, removed) if each not in renamed]
                if restored:
                    self._merge(trees, current, trees.edit(lead_files, restored), lead_files, is_sparse=False)
        return GitActivity(
            restored=sorted(map(show_path, restored)),
            removed=removed,
            untracked=[show_path(each) for each in moves.untracked if each not in restored],
            stashes=list(map(show_path, moves.stashes)),
            branches=list(map(show_path, moves.branches)),
            has_moved_head=moves.fork != moves.start,
        )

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

    def _follow_lead(self, files: SharedFiles) -> list[tuple[str, ...]]:
        """Return the commands that give the child its lead's refs, and the directory in which it starts."""
        directory = files.get("git_directory")
        refs: list[tuple[str, ...]] = [("copy_refs", directory)] if directory else []
        return [*refs, ("mkdir", "-p", "--", files["directory"])] if files["directory"] else refs

    def _find_merge_base(self, files: SharedFiles, start: str) -> str:
        """Return the child's last version that the lead has applied, or else the tree at which its task started."""
        return files.get("merge_bases", {}).get(f"{self.name} {start}", start)

    def _update(self, files: SharedFiles, start: str) -> Delivery:
        tree = files["tree"]
        sparse = None if self.is_clone else files.get("sparse")
        merge = _Merge()
        if start:
            base = self._find_merge_base(files, start)
            with self.open_staging() as staging:
                staging.skip_downloads()
                merge = self._merge(Trees(staging), staging.stage(), base, tree, is_sparse=sparse is not None)
        with self.open_staging() as staging:
            staging.skip_downloads()
            self._check_out(staging, files, sparse, skipped=merge.skipped if start else None)
            gaps = staging.list_paths("list_other_submodules", tree)
            pointers = staging.call("has_lfs_pointers", tolerate=(1,))
        return Delivery(
            is_first=not start,
            marked=list(map(show_path, merge.marked)),
            replaced=list(map(show_path, merge.replaced)),
            submodules=gaps,
            has_pointers=bool(pointers),
        )

    def _check_out(
        self, staging: Staging, files: SharedFiles, sparse: SparsePatterns | None, *, skipped: Sequence[str] | None
    ) -> None:
        """Move to the lead's commit. `skipped` has the files that a merge did not write, or is None without one."""
        tree = files["tree"]
        missing = set(skipped or ())
        if sparse is not None:
            staging.call("set_sparse", str(sparse["is_cone"]).lower(), stdin=sparse["text"].encode())
        if skipped is not None:
            missing.update(staging.list_paths("list_skipped"))
        checkout = ("g", "read-tree", "--reset", *(("-u",) if skipped is None else ()), tree)
        move = ("move_head", files.get("head", ""), "" if self.is_clone else files.get("branch", ""), tree)
        finish = (move, *self._populate(files), *self._follow_lead(files), ("mark_moves",))
        if sparse is None and not missing:
            staging.call_all(checkout, *finish)
            return
        listing = staging.call_all(checkout, ("list_skipped",), *finish)
        missing.update(os.fsdecode(listing).split("\0")[:-1])
        if sparse is None:
            staging.call("set_sparse", "false", stdin=b"/*\n")
        staging.call("settle_sparse", tree, stdin=join_paths(missing))

    def _populate(self, files: SharedFiles) -> list[tuple[str, ...]]:
        """Return the commands that copy submodules and LFS files from the lead's repository, if its path is known.

        They use the same script as a new worktree. The caller checks afterwards for content that is still missing.
        """
        directory = files.get("git_directory")
        return [("populate", _POPULATE.read_text(encoding="utf-8"), directory)] if directory else []

    def _merge(self, trees: Trees, current: str, base: str, lead_files: str, *, is_sparse: bool) -> _Merge:
        """Merge the lead's change since `base` into the child's files, whose tree is `current`."""
        own = WorkingFiles(trees, current)
        merged = own.merge([base], lead_files, (self.name, LEAD))
        marked = trees.list_marked(merged.tree, merged.conflicts, [name_marker(LEAD)])
        replaced = sorted(merged.conflicts.difference(marked, own.list_unwritable(merged.tree)))
        result = self._keep_leads_versions(trees, own, merged.tree, lead_files, replaced)
        # Git decides later whether these are in the sparse checkout. A partial clone lacks the content of the others.
        different = trees.compare(result, lead_files)
        new = [path for path, (_, entry) in trees.compare(own.tree, result).items() if entry and path not in different]
        skipped = [path for path in new if own.is_skipped(path) or (is_sparse and own.is_free(path))]
        result = own.omit(result, {*own.list_unwritable(result), *skipped})
        own.write(result, f"{trees.shell.scratch}.journal/journal", "1-", b"")
        return _Merge(marked, replaced, skipped)

    def _keep_leads_versions(
        self, trees: Trees, own: WorkingFiles, merged: str, leads: str, conflicts: Sequence[str]
    ) -> str:
        """Return the merged tree with the lead's version of each conflicting file, and the child's beside it."""
        theirs = trees.list_entries(leads) if conflicts else {}
        entries = {}
        for path in conflicts:
            if entry := own.get_entry(path):
                names = chain([f"{path}.{self.name}"], (f"{path}.{self.name}.{number}" for number in count(2)))
                entries[next(filter(own.is_free, names))] = entry
            entries[path] = theirs.get(path, "")
        return trees.edit(merged, entries)
