"""Validate external text, JSON documents, names and timestamps before they are stored.

Later code can assume that text has no NUL characters, which PostgreSQL rejects and terminals drop, and no lone
surrogates, which cannot be encoded as UTF-8.
"""

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from oah.core.model.dispatch.lane import NAME_PATTERN
from oah.core.model.ids import WorkspaceId
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import EnvValue, is_secret_name
from oah.core.options import Permissions
from oah.errors import InvalidRequest, PayloadTooLarge

_SURROGATE = re.compile("[\ud800-\udfff]")
_ENV_NAME = re.compile(r"^[A-Za-z_][A-Za-z0-9_]{0,127}\Z")
_KEY = re.compile(r"^[\x21-\x7e]{1,255}\Z")
_CONTROL_CHARS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")
MAX_PRIORITY = 100
"""Largest absolute priority. It must fit in the Redis score built by `lua/lib/session.lua`."""
MAX_TYPED_LINE_BYTES = 4_000
"""The longest line that may be typed into an agent.

In canonical mode, Linux terminals silently truncate lines at 4,095 bytes.
"""


@dataclass(frozen=True, slots=True)
class AdmissionRules:
    """Input limits. Sizes are in UTF-8 bytes."""

    input_bytes: int = 1024 * 1024
    title_bytes: int = 512
    note_bytes: int = 16 * 1024
    document_bytes: int = 64 * 1024
    """Applies separately to labels, metadata and the environment."""
    document_depth: int = 16
    furthest: timedelta = timedelta(days=3660)
    """Maximum duration, and maximum distance of a timestamp from now."""
    retries: int = 100
    agent_options: Mapping[str, frozenset[str]] = frozendict()
    """For each known profile, the agent options that it supports, such as `model` or `permissions=ask`."""
    providers: Mapping[str, ProviderRules] = frozendict()
    """For each known profile that uses a model, how its program reaches the model provider."""
    default_permissions: Mapping[str, Permissions] = frozendict()
    """For each known profile that has permission levels, the effective level of a session that sets none."""
    steered_agents: frozenset[str] = frozenset()
    """The known profiles that accept text during a turn."""
    check_schema: Callable[[Mapping[str, Any], WorkspaceId], None] = lambda schema, workspace_id: None
    """Compiles a workspace's JSON Schema within limits, and raises if that fails. By default, only the worker does."""

    def has_model(self, agent: str) -> bool | None:
        """Return whether an agent uses a model, or None if only the workers have its profile."""
        return agent in self.providers if agent in self.agent_options else None


def validate_text(text: str, *, field_name: str, limit: int, empty: bool = True) -> str:
    """Validate and return a text.

    Raises:
        InvalidRequest: If it has a NUL or lone surrogate, or is blank while `empty` is false.
        PayloadTooLarge: If it exceeds `limit` bytes.
    """
    if "\0" in text:
        raise InvalidRequest(f"{field_name} contains a NUL character", code="invalid_text")
    if not text.isascii() and _SURROGATE.search(text):
        raise InvalidRequest(f"{field_name} contains a lone surrogate and is not valid Unicode", code="invalid_text")
    if not empty and not text.strip():
        raise InvalidRequest(
            f"{field_name} is empty", code="empty_input" if field_name == "input" else "invalid_request"
        )
    size = len(text) if text.isascii() else len(text.encode())
    if size > limit:
        raise PayloadTooLarge(f"{field_name} has {size} bytes, the limit is {limit}")
    return text


def validate_run_input(text: str, rules: AdmissionRules) -> str:
    """Validate and return a run's input.

    Raises:
        InvalidRequest: With code `empty_input` or `invalid_text`.
        PayloadTooLarge: If it exceeds the input limit.
    """
    return validate_text(text, field_name="input", limit=rules.input_bytes, empty=False)


def validate_typed_text(text: str) -> None:
    """Validate text that will be typed into a running agent.

    Raises:
        InvalidRequest: With code `invalid_text`, if it has control characters other than tab and newline.
        PayloadTooLarge: If a line is too long for the terminal.
    """
    found = _CONTROL_CHARS.search(text)
    if found is not None:
        raise InvalidRequest(
            f"the text has a control character at position {found.start()}; a running agent accepts only plain text",
            code="invalid_text",
        )
    if max(len(line.encode("utf-8", "replace")) for line in text.split("\n")) > MAX_TYPED_LINE_BYTES:
        raise PayloadTooLarge(f"a line of the text is longer than {MAX_TYPED_LINE_BYTES} bytes")


def validate_document(value: Mapping[str, Any], *, field_name: str, rules: AdmissionRules) -> Mapping[str, Any]:
    """Validate and return a free-form JSON document, such as metadata.

    Raises:
        InvalidRequest: If it has invalid text or numbers, or is nested too deeply.
        PayloadTooLarge: If it exceeds the size limit.
    """
    size = _validate_and_measure(value, field_name, rules.document_depth)
    if size > rules.document_bytes:
        raise PayloadTooLarge(f"{field_name} has about {size} bytes, the limit is {rules.document_bytes}")
    return value


def validate_options(options: Mapping[str, Any], rules: AdmissionRules) -> None:
    """Check that each option of a session or run can be stored. Raises `InvalidRequest` or `PayloadTooLarge`."""
    for name, value in options.items():
        validate_document(value, field_name=name, rules=replace(rules, document_bytes=rules.input_bytes))


def _validate_and_measure(value: Any, field_name: str, depth: int) -> int:
    if depth < 0:
        raise InvalidRequest(f"{field_name} is nested too deeply")
    match value:
        case str():
            validate_text(value, field_name=field_name, limit=2**31)
            return len(value.encode()) + 3
        case float() if not math.isfinite(value):
            raise InvalidRequest(f"{field_name} contains a number that is not finite")
        case int() if not -(2**63) <= value < 2**63:
            raise InvalidRequest(f"{field_name} contains a number beyond 64 bits")
        case Mapping():
            return 2 + sum(
                _validate_and_measure(key, field_name, depth) + _validate_and_measure(item, field_name, depth - 1)
                for key, item in value.items()
            )
        case list() | tuple():
            return 2 + sum(_validate_and_measure(item, field_name, depth - 1) for item in value)
        case None | bool() | int() | float():
            return 8
        case _:
            raise InvalidRequest(f"{field_name} contains a value that is not valid JSON")


def validate_environment(env: Mapping[str, EnvValue], rules: AdmissionRules) -> Mapping[str, EnvValue]:
    """Validate an agent's extra environment variables without resolving secrets.

    Raises:
        InvalidRequest: If a name, value or secret reference is invalid.
        PayloadTooLarge: If the environment exceeds the size limit.
    """
    for name, value in env.items():
        if not _ENV_NAME.match(name):
            raise InvalidRequest(f"'{name[:80]}' is not a valid environment variable name")
        if not isinstance(value, str) and (set(value) != {"secret"} or not is_secret_name(value["secret"])):
            raise InvalidRequest(
                f"the value of {name} must be a string or a secret reference",
                code="invalid_secret_name",
                hint="use at most 128 letters, digits, '_', '.' or '-', and start with neither '.' nor '-'",
            )
    validate_document(env, field_name="env", rules=rules)
    return env


def validate_name(text: str, *, field_name: str) -> str:
    """Return a valid pool, agent or workspace name, or raise `InvalidRequest`."""
    if not NAME_PATTERN.match(text):
        raise InvalidRequest(
            f"'{text[:80]}' is not a valid {field_name} name",
            hint="lower-case letters, digits, '.', '_', '-'; at most 63 characters",
        )
    return text


def validate_idempotency_key(text: str | None) -> str | None:
    """Return the key if it is None or 1 to 255 visible ASCII characters, or raise `InvalidRequest`."""
    if text is not None and not _KEY.match(text):
        raise InvalidRequest(
            "an idempotency key must have 1 to 255 visible ASCII characters", code="invalid_idempotency_key"
        )
    return text


def validate_priority(value: int) -> int:
    """Return the run priority if it is in range, or raise `InvalidRequest`."""
    if not -MAX_PRIORITY <= value <= MAX_PRIORITY:
        raise InvalidRequest(f"priority must be {-MAX_PRIORITY} to {MAX_PRIORITY}")
    return value


def validate_duration(
    seconds: float | None, *, field_name: str, rules: AdmissionRules, zero: bool = False
) -> timedelta | None:
    """Convert seconds to a duration, or raise `InvalidRequest` if out of range. Set `zero` to allow 0."""
    if seconds is None:
        return None
    if not math.isfinite(seconds) or seconds < 0 or (seconds == 0 and not zero):
        raise InvalidRequest(f"{field_name} must be {'at least' if zero else 'more than'} 0 seconds")
    if seconds > rules.furthest.total_seconds():
        raise InvalidRequest(f"{field_name} is longer than {rules.furthest.days} days")
    return timedelta(seconds=seconds)


def validate_timestamp(
    value: datetime | None, *, field_name: str, now: datetime, rules: AdmissionRules
) -> datetime | None:
    """Return the timestamp if it has a time zone and is in range, or raise `InvalidRequest`."""
    if value is None:
        return None
    if value.tzinfo is None:
        raise InvalidRequest(f"{field_name} needs a time zone", hint="RFC 3339, e.g. 2030-01-31T12:00:00Z")
    try:
        distance = abs(value - now)
    except OverflowError:
        distance = timedelta.max
    if distance > rules.furthest:
        raise InvalidRequest(f"{field_name} is more than {rules.furthest.days} days from now")
    return value


def parse_label_filter(text: str) -> tuple[str, str | None]:
    """Parse `KEY=VALUE`, or `KEY` for any value. Raises InvalidRequest."""
    key, equals, value = text.partition("=")
    if not key.strip() or "\0" in text:
        raise InvalidRequest(f"invalid label filter {text[:80]!r}", hint="use KEY=VALUE or KEY")
    return key.strip(), value if equals else None
