"""Report the state, the delay and the remaining quota of watched repositories."""

from collections.abc import Sequence
from datetime import datetime

from oah.features.watches.model import Watch
from oah.ports.telemetry import Telemetry
lazy from oah.features.watches.services.memory import WatchMemory


class WatchGauges:
    """Sets the leader's gauges, and removes those of accounts that are no longer watched."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._quotas: set[tuple[str, str]] = set()

    def report(self, watches: Sequence[tuple[Watch, WatchMemory]], now: datetime | None) -> None:
        """Set all gauges. `now` is needed only if there is a watch."""
        failing = sum(bool(watch.error) for watch, _ in watches)
        self._telemetry.gauge("oah_watched_repositories", len(watches) - failing, state="ok")
        self._telemetry.gauge("oah_watched_repositories", failing, state="failing")
        delays = {"active": 0.0, "quiet": 0.0}
        for watch, memory in watches:
            assert now is not None
            activity = "active" if memory.is_active(now) else "quiet"
            delay = now - (memory.listing.at if memory.listing else watch.polled_at or watch.since)
            delays[activity] = max(delays[activity], delay.total_seconds())
        for activity, seconds in delays.items():
            self._telemetry.gauge("oah_watch_delay_seconds", seconds, activity=activity)
        self._telemetry.gauge("oah_watch_reviews_waiting", sum(memory.due_reviews for _, memory in watches))
        self._report_quotas([memory for _, memory in watches])

    def clear(self) -> None:
        """Remove all gauges."""
        for state in ("ok", "failing"):
            self._telemetry.remove_gauge("oah_watched_repositories", state=state)
        for activity in ("active", "quiet"):
            self._telemetry.remove_gauge("oah_watch_delay_seconds", activity=activity)
        self._telemetry.remove_gauge("oah_watch_reviews_waiting")
        self._report_quotas([])

    def _report_quotas(self, memories: Sequence[WatchMemory]) -> None:
        """Report each account's most recent value, which is the lowest of the latest period."""
        seen = [(each.account, quota) for each in memories if each.listing for quota in each.listing.quotas]
        seen.sort(key=lambda pair: (pair[1].resets_at, -pair[1].remaining))
        latest = {(account, quota.resource): quota.remaining for account, quota in seen}
        for account, resource in self._quotas - latest.keys():
            self._telemetry.remove_gauge("oah_forge_quota_remaining", account=account, resource=resource)
        for (account, resource), remaining in latest.items():
            self._telemetry.gauge("oah_forge_quota_remaining", remaining, account=account, resource=resource)
        self._quotas = set(latest)
