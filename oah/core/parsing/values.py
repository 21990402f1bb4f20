"""Parse durations, sizes, timestamps and lists, ignoring letter case and surrounding whitespace.

Each parser raises `ValueError` with examples of valid input. The message omits the value, which may be a secret that
was assigned to the wrong setting.
"""

import json
import re
from datetime import UTC, datetime, time, timedelta, tzinfo
from fractions import Fraction
from typing import Any

MAX_DURATION = timedelta(days=36_500)
"""The longest duration that is accepted. It keeps the result within the range of dates and system timers."""

_NUMBER = r"(\d{1,20}(?:\.\d{1,20})?|\.\d{1,20})"
_DURATION_PART = re.compile(rf"{_NUMBER}\s*([a-z]+)\s*")
_DURATION = re.compile(rf"(?:{_DURATION_PART.pattern})+")
_SECONDS_PER_UNIT = {
    name: Fraction(seconds)
    for seconds, names in (
        ("0.001", "ms msec millisecond milliseconds"),
        ("1", "s sec secs second seconds"),
        ("60", "m min mins minute minutes"),
        ("3600", "h hr hrs hour hours"),
        ("86400", "d day days"),
        ("604800", "w wk week weeks"),
    )
    for name in names.split()
}
_SIZE = re.compile(rf"{_NUMBER}\s*(?:([kmgt])(i)?)?(?:b|bytes?)?")
_NAMED_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}
_DATE = re.compile(r"(\d{4})[-/](\d\d?)[-/](\d\d?)")


def parse_duration(text: str, *, unit: str = "seconds") -> float:
    """Parse `90`, `5min` or `1h 30m` into a number of `unit`, which is also the unit of a bare number."""
    text = text.strip().lower()
    try:
        amount = float(text)
    except ValueError:
        parts = _DURATION_PART.findall(text) if _DURATION.fullmatch(text) else []
        if not parts or any(name not in _SECONDS_PER_UNIT for _, name in parts):
            raise ValueError("expected a duration such as 90, 30s, 5min, 1h30m or 2d") from None
        seconds = sum(Fraction(number) * _SECONDS_PER_UNIT[name] for number, name in parts)
        amount = float(seconds / _SECONDS_PER_UNIT[unit])
    if not 0 <= amount * _SECONDS_PER_UNIT[unit] <= MAX_DURATION.total_seconds():
        raise ValueError("expected a duration between 0 and 100 years")
    return amount


def parse_size(text: str) -> int:
    """Parse a size into bytes. As in Kubernetes, `M` and `MB` are decimal, and `Mi` and `MiB` are binary."""
    match = _SIZE.fullmatch(text.strip().lower())
    if match is None:
        raise ValueError("expected a size such as 4096, 8MB or 64MiB")
    number, prefix, binary = match.groups()
    power = "kmgt".index(prefix) + 1 if prefix else 0
    return int(Fraction(number) * (1024 if binary else 1000) ** power)


def parse_timestamp(text: str, *, now: datetime, zone: tzinfo | None, future: bool = False) -> datetime:
    """Parse an ISO 8601 date or time, a named day such as `yesterday`, or a duration, and return it in UTC.

    Dates such as `01/02/2026` are rejected because the order of day and month is ambiguous. So is a bare number, which
    could be a date, a time of day, a Unix time or a number of seconds.

    Args:
        text: The value to parse.
        now: The current time.
        zone: The time zone of values without an offset. None means the system's zone.
        future: Whether a bare duration counts forward from `now`. `2h ago` and `in 2h` state their own direction.
    """
    text = " ".join(text.lower().split())
    duration = text.removeprefix("in ").removesuffix(" ago")
    if is_number(duration):
        raise ValueError("expected a date such as 2026-01-31 or a duration such as 90s; a bare number is ambiguous")
    try:
        if text in _NAMED_DAYS:
            day = now.astimezone(zone).date() + timedelta(days=_NAMED_DAYS[text])
            return datetime.combine(day, time(), zone).astimezone(UTC)
        if date := _DATE.match(text):
            clock = re.sub(r" ?(utc|gmt|z)$", "Z", text[date.end() :])
            clock = re.sub(r"^[ t](?=\d:)", " 0", re.sub(r" (?=[+-])", "", clock))
            parsed = datetime.fromisoformat("{}-{:0>2}-{:0>2}".format(*date.groups()) + clock)
            return parsed.replace(tzinfo=parsed.tzinfo or zone).astimezone(UTC)
        seconds = 0 if text == "now" else parse_duration(duration)
    except ValueError, OverflowError:
        raise ValueError(
            "expected a date such as 2026-01-31 or 2026-01-31T09:30Z, or a duration of up to 100 years such as 2h"
        ) from None
    forward = text.startswith("in ") or (future and not text.endswith(" ago"))
    return (now + timedelta(seconds=seconds if forward else -seconds)).astimezone(UTC)


def is_number(value: str | float) -> bool:
    """Return whether a value is a number, or a text that has only a number."""
    try:
        float(value)
    except ValueError:
        return False
    except OverflowError:
        pass
    return True


def parse_list(text: str) -> list[Any]:
    """Parse a JSON array, or items separated by commas or line breaks. Empty items are dropped."""
    text = text.strip()
    if text.startswith("["):
        try:
            return list(json.loads(text))
        except ValueError, RecursionError:
            # A shell removes the quotes from ["a","b"] unless the whole value is quoted.
            if not re.fullmatch(r"\[[^\[\]{}]*\]", text):
                raise ValueError("expected a comma-separated list or a valid JSON array") from None
            text = text[1:-1]
    return [item for part in re.split(r"[,\n]", text) if (item := unquote(part))]


def unquote(text: str) -> str:
    """Remove surrounding whitespace and one pair of quotes, which `docker --env-file` leaves in values."""
    text = text.lstrip("\ufeff").strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def split_patterns(text: str) -> list[str]:
    """Split a list of patterns that commas, spaces or line breaks separate. No repository's name contains these."""
    return text.removeprefix("\ufeff").replace(",", " ").split()


def parse_name(text: str) -> str:
    """Return a name that is valid in a URL's path and as a branch. Raises ValueError."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9._-]{0,62}", text) or re.search(r"\.\.|\.(lock)?\Z", text):
        raise ValueError("expected a branch name of at most 63 lower-case letters, digits, '.', '_' and '-'")
    return text
