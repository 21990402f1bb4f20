"""Extract the server settings that OAH applies itself from the `options` parameter of a PostgreSQL URL.

Connection poolers refuse or ignore `options`, so these settings are sent as statements instead.
"""

import re

from oah.errors import InvalidRequest

TIMEOUTS = ("statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout")
_OPTION = re.compile(r"(?<!\S)(?:-c\s*|--)([\w-]+)=((?:\\.|[^\s\\])*)")
_DURATION = re.compile(r"(\d+(?:\.\d+)?)\s*(us|ms|s|min|h|d|)")
_UNIT_SECONDS = {"us": 1e-6, "ms": 1e-3, "": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86400}


def split_options(options: str) -> tuple[dict[str, str], str]:
    """Split a PostgreSQL URL's `options` parameter into its timeouts and `search_path`, and all other options."""
    settings: dict[str, str] = {}

    def extract(option: re.Match[str]) -> str:
        name, value = option[1].lower().replace("-", "_"), re.sub(r"\\(.)", r"\1", option[2])
        if name in TIMEOUTS:
            timeout_seconds(name, value)
        elif name != "search_path":
            return option[0]
        settings[name] = value
        return ""

    return settings, _OPTION.sub(extract, options).strip()


def list_option_names(options: str) -> set[str]:
    """Return the names of the server settings in an `options` parameter."""
    return {option[1].lower().replace("-", "_") for option in _OPTION.finditer(options)}


def timeout_seconds(name: str, value: str) -> float:
    """Convert a PostgreSQL duration to seconds, or raise `InvalidRequest`."""
    duration = _DURATION.fullmatch(value)
    if duration is None:
        raise InvalidRequest(f"{name}={value} in the database URL is not a valid duration", hint=f"{name}=30s")
    return float(duration[1]) * _UNIT_SECONDS[duration[2]]
