"""Parse the retry options of a request body or a profile."""

import re
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Annotated, Any

from pydantic import AfterValidator, Field

from oah.core.model.runs.retry import (
    MAX_RETRIES,
    MAX_RETRY_CODES,
    MAX_RETRY_DELAY,
    NO_RETRY_OVERRIDES,
    NON_RETRYABLE_CODES,
    RetryOptions,
)
from oah.core.parsing.validation import Schema, validate

_CODE = re.compile(r"[a-z0-9][a-z0-9_.-]{0,63}")
_MAX_SECONDS = MAX_RETRY_DELAY.total_seconds()
_Delay = Annotated[float | None, Field(ge=0, le=_MAX_SECONDS, description=f"0 to {_MAX_SECONDS:g}")]


def _check_retryable(code: str) -> str:
    if not _CODE.fullmatch(code):
        raise ValueError(f"{code[:80]!r} is not a valid error code")
    if code in NON_RETRYABLE_CODES:
        raise ValueError(f"{code} is never retried")
    return code


class RetryTable(Schema):
    """Options for [retries](../reference/retries.md)."""

    max_retries: int | None = Field(default=None, ge=0, le=MAX_RETRIES, description=f"0 to {MAX_RETRIES}")
    """Maximum number of retries."""
    initial_seconds: _Delay = None
    """Delay before the first retry."""
    factor: float | None = Field(default=None, ge=1, le=1_000, description="1 to 1000")
    """Multiplier for each further delay."""
    max_seconds: _Delay = None
    """Longest delay."""
    jitter: float | None = Field(default=None, ge=0, le=1, description="0 to 1")
    """Fraction by which delays vary."""
    on: Sequence[Annotated[str, AfterValidator(_check_retryable)]] | None = Field(
        default=None, max_length=MAX_RETRY_CODES, description=f"a list of at most {MAX_RETRY_CODES} error codes"
    )
    """Error codes to retry."""

    def to_options(self) -> RetryOptions:
        """Convert the table to the form that the retry policy uses."""
        return RetryOptions(
            max_retries=self.max_retries,
            initial=None if self.initial_seconds is None else timedelta(seconds=self.initial_seconds),
            factor=self.factor,
            maximum=None if self.max_seconds is None else timedelta(seconds=self.max_seconds),
            jitter=self.jitter,
            on=None if self.on is None else frozenset(self.on),
        )


def parse_retry_options(table: Mapping[str, Any]) -> RetryOptions:
    """Parse a run's retry options.

    Raises:
        InvalidRequest: If a key is unknown or its value is invalid.
    """
    return validate(RetryTable, dict(table), where="retry").to_options() if table else NO_RETRY_OVERRIDES
