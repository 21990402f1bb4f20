"""Evaluate cron expressions with cronsim, which handles daylight saving changes as Debian's cron does."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from oah.errors import InvalidRequest

SHORTHANDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_MACHINE_SPECIFIC_ZONES = frozenset({"localtime", "posixrules", "Factory"})
"""Zone names rejected because their meaning varies by machine. `right/` zones, which count leap seconds, are too."""
HINT = "use five fields, or six with seconds first: */5 9-17 * * MON-FRI"


class CronSimTimes:
    """Computes the fire times of cron expressions. It is stateless and thread-safe."""

    def validate(self, cron: str, timezone: str) -> None:
        """Validate an expression and time zone. Raises InvalidRequest `invalid_cron` or `unknown_timezone`."""
        now = datetime.now(UTC)
        self._iter_fire_times(cron, timezone, now)
        if self.next(cron, timezone, after=now) is None:
            raise InvalidRequest(f"'{cron}' never fires", code="invalid_cron", hint=HINT)

    def next(self, cron: str, timezone: str, *, after: datetime) -> datetime | None:
        """Return the first fire time later than `after`, in UTC, or None if there is none."""
        # During a repeated daylight saving hour, cronsim returns times from the hour's first occurrence.
        found = (timestamp.astimezone(UTC) for timestamp in self._iter_fire_times(cron, timezone, after))
        return next((timestamp for timestamp in found if timestamp > after), None)

    def latest(self, cron: str, timezone: str, *, at: datetime) -> datetime | None:
        """Return the last fire time at or before `at`."""
        # In reverse, cronsim includes the starting second only if the timestamp has a fractional part.
        later = (at if at.microsecond else at + timedelta(microseconds=1)) + _fold_offset(
            at.astimezone(load_timezone(timezone))
        )
        found = (timestamp.astimezone(UTC) for timestamp in self._iter_fire_times(cron, timezone, later, reverse=True))
        return next((timestamp for timestamp in found if timestamp <= at), None)

    def describe(self, cron: str) -> str:
        """Describe a cron expression in English."""
        return str(self._iter_fire_times(cron, "UTC", datetime.now(UTC)).explain())

    def _iter_fire_times(self, cron: str, timezone: str, timestamp: datetime, *, reverse: bool = False) -> CronSim:
        try:
            return CronSim(
                SHORTHANDS.get(cron.strip().lower(), cron), timestamp.astimezone(load_timezone(timezone)), reverse
            )
        except CronSimError as error:
            message = f"'{cron[:80]}' is not a valid cron expression: {error}"
            raise InvalidRequest(message, code="invalid_cron", hint=HINT) from error


def _fold_offset(local: datetime) -> timedelta:
    """Return how far the clock was set back if `local` is in the second occurrence of a repeated hour, else zero.

    All fire times in the first occurrence have passed by then.
    """
    before, after = local.replace(fold=0).utcoffset(), local.utcoffset()
    return timedelta(0) if not local.fold or before is None or after is None else before - after


@lru_cache(maxsize=256)
def load_timezone(name: str) -> ZoneInfo:
    """Load a time zone by its IANA name. Raises InvalidRequest `unknown_timezone`."""
    try:
        if name in _MACHINE_SPECIFIC_ZONES or name.startswith(("posix/", "right/")):
            raise ValueError(name)
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise InvalidRequest(
            f"'{name[:80]}' is not a valid time zone",
            code="unknown_timezone",
            hint="an IANA name such as Europe/Berlin, or UTC",
        ) from error
