"""The ranges of a workspace's numeric fields."""

from collections.abc import Mapping
from typing import Any

from oah.errors import InvalidRequest

_MAX_LIMIT = 1_000_000_000
_MAX_RATE = 1_000_000
_MAX_WEIGHT = 1_000
_BOUNDS = {
    "max_active_runs": (0, _MAX_LIMIT),
    "max_queued_runs": (0, _MAX_LIMIT),
    "idle_session_days": (1, 36_500),
    "recovery_max_attempts": (0, 1_000),
    "runs_per_minute": (1, _MAX_RATE),
    "runs_burst": (1, _MAX_RATE),
}


def validate_bounds(fields: Mapping[str, Any]) -> None:
    """Raise `InvalidRequest` if a number among a workspace's fields is out of range."""
    weight = fields.get("weight", 1)
    if weight is None or not 1 <= weight <= _MAX_WEIGHT:
        raise InvalidRequest(f"weight must be 1 to {_MAX_WEIGHT}")
    for name, (minimum, maximum) in _BOUNDS.items():
        if (value := fields.get(name)) is not None and not minimum <= value <= maximum:
            raise InvalidRequest(f"{name} must be {minimum} to {maximum}, or null to use the default")
