"""Read one watched repository: its changes in a poll, and its checks and conflicts in a recheck."""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property, partial

from oah.core.model.forges.forge import ItemKind, ItemRef, PullSummary
from oah.core.model.repositories.repository import GitRepository
from oah.errors import AgentError, OahError, Unavailable
from oah.features.watches.model import Proposal, Thread, Watch
from oah.features.watches.rules import reading
from oah.features.watches.rules.automatic_reviews import REST
from oah.features.watches.rules.budget import Priority, find_shortage
from oah.features.watches.services.access import contain, identify
from oah.features.watches.services.facts import SessionReader
from oah.features.watches.services.memory import Listing, WatchMemory
from oah.features.watches.services.reconciler import ThreadReconciler
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.forge_projects import Project
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

_ACTIVE_TIME = timedelta(minutes=5)
"""A repository stays active for this long after a run, or after a change to an item that has a session."""
_MAX_OUTAGES = 3
"""A visit ends after this many items could not be reached. A forge can also fail on a single item."""


@dataclass(frozen=True, slots=True)
class LocalState:
    """OAH's records of a watch: the active threads, a digest of each one's session, and the items with work to do."""

    threads: Mapping[ItemRef, Thread]
    digests: Mapping[ItemRef, str]
    working: Collection[ItemRef]


def read_local_state(watch: Watch, memory: WatchMemory, store: ThreadRepository, reader: SessionReader) -> LocalState:
    """Query the records with which a visit starts. Raises `Unavailable`."""
    marks = store.list_summaries(watch)
    versions = {ref: version for ref, (version, _) in marks.items()}
    threads = memory.update_threads(versions, partial(store.list_active_threads, watch))
    digests, working = reader.read_local_states(threads, {ref: mark for ref, (_, mark) in marks.items()})
    return LocalState(threads, digests, working)


class Visit:
    """One poll or one recheck of a watch. `interval` is the shortest time between two reads without a cause.

    Methods raise `OahError`. `errors` collects the failures of single items, which do not hold up the others.
    """

    def __init__(
        self,
        watch: Watch,
        memory: WatchMemory,
        repository: GitRepository,
        project: Project,
        local: LocalState,
        *,
        reconcile: ThreadReconciler,
        list_proposals: Callable[[Watch, Sequence[Thread]], list[Proposal]],
        telemetry: Telemetry,
        now: Callable[[], datetime],
        interval: timedelta,
        count_working: Callable[[], int],
    ) -> None:
        self._count_working = count_working
        self.errors: list[OahError] = []
        self.has_read = False
        self._watch = watch
        self._memory = memory
        self._repository = repository
        self._project = project
        self._reconcile = reconcile
        self._interval = interval
        self._list_proposals = list_proposals
        self._telemetry = telemetry
        self._read_clock = now
        self._now = now()
        self._schedule = memory.schedule
        self._threads = local.threads
        self._states = local.digests
        self._working = local.working
        if any(map(self._makes_active, self._working)):
            memory.keep_active(self._now + _ACTIVE_TIME)

    def poll(self, has_time: Callable[[], bool]) -> datetime:
        """List the changes, read the items that need it, and return the new cursor."""
        memory = self._memory
        schedule = self._schedule
        schedule.has_backlog = False
        self._require_quota(min(map(self._rank, self._threads), default=Priority.NEW))
        has_changes = self._list_changes()
        news = memory.changes.list_unread() | schedule.list_for_poll()
        news.update(ref for ref, thread in self._threads.items() if self._has_local_news(thread))
        if has_changes:
            news.update(self._list_new_proposals())
        due = news | {each.ref for each in memory.changes.list_unsettled()}
        memory.unread_reviews = postponed = self._list_postponed()
        for change in memory.changes.list_unsettled():
            if change.ref in postponed and not schedule.is_scheduled(change.ref):
                schedule.schedule(change.ref, min(change.updated_at, self._now) + REST)
        news -= postponed
        ranked = sorted(
            due - postponed, key=lambda each: (schedule.has_failed(each), self._rank(each), each not in news, each)
        )
        read = self._read_all({each: self._rank(each) for each in ranked}, has_time)
        schedule.has_backlog = bool(news - read) and not self.errors
        memory.changes.record_poll(read, self._now, self._project.timestamp_precision)
        return memory.changes.advance(self._watch.cursor, due - read, self._now)

    def recheck(self, has_time: Callable[[], bool], survey_interval: timedelta) -> None:
        """Survey the pull requests if that is due, and read the items whose time has come."""
        self._require_quota(Priority.RECHECK)
        if self._schedule.is_survey_due(self._now):
            self._survey(survey_interval)
        reviews = self._memory.awaiting_only_review
        due = self._schedule.list_for_recheck(self._now)
        self._read_scheduled([each for each in due if each not in reviews], has_time)

    def start_reviews(self, has_time: Callable[[], bool]) -> None:
        """Read the pull requests whose automatic review is due."""
        waiting = self._memory.awaiting_review
        for ref in (each for each in waiting if not self._schedule.is_scheduled(each)):
            self._schedule.schedule(ref, self._now)
        self._read_scheduled([each for each in self._schedule.list_for_recheck(self._now) if each in waiting], has_time)

    def _read_scheduled(self, refs: Sequence[ItemRef], has_time: Callable[[], bool]) -> None:
        reviews = self._memory.awaiting_only_review
        due = {ref: Priority.REVIEW if ref in reviews else Priority.RECHECK for ref in refs}
        read = self._read_all(due, has_time) & self._memory.unread_reviews
        self._memory.changes.record_poll(read, self._now, self._project.timestamp_precision)
        self._memory.unread_reviews -= read

    @cached_property
    def _working_sessions(self) -> int:
        return 0 if self._watch.reviews is None else self._count_working()

    @cached_property
    def _proposals(self) -> list[Proposal]:
        return self._load_proposals()

    def _load_proposals(self) -> list[Proposal]:
        return self._list_proposals(self._watch, list(self._threads.values()))

    def _list_changes(self) -> bool:
        """Fetch and remember the forge's recently changed items, and return whether there are any.

        If a pull request has ended, the others are checked sooner, because a merge can make any of them conflict.
        """
        memory = self._memory
        started_at = self._read_clock()
        changes = self._project.list_changes(memory.changes.choose_start(self._watch.cursor))
        listed_at = self._read_clock()
        memory.listing = Listing(listed_at, listed_at - started_at, self._project.list_quotas())
        new = memory.changes.update(changes, self._now)
        if any(self._makes_active(each.ref) for each in new):
            memory.keep_active(self._now + _ACTIVE_TIME)
        # A merge can make other pull requests conflict, so a survey follows any that has ended.
        if self._watch.woken or any(not (each.is_open or each.ref.is_issue) for each in new):
            self._schedule.bring_survey_forward()
        return bool(changes)

    def _list_postponed(self) -> set[ItemRef]:
        """Return the new pull requests that cannot have a request, but may be due for a review.

        `start_reviews` reads them, so they take neither time nor quota from commands. The cursor waits for that.
        """
        if self._watch.reviews is None:
            return set()
        unknown = {each.ref for each in self._memory.changes.list_unsettled() if each.is_untouched}
        unknown -= self._threads.keys() | self._schedule.list_for_poll()
        return {ref for ref in unknown if all(each.number != ref.number for each in self._proposals)}

    def _has_local_news(self, thread: Thread) -> bool:
        """Return whether the thread's issue or pull request must be read because of a change in OAH's own records.

        An idle thread that has no record of an earlier read waits for a recheck instead.
        """
        seen = thread.seen and thread.seen.local_state
        if seen is None:
            return thread.ref in self._working
        return reading.has_duties(thread) or seen != self._states[thread.ref]

    def _list_new_proposals(self) -> list[ItemRef]:
        """Return the sessions' pull requests that no thread follows and that this leader has not read."""
        followed = {(each.ref.number, each.session_id) for each in self._threads.values() if not each.ref.is_issue}
        return [
            ItemRef(ItemKind.PULL_REQUEST, each.number)
            for each in self._memory.list_unread_proposals(self._proposals)
            if each.number and (each.number, each.session_id) not in followed
        ]

    def _survey(self, interval: timedelta) -> None:
        """Schedule a read of each item that may differ from its thread's record."""
        schedule = self._schedule
        resting = [each for each in self._threads.values() if each.ref not in self._working]
        surveyed = [each for each in resting if each.is_surveyed and not schedule.is_scheduled(each.ref)]
        summaries = self._summarize([each.ref for each in surveyed])
        for thread in surveyed:
            if reading.differs(thread, summaries.get(thread.ref)):
                schedule.schedule(thread.ref, self._now, summaries.get(thread.ref))
        unrecorded = (each.ref for each in resting if each.seen is None or each.seen.local_state is None)
        for ref in (*unrecorded, *self._list_new_proposals()):
            schedule.schedule(ref, self._now)
        for ref in (each.ref for each in resting if each.awaits_review and not schedule.is_scheduled(each.ref)):
            schedule.schedule(ref, self._now)
        for ref in self._working:
            if not schedule.is_scheduled(ref):
                schedule.schedule(ref, self._now + reading.WORKING_DELAY)
        # GitHub and GitLab start to look for conflicts only when they are asked about them.
        is_incomplete = any(each.conflicts is None for each in summaries.values())
        repeat_at = self._now + self._interval if is_incomplete else None
        schedule.end_survey(next_at=self._now + interval, repeat_at=repeat_at)

    def _summarize(self, refs: Iterable[ItemRef]) -> Mapping[ItemRef, PullSummary]:
        """Fetch the summaries of these pull requests, or return an empty mapping if that fails.

        Each pull request is then read separately, which reports the error if it persists.
        """
        numbers = [each.number for each in refs]
        try:
            found = self._project.summarize_pull_requests(numbers) if numbers else {}
        except AgentError as error:
            log.info("cannot survey the pull requests of %s: %s", self._watch.name, error.message)
            self._telemetry.count("oah_watch_surveys_failed_total")
            return {}
        return {ItemRef(ItemKind.PULL_REQUEST, number): summary for number, summary in found.items()}

    def _rank(self, ref: ItemRef) -> Priority:
        if ref in self._working:
            return Priority.WORKING
        thread = self._threads.get(ref)
        return Priority.NEW if thread is None or (thread.awaits_review and not thread.is_live) else Priority.FOLLOWED

    def _makes_active(self, ref: ItemRef) -> bool:
        """Return whether an item has a session, other than that of an automatic review."""
        thread = self._threads.get(ref)
        is_only_reviewed = thread is not None and thread.has_automatic_run and not thread.is_live
        return self._rank(ref) < Priority.NEW and not is_only_reviewed

    def _require_quota(self, priority: Priority) -> None:
        working = self._working_sessions if priority is Priority.REVIEW else 0
        if (quota := find_shortage(self._project.list_quotas(), priority, self._now, working=working)) is not None:
            raise AgentError(
                f"the forge's quota of {quota.limit:,} requests is down to the reserve for working sessions",
                code="rate_limited",
                hint=f"polling resumes at {quota.resets_at:%H:%M} UTC; give OAH an account or an App of its own",
            )

    def _read_all(self, due: Mapping[ItemRef, Priority], has_time: Callable[[], bool]) -> set[ItemRef]:
        """Read items in their order while time and quota last, and return those that were read."""
        read: set[ItemRef] = set()
        for index, (ref, priority) in enumerate(due.items()):
            outages = sum(each.code == "repository_unreachable" for each in self.errors)
            if (index and not has_time()) or outages >= _MAX_OUTAGES:
                break
            try:
                self._require_quota(priority)
            except AgentError as shortage:
                self.errors.append(shortage)
                continue
            self._verify_identity()
            if self._read(ref):
                read.add(ref)
        return read

    def _verify_identity(self) -> None:
        """Make sure, before the first item is read, that the repository's URL still leads to the watched project."""
        address = self._repository.web_address
        if self._memory.verified_address == address:
            return
        if identify(self._repository, self._project.describe()) != self._watch.project:
            hint = "add it again with --watch"
            raise AgentError(f"the URL of {self._watch.name} now leads to another repository", hint=hint)
        self._memory.verified_address = address

    def _read(self, ref: ItemRef) -> bool:
        summary = self._schedule.begin_read(ref)
        try:
            known = [] if ref.is_issue else [each for each in self._proposals if each.number == ref.number]
            delay = self._reconcile(
                self._watch,
                self._project,
                ref,
                self._load_proposals,
                self._states.get(ref),
                summary,
                working_sessions=self._working_sessions,
            )
        except Unavailable:
            raise
        except Exception as error:  # noqa: BLE001 - `contain` logs it
            self.errors.append(contain(self._watch, error))
            return False
        self._schedule.end_read(ref)
        self.has_read = True
        self._memory.mark_read(known)
        if delay is not None:
            self._schedule.schedule(ref, self._now + max(delay, self._interval))
        return True
