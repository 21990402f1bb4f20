"""Find and delete the blobs that no row refers to, as after a database restore.

Only an operator deletes them, and only with a database that owns the store. See `oah.core.policy.storage.ownership`.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from oah.core.model.storage.artifact import (
    HOMES_ROOT,
    RUN_ROOTS,
    home_archive_prefix,
    is_snapshot_key,
    snapshot_timestamp,
)
from oah.core.policy.storage.ownership import (
    Deployment,
    Ownership,
    Registration,
    decide_ownership,
    is_explained_by_restore,
)
from oah.errors import Conflict, NotFound
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock
from oah.ports.store.maintenance.session_storage import SessionStorageStore
from oah.services.maintenance.store_registrations import StoreRegistrations

_FORK_TIME = timedelta(minutes=15)
_SAMPLED_SESSIONS = 20


@dataclass(frozen=True, slots=True)
class Orphan:
    """The blobs of one session or run below a prefix."""

    prefix: str
    bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """The result of a search for blobs that no database row refers to, with totals for the whole blob store.

    Attributes:
        doubtful_sessions: The number of stored sessions whose files the database lacks, if no restore explains them.
    """

    orphans: Sequence[Orphan]
    stored_bytes: int
    stored_sessions: int
    known_sessions: int
    doubtful_sessions: int


@dataclass(frozen=True, slots=True)
class _Listing:
    """The stored size in bytes and the snapshots of each session or run below one key prefix."""

    sizes: Counter[str]
    snapshots: Mapping[str, Sequence[str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Orphans:
    """Finds and deletes the blobs that no row refers to, and registers the blob store as this deployment's.

    Methods raise Unavailable. `read_creation_time` returns the time in an ID, if it has one.
    """

    store: SessionStorageStore
    blobs: Blobs
    registrations: StoreRegistrations
    clock: Clock
    read_creation_time: Callable[[str], datetime | None]

    def find(self, min_age: timedelta, *, retired: Collection[str] = ()) -> Survey:
        """Find the blobs of unknown runs and sessions, and those of closed sessions that name no snapshot.

        Sessions created or closed within `min_age` are left out. A fork writes its blobs before its row. The
        registrations of the `retired` deployments are ignored.

        Raises:
            Conflict: `blobs_not_owned` or `blobs_shared`.
            NotFound: If a retired deployment has no registration.
        """
        deployment, registrations = self.store.read_deployment(), self.registrations.read()
        homes = self._list(HOMES_ROOT, "ses_")
        runs = {root: self._list(root, "run_").sizes for root in RUN_ROOTS}
        run_ids = sorted({*sizes for sizes in runs.values()})
        unknown_runs = set(self.store.find_unknown_runs(run_ids))
        unknown = set(self.store.find_unknown_sessions(list(homes.sizes)))
        stored = len(homes.sizes) + len(run_ids)
        known = stored - len(unknown) - len(unknown_runs)
        _require_ownership(deployment, registrations, retired, stored=stored, known=known, sessions=len(homes.sizes))

        fileless = list(self.store.find_without_files(self._select_older(homes.sizes, min_age), min_age))
        orphans = [Orphan(home_archive_prefix(name), homes.sizes[name]) for name in fileless]
        for root, sizes in runs.items():
            orphans += [Orphan(f"{root}{name}/", sizes[name]) for name in unknown_runs.intersection(sizes)]
        # A closed session with an unrecorded snapshot may have been reopened in a newer copy of the database.
        doubtful = unknown.union(name for name in fileless if name in homes.snapshots)
        written_at = self._list_write_times(doubtful | unknown_runs, homes)
        has_strangers = registrations.get(deployment.id, Registration()).has_strangers
        is_explained = is_explained_by_restore(deployment.restored_at, written_at) and not has_strangers
        return Survey(
            orphans=sorted(orphans, key=lambda each: each.prefix),
            stored_bytes=homes.sizes.total() + sum(sizes.total() for sizes in runs.values()),
            stored_sessions=len(homes.sizes),
            known_sessions=len(homes.sizes) - len(unknown),
            doubtful_sessions=0 if is_explained else len(doubtful),
        )

    def delete(self, survey: Survey, min_age: timedelta, *, retired: Collection[str] = ()) -> list[Orphan]:
        """Delete the survey's orphaned blobs that a new search still finds, and return them.

        The deleted sessions then no longer keep a shared base from being deleted. The blobs that mark the store as used
        by the `retired` deployments are deleted too.
        """
        current = self.find(min_age, retired=retired)
        if current.doubtful_sessions and survey.orphans and not survey.doubtful_sessions:
            message = "another database has just written to the blob store, so nothing was deleted"
            raise Conflict(message, code="blobs_shared", hint="check OAH_DATABASE_URL")
        deleted = sorted(set(survey.orphans).intersection(current.orphans), key=lambda each: each.prefix)
        for orphan in deleted:
            for key in list(self.blobs.keys(orphan.prefix)):
                self.blobs.delete(key)
        for deployment_id in retired:
            self.registrations.delete(deployment_id)
        return deleted

    def is_registered(self) -> bool:
        """Return whether the store has this deployment's registration."""
        return self.store.read_deployment().id in self.registrations.read()

    def register_store(self) -> bool:
        """Record that this deployment uses the store, and return whether it does.

        A store is never marked if it has sessions or runs, and the database knows none of them.
        """
        deployment = self.store.read_deployment()
        registration = self.registrations.read().get(deployment.id)
        homes = self._list(HOMES_ROOT, "ses_")
        unknown = set(self.store.find_unknown_sessions(list(homes.sizes)))
        if (
            registration is None
            and len(unknown) == len(homes.sizes)
            and self._is_foreign(unknown_sessions=len(unknown))
        ):
            return False
        # Retention may have deleted a session's blobs and then its row since the listing.
        saved = self._select_older(unknown.intersection(homes.snapshots), _FORK_TIME)
        strangers = [name for name in saved if any(self.blobs.keys(home_archive_prefix(name)))]
        is_explained = is_explained_by_restore(deployment.restored_at, self._list_write_times(strangers, homes))
        had_strangers = registration is not None and registration.has_strangers
        self.registrations.write(deployment, has_strangers=bool(strangers) and (had_strangers or not is_explained))
        return True

    def has_recent_files(self) -> bool:
        """Return whether one of the newest sessions has its snapshot in the store. This lists no blobs."""
        keys = (each.home.snapshot or "" for each in self.store.read_newest_sessions(_SAMPLED_SESSIONS) if each.home)
        return any(map(self.blobs.size, filter(is_snapshot_key, keys)))

    def _is_foreign(self, *, unknown_sessions: int) -> bool:
        """Return whether the blob store seems to belong to another database, judging by the runs in it.

        Call this only if the store has neither this deployment's registration nor any of its sessions.
        """
        run_ids = sorted({*self._list(root, "run_").sizes for root in RUN_ROOTS})
        known = len(run_ids) - len(list(self.store.find_unknown_runs(run_ids)))
        stored = unknown_sessions + len(run_ids)
        return (
            decide_ownership(is_registered=False, other_registrations=0, stored=stored, known=known)
            is Ownership.FOREIGN
        )

    def _select_older(self, names: Collection[str], age: timedelta) -> list[str]:
        cutoff = self.clock.now() - age
        return [name for name in names if (self.read_creation_time(name) or cutoff) <= cutoff]

    def _list_write_times(self, names: Collection[str], homes: _Listing) -> Iterator[datetime]:
        for name in names:
            if created_at := self.read_creation_time(name):
                yield created_at
            for key in homes.snapshots.get(name, ()):
                with contextlib.suppress(ValueError, IndexError):  # A person may have put a file there.
                    yield datetime.fromtimestamp(snapshot_timestamp(key), UTC)

    def _list(self, root: str, kind: str) -> _Listing:
        sizes: Counter[str] = Counter()
        snapshots: dict[str, list[str]] = {}
        for key, size in self.blobs.sizes(root):
            if (name := key.split("/")[1]).startswith(kind):  # Cached setups share the sessions' root.
                sizes[name] += size
                if is_snapshot_key(key):
                    snapshots.setdefault(name, []).append(key)
        return _Listing(sizes, snapshots)


def _require_ownership(
    deployment: Deployment,
    registrations: Mapping[str, Registration],
    retired: Collection[str],
    *,
    stored: int,
    known: int,
    sessions: int,
) -> None:
    others = {name: each for name, each in registrations.items() if name != deployment.id}
    if missing := sorted(set(retired) - others.keys()):
        raise NotFound(f"no other deployment {missing[0]} has used this blob store")
    live = {name: each for name, each in others.items() if name not in retired}
    ownership = decide_ownership(
        is_registered=deployment.id in registrations, other_registrations=len(live), stored=stored, known=known
    )
    if ownership is Ownership.FOREIGN:
        raise Conflict(
            f"the database {deployment.database} does not own this blob store: "
            f"it knows none of the {sessions} session(s) and {stored - sessions} run(s) that are stored there",
            code="blobs_not_owned",
            hint="check OAH_DATABASE_URL and the blob store's setting, and finish a restore first",
        )
    if ownership is Ownership.SHARED:
        names = "; ".join(f"{name} (database {each.database}, seen at {each.seen_at})" for name, each in live.items())
        raise Conflict(
            f"the database {deployment.database} shares this blob store with another deployment: {names}",
            code="blobs_shared",
            hint="give each deployment its own store; if that deployment is gone for good, pass its ID to --retired",
        )
