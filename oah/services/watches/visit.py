"""Read one watched repository: its changes in a poll, and its checks and conflicts in a recheck."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from functools import cached_property

from oah.core.model.forge import ItemKind, ItemRef, PullSummary
from oah.core.model.repository import GitRepository
from oah.core.model.watch import Proposal, Thread, Watch
from oah.core.policy.watches import reading
from oah.core.policy.watches.budget import Priority, find_shortage
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.projects import Project
from oah.services.watches.access import contain, identify
from oah.services.watches.memory import WatchMemory
from oah.services.watches.reconciler import ThreadReconciler

log = logging.getLogger(__name__)

_ACTIVE_TIME = timedelta(minutes=5)
"""A repository stays active for this long after a run, or after a change to an item that has a session."""
_MAX_OUTAGES = 3
"""A visit ends after this many items could not be reached. A forge can also fail on a single item."""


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
        reconcile: ThreadReconciler,
        *,
        interval: timedelta,
    ) -> None:
        self.errors: list[OahError] = []
        self._watch = watch
        self._memory = memory
        self._repository = repository
        self._project = project
        self._reconcile = reconcile
        self._interval = interval
        self._now = reconcile.now()
        marks = reconcile.threads.list_marks(watch)
        if {ref: each.version for ref, each in memory.threads.items()} != {ref: each[0] for ref, each in marks.items()}:
            memory.threads = {each.ref: each for each in reconcile.threads.list_active_threads(watch)}
        self._threads = memory.threads
        sessions = {ref: mark for ref, (_, mark) in marks.items()}
        self._states, self._working = reconcile.sessions.reader.read_local_states(self._threads, sessions)
        if self._working:
            memory.active_until = self._now + _ACTIVE_TIME

    def poll(self, has_time: Callable[[], bool]) -> datetime:
        """List the changes, read the items that need it, and return the new cursor."""
        memory = self._memory
        memory.has_backlog = False
        self._require_quota(min(map(self._rank, self._threads), default=Priority.NEW))
        has_changes = self._list_changes()
        news = memory.changes.list_unread() | memory.named | memory.failed
        news.update(ref for ref, thread in self._threads.items() if self._has_local_news(thread))
        if has_changes:
            news.update(self._list_new_proposals())
        due = news | {each.ref for each in memory.changes.list_unsettled()}
        ranked = sorted(due, key=lambda each: (each in memory.failed, self._rank(each), each not in news, each))
        read = self._read_all({each: self._rank(each) for each in ranked}, has_time)
        memory.has_backlog = bool(news - read) and not self.errors
        memory.changes.settle(read, self._now, self._project.settle_time)
        return memory.changes.advance(self._watch.cursor, due - read, self._now)

    def recheck(self, has_time: Callable[[], bool], survey_interval: timedelta) -> None:
        """Survey the pull requests if that is due, and read the items whose time has come."""
        memory = self._memory
        self._require_quota(Priority.RECHECK)
        if memory.next_survey <= self._now:
            self._survey(survey_interval)
        due = sorted((at, ref) for ref, at in memory.next_reads.items() if at <= self._now)
        self._read_all({ref: Priority.RECHECK for _, ref in due}, has_time)

    @cached_property
    def _proposals(self) -> list[Proposal]:
        return self._reconcile.sessions.list_proposals(self._watch, list(self._threads.values()))

    def _list_changes(self) -> bool:
        """Update the recent changes, and return whether there are any. A merge can make any conflict."""
        memory = self._memory
        started_at = self._reconcile.now()
        changes = self._project.list_changes(memory.changes.choose_start(self._watch.cursor))
        memory.listed_at = self._reconcile.now()
        memory.quotas = self._project.list_quotas()
        memory.list_duration = memory.listed_at - started_at
        new = memory.changes.update(changes, self._now)
        if any(each.ref in self._threads for each in new):
            memory.active_until = self._now + _ACTIVE_TIME
        if self._watch.woken or any(not (each.is_open or each.ref.is_issue) for each in new):
            memory.bring_survey_forward()
        return bool(changes)

    def _has_local_news(self, thread: Thread) -> bool:
        """Return whether OAH's own records ask for a read. An idle thread that has no record waits for a recheck."""
        seen = thread.seen and thread.seen.local_state
        if seen is None:
            return thread.ref in self._working
        return reading.has_duties(thread) or seen != self._states[thread.ref]

    def _list_new_proposals(self) -> list[ItemRef]:
        """Return the sessions' pull requests that no thread follows and that this leader has not read."""
        self._memory.proposals &= set(self._proposals)
        followed = {(each.ref.number, each.session_id) for each in self._threads.values() if not each.ref.is_issue}
        return [
            ItemRef(ItemKind.PULL_REQUEST, each.number)
            for each in self._proposals
            if each.number and each not in self._memory.proposals and (each.number, each.session_id) not in followed
        ]

    def _survey(self, interval: timedelta) -> None:
        """Schedule a read of each item that may differ from its thread's record."""
        memory = self._memory
        resting = [each for each in self._threads.values() if each.ref not in self._working]
        surveyed = [each for each in resting if each.is_surveyed and each.ref not in memory.next_reads]
        summaries = self._summarize([each.ref for each in surveyed])
        differing = [each.ref for each in surveyed if reading.differs(each, summaries.get(each.ref))]
        memory.summaries.update((ref, summaries[ref]) for ref in differing if ref in summaries)
        unrecorded = (each.ref for each in resting if each.seen is None or each.seen.local_state is None)
        memory.next_reads.update(dict.fromkeys((*differing, *unrecorded, *self._list_new_proposals()), self._now))
        for ref in self._working:
            memory.next_reads.setdefault(ref, self._now + reading.WORKING_DELAY)
        # GitHub starts to look for conflicts only when it is asked about them.
        is_incomplete = any(each.conflicts is None for each in summaries.values())
        memory.repeats_survey = is_incomplete and not memory.repeats_survey
        memory.next_survey = self._now + (self._interval if memory.repeats_survey else interval)

    def _summarize(self, refs: Iterable[ItemRef]) -> Mapping[ItemRef, PullSummary]:
        """Return no summaries after a failure. Each pull request is then read, which reports a lasting error."""
        numbers = [each.number for each in refs]
        try:
            found = self._project.summarize_pull_requests(numbers) if numbers else {}
        except AgentError as error:
            log.info("cannot survey the pull requests of %s: %s", self._watch.name, error.message)
            self._reconcile.telemetry.count("oah_watch_surveys_failed_total")
            return {}
        return {ItemRef(ItemKind.PULL_REQUEST, number): summary for number, summary in found.items()}

    def _rank(self, ref: ItemRef) -> Priority:
        if ref in self._working:
            return Priority.WORKING
        return Priority.FOLLOWED if ref in self._threads else Priority.NEW

    def _require_quota(self, priority: Priority) -> None:
        if (quota := find_shortage(self._project.list_quotas(), priority)) is not None:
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
        if self._memory.address == address:
            return
        if identify(self._repository, self._project.describe()) != self._watch.project:
            hint = "add it again with --watch"
            raise AgentError(f"the URL of {self._watch.name} now leads to another repository", hint=hint)
        self._memory.address = address

    def _read(self, ref: ItemRef) -> bool:
        memory = self._memory
        memory.next_reads.pop(ref, None)
        memory.named.discard(ref)
        memory.failed.add(ref)  # The read can end with any exception.
        summary = memory.summaries.pop(ref, None)
        try:
            delay = self._reconcile(self._watch, self._project, ref, self._proposals, self._states.get(ref), summary)
        except Unavailable:
            raise
        except Exception as error:  # noqa: BLE001 - `contain` logs it
            self.errors.append(contain(self._watch, error))
            return False
        memory.failed.discard(ref)
        memory.proposals.update(each for each in self._proposals if not ref.is_issue and each.number == ref.number)
        if delay is not None:
            memory.next_reads[ref] = self._now + max(delay, self._interval)
        return True
