"""Keep the request quotas that forges report in their response headers, and count the objects that are created."""

import threading
from collections.abc import Callable, Hashable, Mapping
from datetime import UTC, datetime

from oah.core.model.forges.forge import Quota
from oah.core.parsing.retry_after import parse_http_date

_PREFIXES = ("x-ratelimit-", "ratelimit-")
"""The prefixes of the rate limit headers of GitHub and of GitLab."""
_CREATION_MEMORY = 3600


class Quotas:
    """A thread-safe record for each token. A quota is forgotten when its period ends, by the clock `monotonic`."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._entries: dict[tuple[Hashable, str], tuple[Quota, float]] = {}
        self._creations: list[tuple[Hashable, float]] = []

    def record(self, token: Hashable, headers: Mapping[str, str]) -> None:
        """Note the quota in a response's headers, if they have one."""
        if (quota := _read_quota(headers)) is None:
            return
        left = quota.resets_at - (parse_http_date(headers.get("date")) or datetime.now(UTC))
        now = self._monotonic()
        with self._lock:
            self._entries = {key: entry for key, entry in self._entries.items() if entry[1] > now}
            self._entries[token, quota.resource] = (quota, now + left.total_seconds())

    def find(self, token: Hashable) -> list[Quota]:
        """Return a token's current quotas."""
        now = self._monotonic()
        with self._lock:
            return [quota for (owner, _), (quota, end) in self._entries.items() if owner == token and end > now]

    def record_creation(self, token: Hashable) -> None:
        """Note that a token has created a comment or another object."""
        now = self._monotonic()
        with self._lock:
            self._creations = [*(each for each in self._creations if each[1] > now - _CREATION_MEMORY), (token, now)]

    def count_creations(self, token: Hashable, seconds: float) -> int:
        """Return the number of objects that a token has created in the last `seconds`."""
        start = self._monotonic() - seconds
        with self._lock:
            return sum(owner == token and at > start for owner, at in self._creations)

    def pass_on(self, token: Hashable, successor: Hashable) -> None:
        """Transfer the quotas and the count of created objects from `token` to its replacement, `successor`."""
        with self._lock:
            self._creations = [(successor if owner == token else owner, at) for owner, at in self._creations]
            self._entries |= {
                (successor, name): each for (owner, name), each in self._entries.items() if owner == token
            }


def _read_quota(headers: Mapping[str, str]) -> Quota | None:
    for prefix in _PREFIXES:
        try:
            limit, remaining, reset = (int(headers[prefix + name]) for name in ("limit", "remaining", "reset"))
            return Quota(headers.get(f"{prefix}resource", "core"), limit, remaining, datetime.fromtimestamp(reset, UTC))
        except KeyError, ValueError, OverflowError, OSError:
            continue
    return None
