"""Bring a session's directories to the state of its last settled run or checkpoint, or as close to it as possible."""

import logging
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from oah.adapters.homes.rebuild import Rebuild, SharedBaseLost
from oah.adapters.homes.session_trees import DESCRIPTIONS, SessionTrees, list_paths
from oah.adapters.homes.snapshots.format import HOME, WORK, SharedBaseDamaged, Snapshot, SnapshotDamaged
from oah.core.model.storage.artifact import accepted_loss_key, blob_generation, is_snapshot_key, snapshot_timestamp
from oah.core.model.storage.home import (
    EMPTY_SNAPSHOT,
    FileWarning,
    FileWarningCode,
    HomeMode,
    SessionHome,
    describe_way_back,
)
from oah.errors import AgentError
from oah.ports.homes import FILES_MISSING, CheckoutSource

log = logging.getLogger(__name__)


@dataclass(slots=True)
class Recovered:
    """The result of a recovery.

    Attributes:
        snapshot: The snapshot that the directories are based on.
        restored: The names of the trees that were replaced.
        missing: The names of the trees of which no copy was found.
        kept: The snapshots with files that the directories lack.
    """

    snapshot: str | None = None
    restored: Collection[str] = ()
    missing: Collection[str] = ()
    omitted: tuple[str, ...] = ()
    forked: bool = False
    kept: tuple[str, ...] = ()
    warnings: list[FileWarning] = field(default_factory=list)


class Recovery:
    """Restores a session's directories before a run.

    It prefers this host's copy, then the snapshot recorded in SQL, then the newest complete snapshot.
    It raises AgentError `files_missing` instead of continuing with older files or none, until a user has accepted that.
    A damaged base never leads to an older snapshot. Its content is replaced, or else SharedBaseLost is raised.
    """

    def __init__(
        self, trees: SessionTrees, previous: SessionHome, source: CheckoutSource | None, *, place: str
    ) -> None:
        self._trees = trees
        self._previous = previous
        self._source = source
        self._damage: str | None = None
        self._same_host = previous.place == place
        self._needed = [name for name in trees.paths if not self._is_current(name)]

    def run(self) -> Recovered:
        """Restore the session's missing or outdated directories. Raises SharedBaseLost, OSError or OahError."""
        recovered, key = self._recover(), self._previous.snapshot
        is_incomplete = recovered.snapshot != key or recovered.kept
        if not (key and is_snapshot_key(key) and is_incomplete):
            return recovered
        advice = "; ".join(filter(None, (self._damage, describe_way_back(key))))
        warnings = [
            replace(each, message=f"{each.message}; {advice}") if each.is_loss else each for each in recovered.warnings
        ]
        return replace(recovered, kept=(key, *recovered.kept), warnings=warnings)

    def _recover(self) -> Recovered:
        previous = self._previous
        if not self._needed and previous.unsaved and not self._same_host:
            return Recovered(previous.snapshot, warnings=self._check("this host's earlier files", exact=False))
        if not self._needed or (previous.snapshot == EMPTY_SNAPSHOT and (self._same_host or not previous.place)):
            return Recovered(previous.snapshot)
        named = [previous.snapshot] if previous.snapshot and is_snapshot_key(previous.snapshot) else []
        archived = [None] if previous.archive or previous.work else []
        for key in dict.fromkeys([*named, *archived, *self._trees.store.newest_first()]):
            try:
                return self._from_archives() if key is None else self._from_snapshot(key)
            except SnapshotDamaged as error:
                log.warning("cannot restore %s: %s", key or previous.archive, error)
                self._damage = self._damage or str(error)
                if self._same_host and all(map(self._trees.exists, self._needed)):
                    return Recovered(warnings=self._check("the files on this host", exact=False))
        if HOME in self._needed and not (previous.has_files or previous.was_held):
            return Recovered(missing=self._needed)  # No run has left files, and no conversation describes any.
        return Recovered(missing=self._needed, warnings=self._check("", exact=True, missing=self._needed))

    def _is_current(self, name: str) -> bool:
        """Return whether this host's copy of the directory `name` is the one that the session's last run left.

        The copy still counts if an interrupted attempt has added to it.
        """
        previous = self._previous
        key = previous.snapshot or (previous.archive if name == HOME else " ".join(previous.work))
        only_copy = previous.mode is not HomeMode.ARCHIVED or not previous.is_saved or not key
        if not self._trees.exists(name):
            return False
        if self._same_host and only_copy:
            return not self._trees.is_outdated(name, previous)
        return key is not None and key != "" and self._trees.is_based_on(name, key)

    def _from_snapshot(self, key: str) -> Recovered:
        previous, snapshot = self._previous, self._trees.store.load(key)
        trees = {name: snapshot.trees[name] for name in self._needed if name in snapshot.trees}
        missing = [name for name in self._needed if name not in trees]
        source = f"the snapshot of {datetime.fromtimestamp(snapshot_timestamp(key), UTC):%Y-%m-%d %H:%M:%S} UTC"
        warnings = self._check(source, exact=key == previous.snapshot and previous.is_saved, missing=missing)
        if not warnings and previous.mode is not HomeMode.ARCHIVED and previous.place and not self._same_host:
            message = f"{previous.host} is unavailable; the run started from {source}"
            warnings.append(FileWarning(FileWarningCode.MOVED, message))
        restored = self._restore(key, snapshot, trees)
        self._trees.mark_restored(trees, key)
        warnings += restored.warnings
        absent = list_paths(trees, lambda tree: tree.dropped + tree.unreadable)
        if lacking := ", ".join((*absent, *(trees[WORK].excluded if WORK in trees else ()))):  # A home excludes caches.
            warnings.append(FileWarning(FileWarningCode.NOT_RESTORED, f"the run started without {lacking}"))
        omitted = (*absent, *list_paths(trees, lambda tree: tree.excluded), *restored.omitted)
        forked = any(Path(tree.path).name != self._trees.paths[name].name for name, tree in trees.items())
        return Recovered(key, trees.keys(), missing, omitted, forked, restored.kept, warnings)

    def _restore(self, key: str, snapshot: Snapshot, names: Collection[str]) -> Recovered:
        try:
            return Recovered(warnings=self._trees.restore(snapshot, names))
        except SharedBaseDamaged as error:
            damage = str(error)
        accepts_loss = is_loss_accepted(self._trees, self._previous)
        with self._trees.open_scratch() as scratch:
            rebuild = Rebuild(self._trees.store, self._source, scratch, damage=damage, accepts_loss=accepts_loss)
            try:
                warnings = self._trees.restore(snapshot, names, rebuild)
            except SharedBaseDamaged as error:  # A pack was damaged after the rebuild had checked it.
                raise SharedBaseLost(str(error)) from error
        if rebuild.losses:
            warning = FileWarning(FileWarningCode.LOST, f"{damage}, and {'; '.join(rebuild.losses)}")
            return Recovered(omitted=tuple(rebuild.omitted), kept=(key,), warnings=[*warnings, warning])
        warning = FileWarning(FileWarningCode.REBUILT, f"{damage}; its content was taken from other sources")
        return Recovered(warnings=[*warnings, warning])

    def _from_archives(self) -> Recovered:
        previous = self._previous
        homes = [key for key in self._trees.store.keys if key.endswith(".tar")]
        home = previous.archive or max(homes, key=blob_generation, default=None)
        known = {HOME: (home,) if home else (), WORK: previous.work}
        archives = {name: known[name] for name in self._needed if known[name]}
        missing = [name for name in self._needed if name not in archives]
        warnings = self._check("an earlier archive", exact=previous.is_saved, missing=missing)
        return Recovered(missing=missing, warnings=warnings + self._trees.restore_archives(archives))

    def _check(self, source: str, *, exact: bool, missing: Collection[str] = ()) -> list[FileWarning]:
        """Return the warnings about lost or outdated files for a run that starts from `source`.

        `exact` means that `source` has the last run's files. `missing` names the trees of which no copy was found.
        Raises AgentError `files_missing` if the session must be held instead.
        """
        host, problem, warnings = self._previous.host or "the forked session", "", []
        if missing:
            problem = f"no snapshot has the {' and '.join(DESCRIPTIONS[name] for name in missing)} from {host}"
            warnings.append(FileWarning(FileWarningCode.LOST, problem))
        if not exact:
            problem = f"the last run's files from {host} have no usable snapshot"
            warnings.append(FileWarning(FileWarningCode.OUTDATED, f"{problem}; the run started from {source}"))
        is_loss = not exact or not all(map(self._trees.is_expendable, missing))
        if is_loss and self._previous.has_files and not self._previous.was_held:
            raise AgentError(problem, code=FILES_MISSING)
        return warnings


def is_loss_accepted(trees: SessionTrees, home: SessionHome) -> bool:
    """Return whether a session may continue without the content of a damaged base. Raises Unavailable."""
    return home.was_held or (home.snapshot is not None and accepted_loss_key(home.snapshot) in trees.store.keys)
