"""Keep what earlier polls of a watch have learned. Losing it only costs requests."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from oah.core.model.forges.forge import ItemRef, ItemUpdate, PullSummary, Quota
from oah.core.parsing.git_url import GitUrl
from oah.features.watches.model import Proposal, Thread

OVERLAP = timedelta(minutes=2)
"""How far before the cursor a poll starts, for updates that keep their timestamp or become visible late."""
_LONGEST_LIST = timedelta(minutes=10)
_CLOCK_STEP = timedelta(seconds=1)
_LONG_AGO = datetime.min.replace(tzinfo=UTC)


class RecentChanges:
    """Tracks which of the forge's recently updated issues and pull requests must still be read.

    Two updates in quick succession can have the same timestamp. An item is therefore read repeatedly until its update
    is *settled*: so old that another update would get a later timestamp.
    """

    def __init__(self) -> None:
        self._first_seen: dict[ItemUpdate, datetime] = {}
        self._settled: set[ItemUpdate] = set()
        self._read: set[ItemUpdate] = set()
        self._since = _LONG_AGO

    def choose_start(self, cursor: datetime) -> datetime:
        """Return the `since` time for the request that lists the forge's changed items.

        The time follows the cursor in steps, because each new URL counts against the forge's rate limit.
        """
        since = cursor - OVERLAP
        is_past_all = all(each.updated_at < since for each in self._first_seen)
        if is_past_all or not timedelta(0) <= since - self._since <= _LONGEST_LIST:
            self._since = since
        return self._since

    def update(self, changes: Sequence[ItemUpdate], now: datetime) -> list[ItemUpdate]:
        """Replace the list, and return the changes that are new in it."""
        new = [each for each in changes if each not in self._first_seen]
        self._first_seen = {each: self._first_seen.get(each, now) for each in changes}
        self._settled &= self._first_seen.keys()
        self._read &= self._first_seen.keys()
        return new

    def list_unsettled(self) -> list[ItemUpdate]:
        """Return the changes whose items must be read."""
        return [each for each in self._first_seen if each not in self._settled]

    def list_unread(self) -> set[ItemRef]:
        """Return the items that have not been read at all since their change."""
        return {each.ref for each in self._first_seen if each not in self._read}

    def record_poll(self, read: Collection[ItemRef], now: datetime, timestamp_precision: timedelta) -> None:
        """Record the items that a poll at `now` has read.

        Their updates become settled if they were first seen at least `timestamp_precision` ago.
        """
        self._read |= {each for each in self._first_seen if each.ref in read}
        self._settled |= {
            each for each, at in self._first_seen.items() if each.ref in read and at + timestamp_precision <= now
        }

    def advance(self, cursor: datetime, unread: Collection[ItemRef], now: datetime) -> datetime:
        """Return the new cursor, which does not pass the update of any item in `unread`.

        Once all updates are old and settled, the cursor moves past them by more than `OVERLAP`. The forge then lists
        none of them again, even for a new leader.
        """
        if not self._first_seen:
            return cursor
        newest = max(each.updated_at for each in self._first_seen)
        if not self.list_unsettled() and now - max(self._first_seen.values()) > OVERLAP:
            newest += OVERLAP + _CLOCK_STEP
        wanted = min((each.updated_at for each in self._first_seen if each.ref in unread), default=newest)
        # A timestamp in the future would move the cursor past every update until then.
        return max(min(wanted, now), cursor)


class ReadSchedule:
    """Decides which items are read although the forge's list has no change of them, and when the next survey is due.

    Attributes:
        has_backlog: Whether the last poll ran out of time.
    """

    def __init__(self) -> None:
        self.has_backlog = False
        self._named: set[ItemRef] = set()
        self._failed: set[ItemRef] = set()
        self._next_reads: dict[ItemRef, datetime] = {}
        self._summaries: dict[ItemRef, PullSummary] = {}
        self._next_survey = _LONG_AGO
        self._repeats_survey = False
        self._rechecks_after = _LONG_AGO

    @property
    def has_named_items(self) -> bool:
        """Whether a webhook has named an item that is still unread."""
        return bool(self._named)

    def find_next_recheck(self, *, without: Collection[ItemRef]) -> datetime:
        """Return when the next survey is due, or the next read of an item that is not in `without`."""
        reads = (at for ref, at in self._next_reads.items() if ref not in without)
        return max(min([self._next_survey, *reads]), self._rechecks_after)

    def add_named(self, ref: ItemRef) -> None:
        """Make the next poll read an item that a webhook has named."""
        self._named.add(ref)

    def list_for_poll(self) -> set[ItemRef]:
        """Return the items that a webhook has named, and those whose last read failed."""
        return self._named | self._failed

    def list_for_recheck(self, now: datetime) -> list[ItemRef]:
        """Return the items whose time has come, longest waiting first."""
        return [ref for _, ref in sorted((at, ref) for ref, at in self._next_reads.items() if at <= now)]

    def find_first_read(self, refs: Iterable[ItemRef]) -> datetime | None:
        """Return the earliest time at which one of these items is due for a read. Unscheduled items are due at once."""
        return min((self._next_reads.get(each, _LONG_AGO) for each in refs), default=None)

    def has_failed(self, ref: ItemRef) -> bool:
        """Return whether an item's last read failed."""
        return ref in self._failed

    def is_scheduled(self, ref: ItemRef) -> bool:
        """Return whether an item has a time for its next read."""
        return ref in self._next_reads

    def schedule(self, ref: ItemRef, at: datetime, summary: PullSummary | None = None) -> None:
        """Set the time of an item's next read. `summary` is the survey's result that has caused it."""
        self._next_reads[ref] = at
        if summary is not None:
            self._summaries[ref] = summary

    def begin_read(self, ref: ItemRef) -> PullSummary | None:
        """Record that an item is being read, and return the pull request summary that caused the read, if any.

        The read counts as failed until `end_read`.
        """
        self._next_reads.pop(ref, None)
        self._named.discard(ref)
        self._failed.add(ref)
        return self._summaries.pop(ref, None)

    def end_read(self, ref: ItemRef) -> None:
        """Record that a read has succeeded."""
        self._failed.discard(ref)

    def is_survey_due(self, now: datetime) -> bool:
        """Return whether a recheck starts with a survey."""
        return self._next_survey <= now

    def end_survey(self, *, next_at: datetime, repeat_at: datetime | None) -> None:
        """Schedule the next survey. An incomplete one is repeated at `repeat_at`, but only once."""
        if repeat_at is None or self._repeats_survey:
            self._next_survey = next_at
            self._repeats_survey = False
        else:
            self._next_survey = repeat_at
            self._repeats_survey = True

    def bring_survey_forward(self) -> None:
        """Put the next survey before those that are only due by their interval."""
        self._next_survey = _LONG_AGO
        self._repeats_survey = False

    def postpone_rechecks(self, until: datetime) -> None:
        """Make rechecks wait, because the quota is low or the forge has failed."""
        self._rechecks_after = until


@dataclass(frozen=True, slots=True)
class Listing:
    """When the forge's list of changes was last read, how long that took, and the account's quotas afterwards."""

    at: datetime
    duration: timedelta
    quotas: Sequence[Quota]


class WatchMemory:
    """The leader's knowledge of one watch.

    Attributes:
        account: The host and the owner, which usually share a quota.
        was_refused: Whether the forge has refused a request, so that facts about its other repositories may not apply.
        verified_address: The address that is known to lead to the watched project.
        listing: The last poll's list of changes, or None before the first.
        unread_reviews: The new pull requests that the last poll has left unread until their review is due.
    """

    def __init__(self) -> None:
        self.account = ""
        self.was_refused = False
        self.verified_address: GitUrl | None = None
        self.listing: Listing | None = None
        self.unread_reviews: set[ItemRef] = set()
        self.changes = RecentChanges()
        self.schedule = ReadSchedule()
        self._active_until = _LONG_AGO
        self._threads: dict[ItemRef, Thread] = {}
        self._read_proposals: set[Proposal] = set()

    @property
    def due_reviews(self) -> int:
        """The number of automatic reviews that had not started at the last visit."""
        return len(self.awaiting_review)

    @property
    def awaiting_review(self) -> set[ItemRef]:
        """The pull requests whose automatic review had not started at the last visit."""
        return self.unread_reviews | {ref for ref, thread in self._threads.items() if thread.awaits_review}

    @property
    def awaiting_only_review(self) -> set[ItemRef]:
        """Those of `awaiting_review` that have no checks or conflicts to follow. A recheck skips them."""
        due = {ref for ref, thread in self._threads.items() if thread.awaits_review and not thread.is_surveyed}
        return self.unread_reviews | due

    @property
    def next_recheck(self) -> datetime:
        """When a recheck has work to do."""
        return self.schedule.find_next_recheck(without=self.awaiting_only_review)

    @property
    def is_only_reviewing(self) -> bool:
        """Whether there were automatic reviews at the last visit, and no other runs."""
        return any(each.has_automatic_run for each in self._threads.values()) and not self.working_sessions

    @property
    def working_sessions(self) -> int:
        """The number of runs at the last visit, apart from automatic reviews."""
        return sum(each.run_id is not None and not each.has_automatic_run for each in self._threads.values())

    def is_active(self, now: datetime) -> bool:
        """Return whether the repository is polled at the full rate."""
        return self._active_until > now

    def keep_active(self, until: datetime) -> None:
        """Keep polling the repository at the full rate at least until the given time."""
        self._active_until = max(self._active_until, until)

    def update_threads(
        self, versions: Mapping[ItemRef, int], load: Callable[[], Iterable[Thread]]
    ) -> Mapping[ItemRef, Thread]:
        """Return the active threads. They are loaded again only if one of their versions has changed."""
        if {ref: each.version for ref, each in self._threads.items()} != versions:
            self._threads = {each.ref: each for each in load()}
        return self._threads

    def list_unread_proposals(self, proposals: Sequence[Proposal]) -> list[Proposal]:
        """Return those of the current proposals whose pull request this leader has not read, and forget the rest."""
        self._read_proposals &= set(proposals)
        return [each for each in proposals if each not in self._read_proposals]

    def mark_read(self, proposals: Iterable[Proposal]) -> None:
        """Record that the pull request of these proposals has been read."""
        self._read_proposals.update(proposals)
