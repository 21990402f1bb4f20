"""Recognize the text that a program would take for one of its own commands."""

import re

_SLASH_COMMAND = re.compile(r"\s*/[\w:-]+(?:\s|\Z)")


def is_slash_command(text: str) -> bool:
    """Return whether a text begins like `/compact`. A path such as `/src/a.py` does not count."""
    return _SLASH_COMMAND.match(text) is not None


def escape_command(text: str) -> str:
    """Put a backslash before a leading slash command, so that it is plain text. Programs ignore leading spaces."""
    return f"\\{text.lstrip()}" if is_slash_command(text) else text
