"""Decide whether a command colours its output."""

from __future__ import annotations

import os


def choose_colour() -> bool | None:
    """Return click's `color` value: False if `NO_COLOR` is set, or None to colour only a terminal."""
    return False if os.environ.get("NO_COLOR") else None
