"""Decide whether a command colours its output."""

import os


def choose_colour() -> bool | None:
    """Return click's `color` value: False if `NO_COLOR` is set, or None to colour only a terminal."""
    return False if os.environ.get("NO_COLOR") else None
