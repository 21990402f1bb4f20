"""Refuse a cron step that looks like an interval, although cron cannot express that interval.

A step only counts within its own field, so `*/120 * * * *` fires at minute 0 of every hour.
"""

import re

from oah.errors import InvalidRequest

_PERIODS = {"day of the week": 7, "month": 12, "day of the month": 31, "hour": 24, "minute": 60, "second": 60}
"""The fields from the last to the first, because the first is optional."""


def refuse_long_steps(cron: str) -> None:
    """Raise InvalidRequest if a step exceeds its field's period. Stored schedules with such a step stay valid."""
    for field, (name, period) in zip(reversed(cron.split()), _PERIODS.items(), strict=False):
        for step in map(int, re.findall(r"/(\d+)", field)):
            if step > period:
                raise InvalidRequest(
                    f"'{cron[:80]}' has a step of {step} for the {name}, so it would fire as often as with {period}",
                    code="invalid_cron",
                    hint="a step counts only within its own field, so use a larger one, as in `0 */2 * * *`",
                )
