"""Share a forge's request quota, and the leader's time, between the kinds of polling.

As a quota runs low, polling gives up its least urgent reads first. The last part is left for working sessions: their
commands, their replies, and the pull requests that workers publish with the same account.

A poll that finds no change costs one request on GitHub, which is not counted until the token or the leader changes. It
costs three on GitLab, and one or two on Gitea. A survey costs one point of GitHub's separate GraphQL quota, or two
requests on GitLab. On Gitea, which has no quota, it costs two requests and two more for each pull request.

Short runs cost more quota per hour than long ones, because each run updates two statuses and posts a reply.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from enum import IntEnum
from statistics import median_low

from oah.core.model.forges.forge import Quota

SURVEY_INTERVAL = timedelta(minutes=5)
_SURVEY_SPACING = timedelta(seconds=3)
"""The average time between two surveys of one account. That is about a quarter of GitHub's hourly GraphQL quota."""
_REST = "core"
MAX_QUIET_LAG = timedelta(seconds=25)
"""Once the poll of a quiet repository is this late, those polls take time from all other work."""
_MIN_REVIEW_TIME = timedelta(seconds=1)
_MAX_REVIEW_TIME = timedelta(seconds=8)


class Priority(IntEnum):
    """The reasons for a request, most urgent first."""

    WORKING = 0
    """An item with a run, or with a comment that is still to be posted."""
    FOLLOWED = 1
    """Any other item that has a session."""
    NEW = 2
    """An item that may ask for a session."""
    RECHECK = 3
    """A read for which the forge has reported no change."""
    REVIEW = 4
    """The start of a review that nobody has requested."""


_KEPT_SHARES = {Priority.FOLLOWED: 0.1, Priority.NEW: 0.2, Priority.RECHECK: 0.3, Priority.REVIEW: 0.35}
_SESSION_REQUESTS = 150
"""Reviews also leave this many requests for each working session and hour until the reset."""
_MAX_SESSION_SHARE = 0.55
_KEPT_CONTENT_SHARE = 0.5
"""The share of the forge's limit on creating content that must remain for an automatic review to start.

This leaves room for the reviews that have started, and for comments that an earlier leader or a worker has made.
"""


def find_shortage(quotas: Iterable[Quota], priority: Priority, now: datetime, *, working: int = 0) -> Quota | None:
    """Return the quota that is too low for a request. `working` counts the account's working sessions."""
    low = (each for each in quotas if each.remaining < _find_kept_share(each, priority, now, working) * each.limit)
    return next(low, None)


def _find_kept_share(quota: Quota, priority: Priority, now: datetime, working: int) -> float:
    if quota.resource.startswith("content"):
        return _KEPT_CONTENT_SHARE if priority is Priority.REVIEW else 0
    if quota.resource == _REST and priority is Priority.REVIEW:
        hours_left = min(max((quota.resets_at - now) / timedelta(hours=1), 0), 1)
        hourly_share = min(working * _SESSION_REQUESTS / max(quota.limit, 1), _MAX_SESSION_SHARE)
        return _KEPT_SHARES[priority] + hourly_share * hours_left
    return _KEPT_SHARES.get(priority, 0) if quota.resource == _REST or priority >= Priority.RECHECK else 0


def compute_quiet_interval(interval: timedelta, list_durations: Sequence[timedelta], watches: int) -> timedelta:
    """Return the time between polls of a quiet repository.

    The interval grows with the number of watches, so that the leader spends at most half of its time on these polls.
    """
    return max(interval, 2 * watches * median_low(list_durations)) if list_durations else interval


def compute_review_time(quiet_lag: timedelta) -> timedelta:
    """Return the time that one pass spends on automatic reviews.

    `quiet_lag` is how overdue the polls of quiet repositories are. A command may be waiting in any of them, so reviews
    give way. They keep a minimum, so that they never stop.
    """
    return min(max(MAX_QUIET_LAG - quiet_lag, _MIN_REVIEW_TIME), _MAX_REVIEW_TIME)


def compute_survey_interval(watches: int) -> timedelta:
    """Return the time between surveys of a repository whose account has this many watches."""
    return max(SURVEY_INTERVAL, watches * _SURVEY_SPACING)
