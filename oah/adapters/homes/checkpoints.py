"""Save a session's directories while its turn is in progress, together with the baseline of the run's diff.

The order keeps a copy usable although the agent keeps working. The transcripts are measured first and saved at those
sizes, git's refs are read before its objects, and the baseline comes last. Databases that the program rebuilds are left
out. The caller records the checkpoint and the usage in one fenced transaction, so a superseded attempt records nothing.
"""

import contextlib
import logging
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.layout import baseline_directory, staging
from oah.adapters.homes.session_trees import SessionTrees
from oah.adapters.homes.snapshots.format import (
    BASELINE,
    GIT_STATE,
    HOME,
    WORK,
    CheckpointNote,
    Snapshot,
    SnapshotDamaged,
    Tree,
)
from oah.adapters.homes.snapshots.index import IndexWriter
from oah.adapters.homes.snapshots.reader import TreeReader
from oah.adapters.homes.snapshots.scan import TreeTooLarge, measure_files
from oah.adapters.homes.snapshots.shared_bases import claim_bases
from oah.adapters.homes.snapshots.writer import matches_index, save_tree
from oah.core.model.storage.artifact import is_checkpoint_key
from oah.core.model.storage.checkpoint import TurnPosition
from oah.core.model.storage.home import HomeRules, SessionHome
from oah.errors import OahError
from oah.files.trees import discard

log = logging.getLogger(__name__)
_MAX_PASSES = 3


class Checkpoints:
    """The checkpoints of one session. Lives for one operation, and raises the errors of `SessionTrees`."""

    def __init__(self, config: HomeDirectories, trees: SessionTrees, session_id: str) -> None:
        self._config, self._trees, self._store = config, trees, trees.store
        self._baseline = baseline_directory(config.work.resolve(), session_id)
        self._packs: set[str] = set()
        """The packs of the trees that this operation has saved."""

    def save(
        self, state: SessionHome, session_ref: str | None, rules: HomeRules, position: TurnPosition, *, live: bool
    ) -> str:
        """Store a checkpoint and return its key, which is that of the previous one if nothing has changed.

        With `live`, the agent may be changing the files. Every directory is saved, or none. Also raises TreeTooLarge.
        """
        parent = self._store.find(state.snapshot)
        previous = {} if parent is None else parent.trees
        generation = max(state.generation, self._store.last_generation()) + 1
        try:
            trees, marker = self._save_trees(previous, generation, rules, live=live)
        except Exception:  # The failure may repeat for hours, and only a later success would collect these packs.
            self._store.discard(self._packs - (set() if parent is None else parent.packs))
            raise
        earlier = None if parent is None else parent.checkpoint
        if state.snapshot and earlier and earlier.position.turn == position.turn and trees == previous:
            key = state.snapshot
        else:
            note = CheckpointNote(position, _find_settled(state, earlier), marker)
            key = self._store.commit(Snapshot(trees, state.place, session_ref, note), generation)
        self._trees.mark_checkpoint(key, state.snapshot)
        return key

    def resume(self, key: str, turn: str) -> TurnPosition | None:
        """Return how far the turn had progressed at the checkpoint `key`, and restore the baseline of the run's diff.

        Returns None if `key` is not a checkpoint of `turn`.
        """
        snapshot = self._store.load(key)
        note = snapshot.checkpoint
        if note is None or note.position.turn != turn:
            return None
        if note.baseline and note.baseline != self._read_marker():
            try:
                self._restore_baseline(snapshot.trees[BASELINE], note.baseline)
            except (SnapshotDamaged, OSError, OahError) as error:  # The notice still needs the position.
                log.warning("cannot restore the diff's baseline from %s: %s", key, error)
        return note.position

    def _save_trees(
        self, previous: Mapping[str, Tree], generation: int, rules: HomeRules, *, live: bool
    ) -> tuple[dict[str, Tree], str]:
        """Save the home, the working directory and the baseline of the run's diff.

        Returns the saved trees by name, and the baseline's identifier. The identifier is empty if no baseline was
        saved.
        """
        trees = {HOME: self._save_home(previous.get(HOME), generation, rules, live=live)}
        if WORK in self._trees.paths:
            idle = live and trees[HOME] == previous.get(HOME)
            trees |= self._save_work(previous, generation, live=live, idle=idle)
        marker = self._read_marker() if WORK in trees else ""
        if marker:
            try:
                trees[BASELINE] = self._save(BASELINE, self._baseline / "git", previous.get(BASELINE), generation)
            except TreeTooLarge, OSError:  # The turn matters more than the start of its diff.
                marker = ""
        return trees, marker

    def _save_home(self, previous: Tree | None, generation: int, rules: HomeRules, *, live: bool) -> Tree:
        """Save transcripts as they were before any other file was read, so that no result refers to a later file."""
        home = self._trees.paths[HOME]
        if not live:
            return self._save(HOME, home, previous, generation)
        growing = (*rules.transcripts, *rules.rebuilt)  # A live copy of a database may be torn, so it gets no size.
        sizes = measure_files(home, self._trees.tree_rules(HOME), rules.transcripts)
        return self._save(HOME, home, previous, generation, growing=growing, sizes=sizes)

    def _save_work(self, previous: Mapping[str, Tree], generation: int, *, live: bool, idle: bool) -> dict[str, Tree]:
        """Save the working directory and a worktree's git state, and return their trees.

        With `live`, the scan is repeated until two passes agree, because one pass can miss a moved file. The last pass
        comes after the git state is saved.
        """
        work, is_worktree = self._trees.paths[WORK], self._trees.worktree is not None
        trees = {name: previous[name] for name in (WORK, GIT_STATE) if name in previous}
        for number in range(_MAX_PASSES if live else 1):
            if is_worktree and (number or not live):
                trees[GIT_STATE] = self._save(
                    GIT_STATE, self._trees.export_git_state(), trees.get(GIT_STATE), generation
                )
            if number and matches_index(work, self._trees.tree_rules(WORK), trees[WORK]):
                break
            before, trees[WORK] = trees.get(WORK), self._save(WORK, work, trees.get(WORK), generation)
            if before == trees[WORK] and (number or idle or not is_worktree):
                break
        return trees

    def _save(
        self,
        name: str,
        path: Path,
        previous: Tree | None,
        generation: int,
        *,
        growing: tuple[str, ...] = (),
        sizes: dict[str, int] | None = None,
    ) -> Tree:
        if previous is not None and not path.is_dir():
            raise FileNotFoundError(f"{path} has disappeared")
        rules = replace(self._trees.tree_rules(name), growing=growing, sizes=sizes or {})
        bases = claim_bases(self._store, path) if previous is None else ()
        with contextlib.closing(IndexWriter(path)) as index:
            tree = save_tree(
                self._store, path, rules, previous=previous, bases=bases, generation=generation, index=index
            )
            index.commit()
        self._packs |= tree.packs
        return tree

    def _read_marker(self) -> str:
        try:
            return (self._baseline / "tree").read_text(encoding="utf-8")
        except OSError:
            return ""

    def _restore_baseline(self, tree: Tree, marker: str) -> None:
        objects, user = self._baseline / "git", self._config.user
        discard(self._baseline)
        user.make_directory(objects)
        with staging(objects) as directory, contextlib.closing(IndexWriter(objects)) as index:
            TreeReader(self._store, directory, user, index).restore(tree)
            user.give(directory)
            directory.rename(objects)
            index.commit()
        (self._baseline / "tree").write_text(marker, encoding="utf-8")


def _find_settled(state: SessionHome, earlier: CheckpointNote | None) -> str | None:
    if earlier is not None:
        return earlier.settled
    return None if state.unsaved or is_checkpoint_key(state.snapshot) else state.snapshot
