"""Parameter types and options shared by several commands."""

from __future__ import annotations

import re
import sys
from typing import Any

import click

_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")


class Duration(click.ParamType[float]):
    """A duration such as `90`, `90s`, `5m` or `1h30m`."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parse a duration into seconds."""
        if isinstance(value, (int, float)):
            return float(value)
        text = str(value).strip().lower()
        try:
            seconds = float(text)
        except ValueError:
            parts = _PART.findall(text)
            if not parts or "".join(number + unit for number, unit in parts) != text:
                self.fail(f"{value!r} is not a duration; write 90, 90s, 5m or 1h30m", param, ctx)
            seconds = sum(float(number) * _UNITS[unit] for number, unit in parts)
        if not 0 <= seconds < float("inf"):
            self.fail(f"{value!r} is not a duration; it must not be negative or endless", param, ctx)
        return seconds


class Pair(click.ParamType[tuple[str, str]]):
    """A `NAME=VALUE` pair."""

    name = "name=value"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, str]:
        """Split the value at the first `=`."""
        if isinstance(value, tuple):
            return value
        name, separator, rest = str(value).partition("=")
        if not separator or not name:
            self.fail(f"{value!r} is not NAME=VALUE", param, ctx)
        return name, rest


class Worktree(click.ParamType[dict[str, str]]):
    """A `REPO[@REF]` value. REF is required if the repository path contains `@`."""

    name = "repo[@ref]"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> dict[str, str]:
        """Parse the value into the API's worktree object."""
        if isinstance(value, dict):
            return value
        repo, at, ref = str(value).rpartition("@")
        return {"repo": repo, "ref": ref} if at and repo else {"repo": str(value)}


DURATION = Duration()
PAIR = Pair()
WORKTREE = Worktree()


limit_option = click.option(
    "--limit", type=click.IntRange(1, 100_000), default=100, show_default=True, help="Maximum number of items."
)
workspace_option = click.option(
    "--workspace", help="Workspace name or ID. Needed only with a key that can access all workspaces."
)


def read_text(text: str) -> str:
    """Return the text, or read standard input for `-`. Invalid UTF-8 is a usage error."""
    if text != "-":
        return text
    raw = sys.stdin.buffer.read()
    try:
        return raw.decode("utf-8")
    except UnicodeDecodeError as error:
        raise click.UsageError(f"standard input is not UTF-8 text (byte {error.start})") from error


def omit_unset(**values: Any) -> dict[str, Any]:
    """Drop unset arguments so that the callee's defaults apply."""
    return {name: value for name, value in values.items() if value is not None and value not in ((), {})}
