"""Parse hook definitions from a profile or from the deployment settings."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Annotated, Any, Self

from pydantic import Field, field_validator, model_validator

from oah.core.model.runs.hook import Hook, HookTrigger
from oah.core.parsing.validation import Schema, validate

MAX_HOOK_TIMEOUT_SECONDS = 3600.0
"""Maximum hook timeout. Longer work should be submitted as a run."""


class HookTable(Schema):
    """One [hook](../how-to/hooks.md), with `command` or `url`."""

    name: str = Field(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", description="1 to 64 letters, digits, '.', '_' or '-'"
    )
    """Name in events."""
    when: Sequence[Annotated[HookTrigger, Field(strict=False)]] = Field(
        min_length=1, description=f"one or more of {', '.join(HookTrigger)}"
    )
    """The points in a run's life that trigger the hook."""
    command: Sequence[Annotated[str, Field(min_length=1)]] | None = Field(
        default=None, min_length=1, description="a list of words: the program and its arguments"
    )
    """Program and arguments."""
    url: str | None = Field(default=None, pattern=r"(?i)^https?://", description="an http:// or https:// URL")
    """Address to post to."""
    timeout_seconds: float = Field(
        default=10,
        gt=0,
        le=MAX_HOOK_TIMEOUT_SECONDS,
        description=f"more than 0 and at most {MAX_HOOK_TIMEOUT_SECONDS:g}",
    )
    """Time limit."""

    @field_validator("when", mode="before")
    @classmethod
    def _accept_single_trigger(cls, value: object) -> object:
        return [value] if isinstance(value, str) else value

    @model_validator(mode="after")
    def _require_one_target(self) -> Self:
        if (self.command is None) == (self.url is None):
            raise ValueError("exactly one of command and url is required")
        return self


def parse_hooks(tables: Sequence[Mapping[str, Any]], *, source: str) -> tuple[Hook, ...]:
    """Parse and validate a list of hook tables.

    Raises:
        InvalidRequest: With code `invalid_hook`, naming the hook and the problem.
    """
    return tuple(_parse_hook(table, f"{source}: hook {number}") for number, table in enumerate(tables, 1))


def _parse_hook(table: Mapping[str, Any], where: str) -> Hook:
    hook = validate(HookTable, dict(table), where=where, code="invalid_hook")
    return Hook(
        name=hook.name,
        when=frozenset(hook.when),
        command=tuple(hook.command or ()),
        url=hook.url,
        timeout=timedelta(seconds=hook.timeout_seconds),
    )
