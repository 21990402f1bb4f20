"""Decide which watched repositories to read next. The leader runs this task.

Requests are sent one at a time, so each pass divides its time between four kinds of work:

1. It polls every *active* repository that is due: one with a requested run or a recent conversation.
2. It polls the *quiet* repositories for a few seconds, longest waiting first. That time doubles if they are overdue.
3. It follows the running automatic reviews, and then starts those that are due. They get a few seconds, or less while
   the quiet repositories are overdue. An automatic review does not make its repository active.
4. It *rechecks* repositories for a shorter time. A recheck finds failed checks and conflicts, which the forge's list of
   changes omits. It starts with a *survey*, which summarizes all of a repository's idle pull requests at once.

A long queue of one kind therefore delays a `/oah stop` by seconds, and no kind starves.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import cache, partial

from oah.errors import OahError, Unavailable
from oah.features.watches.model import Watch
from oah.features.watches.rules import budget
from oah.features.watches.services.access import ForgeAccess, contain
from oah.features.watches.services.gauges import WatchGauges
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.telemetry import Telemetry
lazy from oah.features.watches.services.memory import WatchMemory
lazy from oah.features.watches.services.reconciler import ThreadReconciler
lazy from oah.features.watches.services.visit import Visit, read_local_state

log = logging.getLogger(__name__)

SHORTEST_INTERVAL = timedelta(seconds=3)
"""The time between polls that webhooks bring forward."""
_POLLING_SLICE = timedelta(seconds=8)
"""The time for the items of one active repository, and for all quiet repositories of a pass."""
_RECHECK_SLICE = timedelta(seconds=2)


class WatchPoller:
    """Polls each active watch once per `interval`. Not thread-safe, but several processes may poll at once.

    `build_reconciler` is called at the first poll, so a deployment without watches does not load its code.
    """

    def __init__(
        self,
        *,
        watches: WatchRepository,
        threads: ThreadRepository,
        access: ForgeAccess,
        build_reconciler: Callable[[], ThreadReconciler],
        telemetry: Telemetry,
        now: Callable[[], datetime],
        interval: timedelta,
    ) -> None:
        self.interval = interval
        self._watches = watches
        self._threads = threads
        self._access = access
        self._get_reconciler = cache(build_reconciler)
        self._telemetry = telemetry
        self._gauges = WatchGauges(telemetry)
        self._now = now
        self._memories: dict[str, WatchMemory] = {}
        self._unreachable: set[str] = set()

    def __call__(self, should_continue: Callable[[], bool] = lambda: True) -> bool:
        """Make one pass, and return whether there is any watch. Raises `Unavailable`."""
        watches = self._watches.list_watches(None)
        self._memories = {each.id: self._memories.get(each.id) or WatchMemory() for each in watches}
        if not watches:
            self._gauges.report([], None)
            return False
        self._unreachable.clear()  # The other watches of such a forge go first in the next pass.
        now = self._now()
        self._take_news(now)
        self._gauges.report([(each, self._memories[each.id]) for each in watches], now)
        active, quiet, reviewing = self._list_due(watches, now)
        for watch in self._list_reachable(active, should_continue):
            self._poll(watch, self._limit(_POLLING_SLICE, should_continue))
        quiet = self._poll_quiet(quiet, should_continue)
        lag = self._measure_lag(quiet)
        if lag > budget.MAX_QUIET_LAG:
            self._poll_quiet(quiet, should_continue)
        has_time = self._limit(budget.compute_review_time(lag), should_continue)
        for watch in self._list_reachable(reviewing, has_time):
            self._poll(watch, has_time)
        for watch in self._list_reachable(self._list_due_reviews(watches), has_time):
            self._recheck(watch, has_time, only_reviews=True)
        has_time = self._limit(_RECHECK_SLICE, should_continue)
        for watch in self._list_reachable(self._list_due_rechecks(watches), has_time):
            self._recheck(watch, has_time)
        return True

    def clear(self) -> None:
        """Remove the gauges that only the leader reports."""
        self._gauges.clear()

    def _poll_quiet(self, quiet: Sequence[Watch], should_continue: Callable[[], bool]) -> list[Watch]:
        """Poll repositories without recent activity for up to `_POLLING_SLICE`, and return the watches not polled."""
        left = {each.id: each for each in quiet}
        for watch in self._list_reachable(quiet, self._limit(_POLLING_SLICE, should_continue)):
            self._poll(left.pop(watch.id), self._limit(_POLLING_SLICE / 2, should_continue))
        return list(left.values())

    def _measure_lag(self, quiet: Sequence[Watch]) -> timedelta:
        """Return how overdue the longest waiting watch is."""
        now = self._now()
        polled_at = (each.polled_at or now for each in quiet if each.forge not in self._unreachable)
        return now - min(polled_at, default=now) - self._compute_quiet_interval()

    def _compute_quiet_interval(self) -> timedelta:
        durations = [each.listing.duration for each in self._memories.values() if each.listing]
        return budget.compute_quiet_interval(self.interval, durations, len(self._memories))

    def _take_news(self, now: datetime) -> None:
        """Schedule reads of the items that webhooks have named, and keep the watches with a requested run active.

        Both come from SQL, so this includes the runs that an earlier leader has started.
        """
        for watch_id, ref in self._watches.take_named_items():
            if watch_id in self._memories:
                self._memories[watch_id].schedule.add_named(ref)
        for watch_id in self._threads.list_working_watches() & self._memories.keys():
            if not self._memories[watch_id].is_only_reviewing:
                self._memories[watch_id].keep_active(now + self.interval)

    def _list_due(self, watches: Sequence[Watch], now: datetime) -> tuple[list[Watch], list[Watch], list[Watch]]:
        """Return the active, the quiet and the reviewing watches that are due, longest waiting first."""
        quiet_interval = self._compute_quiet_interval()
        ages = [(timedelta.max if each.polled_at is None else abs(now - each.polled_at), each) for each in watches]
        active: list[Watch] = []
        quiet: list[Watch] = []
        reviewing: list[Watch] = []
        for age, watch in sorted(ages, key=lambda pair: pair[0], reverse=True):
            memory = self._memories[watch.id]
            is_woken = (watch.woken or memory.schedule.has_named_items) and not watch.error and age >= SHORTEST_INTERVAL
            if memory.is_active(now) and (age >= self.interval or is_woken):
                active.append(watch)
            elif is_woken:
                quiet.insert(0, watch)
            elif age >= quiet_interval or memory.schedule.has_backlog:
                quiet.append(watch)
            elif age >= self.interval and memory.is_only_reviewing:
                reviewing.append(watch)
        return active, quiet, reviewing

    def _list_due_rechecks(self, watches: Sequence[Watch]) -> list[Watch]:
        now = self._now()
        polled = [each for each in watches if self._memories[each.id].listing]
        due = [(self._memories[each.id].next_recheck, each) for each in polled]
        return [watch for at, watch in sorted(due, key=lambda pair: pair[0]) if at <= now]

    def _list_due_reviews(self, watches: Sequence[Watch]) -> list[Watch]:
        now = self._now()
        due = []
        for watch in watches:
            memory = self._memories[watch.id]
            if (at := memory.schedule.find_first_read(memory.awaiting_review)) is not None and at <= now:
                due.append((at, watch))
        return [watch for _, watch in sorted(due, key=lambda pair: pair[0])]

    def _count_working(self, account: str) -> int:
        return sum(each.working_sessions for each in self._memories.values() if each.account == account)

    def _list_reachable(self, watches: Sequence[Watch], has_time: Callable[[], bool]) -> Iterator[Watch]:
        for watch in watches:
            if watch.forge in self._unreachable:
                continue
            if not has_time():
                return
            yield watch

    def _limit(self, duration: timedelta, should_continue: Callable[[], bool]) -> Callable[[], bool]:
        end = self._now() + duration
        return lambda: should_continue() and self._now() < end

    def _poll(self, watch: Watch, has_time: Callable[[], bool]) -> None:
        if not self._watches.begin_poll(watch, self._now()):
            return
        try:
            visit = self._open(watch)
            cursor = visit.poll(has_time)
            self._note_reviews(watch, visit)
            error = next(iter(visit.errors), None)
        except Unavailable:
            raise
        except Exception as failure:  # noqa: BLE001 - `_contain` logs it
            cursor = watch.cursor
            error = self._contain(watch, failure)
        message = None if error is None else error.message + (f" (hint: {error.hint})" if error.hint else "")
        self._telemetry.count("oah_watch_polls_total", outcome="ok" if error is None else "failed")
        if message is not None and watch.error is None:
            log.warning("cannot poll repository %s: %s", watch.name, message)
        if (cursor, message) != (watch.cursor, watch.error):
            self._watches.end_poll(watch, cursor, message)

    def _recheck(self, watch: Watch, has_time: Callable[[], bool], *, only_reviews: bool = False) -> None:
        """Recheck a watch. The next poll repeats the read of an item that fails here, and reports its error."""
        memory = self._memories[watch.id]
        neighbours = Counter(each.account for each in self._memories.values())[memory.account]
        try:
            visit = self._open(watch)
            if only_reviews:
                visit.start_reviews(has_time)
            else:
                visit.recheck(has_time, budget.compute_survey_interval(neighbours))
            self._note_reviews(watch, visit)
            if not visit.errors:
                return
        except Unavailable:
            raise
        except Exception as failure:  # noqa: BLE001 - `_contain` logs it
            log.debug("cannot recheck repository %s: %s", watch.name, self._contain(watch, failure).message)
        retry_at = self._now() + self.interval
        if only_reviews:  # Surveys have a larger share of the quota, and need not wait.
            for ref in memory.awaiting_review:
                memory.schedule.schedule(ref, retry_at)
        else:
            memory.schedule.postpone_rechecks(retry_at)

    def _note_reviews(self, watch: Watch, visit: Visit) -> None:
        """Load the threads again, because a review may have become due, started or ended during the visit."""
        if visit.has_read and watch.reviews is not None:
            versions = {ref: version for ref, (version, _) in self._threads.list_summaries(watch).items()}
            self._memories[watch.id].update_threads(versions, partial(self._threads.list_active_threads, watch))

    def _open(self, watch: Watch) -> Visit:
        memory = self._memories[watch.id]
        repository = self._access.get_repository(watch.workspace_id, watch.name)
        address = repository.web_address
        memory.account = f"{address.host}/{address.path.partition('/')[0]}"
        project = self._access.connect(watch.workspace_id, repository, is_known=not memory.was_refused)
        reconcile = self._get_reconciler()
        return Visit(
            watch,
            memory,
            repository,
            project,
            read_local_state(watch, memory, self._threads, reconcile.sessions.reader),
            reconcile=reconcile,
            list_proposals=reconcile.sessions.list_proposals,
            telemetry=self._telemetry,
            now=self._now,
            interval=self.interval,
            count_working=partial(self._count_working, memory.account),
        )

    def _contain(self, watch: Watch, failure: Exception) -> OahError:
        """Convert the failure of a poll or recheck to an `OahError`.

        Also record that the forge is unreachable or has refused the request, unless the cause is a rate limit.
        """
        error = contain(watch, failure)
        if error.code == "repository_unreachable":
            self._unreachable.add(watch.forge)
        elif error.code != "rate_limited":
            self._memories[watch.id].was_refused = True
        return error
