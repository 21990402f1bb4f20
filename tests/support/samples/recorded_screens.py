"""The recorded screens of real programs."""

from pathlib import Path

SCREENS = Path(__file__).parents[2] / "golden" / "screens"
