"""Poll the watched repositories that are due. The leader runs this task.

A poll lists the items that changed since the cursor, and reconciles those and the active threads that are due. What
the poller keeps in memory only saves requests: a new leader starts by reading every active thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cache
from typing import TYPE_CHECKING

from oah.core.model.forge import Change, ItemKind, ItemRef
from oah.core.model.watch import Proposal, Thread, Watch
from oah.core.parsing.git_url import GitUrl
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.projects import Project
from oah.ports.store.watches import ThreadStore, WatchStore
from oah.ports.telemetry import Telemetry
from oah.services.watches.access import ForgeAccess, identify

if TYPE_CHECKING:
    from oah.services.watches.reconciler import ThreadReconciler

log = logging.getLogger(__name__)

SETTLE_TIME = timedelta(seconds=90)
"""A changed item is read for this long. A later change within a second, or on GitLab a minute, keeps its timestamp."""
OVERLAP = timedelta(minutes=2)
"""How far before the cursor a poll starts, for such timestamps and for updates that become visible late."""
SHORTEST_INTERVAL = timedelta(seconds=3)
"""The time between polls that webhooks bring forward."""
_MAX_OUTAGES = 3
"""A poll ends after this many items could not be reached. A forge can also fail on a single item."""


@dataclass(slots=True)
class _Memory:
    """What earlier polls of one watch have learned.

    Attributes:
        address: The address that is known to lead to the watched project.
        changes: For each recent change, the time until which its item is read, or None once it has settled.
        proposals: The sessions' pull requests that have been read once.
        failed: The items whose last read failed. They are read again, and last.
    """

    address: GitUrl | None = None
    changes: dict[Change, datetime | None] = field(default_factory=dict)
    next_read: dict[ItemRef, datetime] = field(default_factory=dict)
    proposals: set[Proposal] = field(default_factory=set)
    failed: set[ItemRef] = field(default_factory=set)


class WatchPoller:
    """Polls each watch once per `interval`. Not thread-safe, but several processes may poll at once.

    `build_reconciler` is called at the first poll, so a deployment without watches does not load its code.
    """

    def __init__(
        self,
        *,
        watches: WatchStore,
        threads: ThreadStore,
        access: ForgeAccess,
        build_reconciler: Callable[[], ThreadReconciler],
        telemetry: Telemetry,
        now: Callable[[], datetime],
        interval: timedelta,
    ) -> None:
        self.interval = interval
        self._watches, self._threads, self._access = watches, threads, access
        self._get_reconciler = cache(build_reconciler)
        self._telemetry, self._now = telemetry, now
        self._memories: dict[str, _Memory] = {}

    def __call__(self, should_continue: Callable[[], bool] = lambda: True) -> bool:
        """Poll the watches that are due, and return whether there is any watch. Raises `Unavailable`."""
        watches = self._watches.list_watches(None)
        self._memories = {each.id: self._memories.get(each.id) or _Memory() for each in watches}
        self._telemetry.gauge("oah_watched_repositories", sum(not each.error for each in watches), state="ok")
        self._telemetry.gauge("oah_watched_repositories", sum(bool(each.error) for each in watches), state="failing")
        unreachable: set[str] = set()  # The other watches of such a forge go first in the next pass.
        for watch in self._list_due(watches):
            forge = watch.project.partition("#")[0]
            if forge not in unreachable and should_continue() and self._watches.begin_poll(watch, self._now()):
                error = self._poll_and_record(watch, should_continue)
                if error is not None and error.code == "repository_unreachable":
                    unreachable.add(forge)
        return bool(watches)

    def clear(self) -> None:
        """Remove the gauges that only the leader reports."""
        for state in ("ok", "failing"):
            self._telemetry.remove_gauge("oah_watched_repositories", state=state)

    def _list_due(self, watches: Sequence[Watch]) -> list[Watch]:
        if not watches:
            return []
        now = self._now()
        ages = [(timedelta.max if each.polled_at is None else abs(now - each.polled_at), each) for each in watches]
        due = [(age, each) for age, each in ages if age >= self.interval or (each.woken and age >= SHORTEST_INTERVAL)]
        return [each for _, each in sorted(due, key=lambda pair: pair[0], reverse=True)]

    def _poll_and_record(self, watch: Watch, should_continue: Callable[[], bool]) -> OahError | None:
        try:
            cursor, error = self._poll(watch, self._memories[watch.id], should_continue)
        except Unavailable:
            raise
        except Exception as failure:  # noqa: BLE001 - `_contain` logs it
            cursor, error = watch.cursor, _contain(watch, failure)
        message = None if error is None else error.message + (f" (hint: {error.hint})" if error.hint else "")
        self._telemetry.count("oah_watch_polls_total", outcome="ok" if error is None else "failed")
        if message is not None and watch.error is None:
            log.warning("cannot poll repository %s: %s", watch.name, message)
        if (cursor, message) != (watch.cursor, watch.error):
            self._watches.end_poll(watch, cursor, message)
        return error

    def _poll(
        self, watch: Watch, memory: _Memory, should_continue: Callable[[], bool]
    ) -> tuple[datetime, OahError | None]:
        """Return the new cursor and the first error. The cursor stays behind a change that is not handled."""
        project, now = self._connect(watch, memory), self._now()
        changes = project.list_changes(watch.cursor - OVERLAP)
        threads = self._threads.list_active_threads(watch)
        reconcile = self._get_reconciler()
        proposals = reconcile.sessions.list_proposals(watch, threads)
        unread, errors = _select(watch, memory, changes, threads, proposals, now), list[OahError]()
        for ref in sorted(unread, key=lambda each: (each in memory.failed, each)):
            if not should_continue() or sum(each.code == "repository_unreachable" for each in errors) >= _MAX_OUTAGES:
                break
            try:
                memory.next_read[ref] = now + reconcile(watch, project, ref, proposals)
                unread.remove(ref)
            except Unavailable:
                raise
            except Exception as error:  # noqa: BLE001 - `_contain` logs it
                errors.append(_contain(watch, error))
                memory.failed.add(ref)
        _remember(memory, changes, threads, proposals, unread, now)
        newest = max((each.updated_at for each in changes), default=watch.cursor)
        cursor = min((each.updated_at for each in changes if each.ref in unread), default=newest)
        # A timestamp in the future would move the cursor past every update until then.
        return max(min(cursor, now), watch.cursor), next(iter(errors), None)

    def _connect(self, watch: Watch, memory: _Memory) -> Project:
        repository = self._access.get_repository(watch.workspace_id, watch.name)
        project = self._access.connect(watch.workspace_id, repository)
        if memory.address != repository.web_address:
            if identify(repository, project.describe()) != watch.project:
                hint = "add it again with --watch"
                raise AgentError(f"the URL of {watch.name} now leads to another repository", hint=hint)
            memory.address = repository.web_address
        return project


def _contain(watch: Watch, error: Exception) -> OahError:
    """Turn any exception into a polling error. It would otherwise stop the controller, and recovery with it."""
    if isinstance(error, OahError):
        return error
    log.error("unexpected error while polling repository %s", watch.name, exc_info=error)
    return AgentError(f"unexpected {type(error).__name__}", hint="see the leader's log")


def _select(
    watch: Watch,
    memory: _Memory,
    changes: Sequence[Change],
    threads: Sequence[Thread],
    proposals: Sequence[Proposal],
    now: datetime,
) -> set[ItemRef]:
    """Return the items to read. A webhook can be about any thread's checks, and a merge can make any conflict."""
    unsettled = [each for each in changes if memory.changes.get(each, now) is not None]
    reads_all = watch.woken or any(not (each.is_open or each.ref.is_issue) for each in unsettled)
    return {
        *(each.ref for each in unsettled),
        *(each.ref for each in threads if reads_all or memory.next_read.get(each.ref, now) <= now),
        *(ItemRef(ItemKind.PULL_REQUEST, p.number) for p in proposals if p.number and p not in memory.proposals),
        *memory.failed,
    }


def _remember(
    memory: _Memory,
    changes: Sequence[Change],
    threads: Sequence[Thread],
    proposals: Sequence[Proposal],
    unread: set[ItemRef],
    now: datetime,
) -> None:
    """Record a poll's reads, and forget whatever is no longer listed."""
    deadlines = {each: memory.changes.get(each, now + SETTLE_TIME) for each in changes}
    memory.changes = {
        each: None if until is None or (until <= now and each.ref not in unread) else until
        for each, until in deadlines.items()
    }
    memory.proposals = {p for p in proposals if p.number and ItemRef(ItemKind.PULL_REQUEST, p.number) not in unread}
    memory.next_read = {each.ref: memory.next_read.get(each.ref, now) for each in threads if each.ref not in unread}
    memory.failed &= unread
