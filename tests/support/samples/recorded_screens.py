"""The recorded screens of real programs."""

from __future__ import annotations

from pathlib import Path

SCREENS = Path(__file__).parents[2] / "golden" / "screens"
