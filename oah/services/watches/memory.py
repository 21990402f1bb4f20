"""Keep what earlier polls of a watch have learned. Losing it only costs requests."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from oah.core.model.forge import Change, ItemRef, PullSummary, Quota
from oah.core.model.watch import Proposal, Thread
from oah.core.parsing.git_url import GitUrl

OVERLAP = timedelta(minutes=2)
"""How far before the cursor a poll starts, for updates that keep their timestamp or become visible late."""
_LONGEST_LIST = timedelta(minutes=10)
_CLOCK_STEP = timedelta(seconds=1)
_LONG_AGO = datetime.min.replace(tzinfo=UTC)


class RecentChanges:
    """The changes in the forge's list. Each item is read until a later change could no longer keep its timestamp."""

    def __init__(self) -> None:
        self._first_seen: dict[Change, datetime] = {}
        self._settled: set[Change] = set()
        self._read: set[Change] = set()
        self._since = _LONG_AGO

    def choose_start(self, cursor: datetime) -> datetime:
        """Return the time from which to list. It follows the cursor in steps, because each new URL is counted."""
        since = cursor - OVERLAP
        is_past_all = all(each.updated_at < since for each in self._first_seen)
        if is_past_all or not timedelta(0) <= since - self._since <= _LONGEST_LIST:
            self._since = since
        return self._since

    def update(self, changes: Sequence[Change], now: datetime) -> list[Change]:
        """Replace the list, and return the changes that are new in it."""
        new = [each for each in changes if each not in self._first_seen]
        self._first_seen = {each: self._first_seen.get(each, now) for each in changes}
        self._settled &= self._first_seen.keys()
        self._read &= self._first_seen.keys()
        return new

    def list_unsettled(self) -> list[Change]:
        """Return the changes whose items must be read."""
        return [each for each in self._first_seen if each not in self._settled]

    def list_unread(self) -> set[ItemRef]:
        """Return the items that have not been read at all since their change."""
        return {each.ref for each in self._first_seen if each not in self._read}

    def settle(self, read: Collection[ItemRef], now: datetime, settle_time: timedelta) -> None:
        """Record the items that a poll at `now` has read."""
        self._read |= {each for each in self._first_seen if each.ref in read}
        self._settled |= {each for each, at in self._first_seen.items() if each.ref in read and at + settle_time <= now}

    def advance(self, cursor: datetime, unread: Collection[ItemRef], now: datetime) -> datetime:
        """Return the new cursor, which stays behind a change that is not handled.

        Once all changes are old and settled, it moves so far that the list is empty, also for a new leader.
        """
        if not self._first_seen:
            return cursor
        newest = max(each.updated_at for each in self._first_seen)
        if not self.list_unsettled() and now - max(self._first_seen.values()) > OVERLAP:
            newest += OVERLAP + _CLOCK_STEP
        wanted = min((each.updated_at for each in self._first_seen if each.ref in unread), default=newest)
        # A timestamp in the future would move the cursor past every update until then.
        return max(min(wanted, now), cursor)


@dataclass(slots=True, kw_only=True)
class WatchMemory:
    """The leader's knowledge of one watch.

    Attributes:
        active_until: Until then, the repository is polled at the full rate.
        address: The address that is known to lead to the watched project.
        was_refused: Whether the forge has refused a request, so that facts about its other repositories may not apply.
        account: The host and the owner, which usually share a quota.
        quotas: The account's quotas at the last poll.
        listed_at: When the changes were last listed, which took `list_duration`.
        threads: The active threads, which are loaded again when one of their versions changes.
        named: The unread items that webhooks have named.
        failed: The items whose last read failed. They are read again, and last.
        has_backlog: Whether the last poll ran out of time.
        next_reads: When each item is read without a sign of a change.
        summaries: The last survey's results that differ from the threads.
        proposals: The sessions' pull requests that have been read once.
        repeats_survey: Whether the next survey only repeats one in which the forge did not know all conflicts yet.
        rechecks_after: Rechecks wait until then, because the quota is low or the forge has failed.
    """

    active_until: datetime = _LONG_AGO
    address: GitUrl | None = None
    was_refused: bool = False
    account: str = ""
    quotas: Sequence[Quota] = ()
    listed_at: datetime | None = None
    list_duration: timedelta | None = None
    changes: RecentChanges = field(default_factory=RecentChanges)
    threads: dict[ItemRef, Thread] = field(default_factory=dict)
    named: set[ItemRef] = field(default_factory=set)
    failed: set[ItemRef] = field(default_factory=set)
    has_backlog: bool = False
    next_reads: dict[ItemRef, datetime] = field(default_factory=dict)
    summaries: dict[ItemRef, PullSummary] = field(default_factory=dict)
    proposals: set[Proposal] = field(default_factory=set)
    next_survey: datetime = _LONG_AGO
    repeats_survey: bool = False
    rechecks_after: datetime = _LONG_AGO

    @property
    def next_recheck(self) -> datetime:
        """When the next survey or read without a sign of a change is due."""
        return max(min([self.next_survey, *self.next_reads.values()]), self.rechecks_after)

    def bring_survey_forward(self) -> None:
        """Put the next survey before those that are only due by their interval."""
        self.next_survey = _LONG_AGO
        self.repeats_survey = False
