"""Match a typed name against known names, and suggest the nearest one for a typo."""

import difflib
from collections.abc import Iterable


def normalize_name(text: str) -> str:
    """Fold letter case, word separators and spelling variants, so that `Timed-Out` equals `timed_out`."""
    name = "_".join(text.lower().replace("-", "_").split())
    return {"canceled": "cancelled"}.get(name, name)


def match_name(text: str, known: Iterable[str]) -> str | None:
    """Return the known name that equals `text` after normalization, or None."""
    wanted = normalize_name(text)
    return next((name for name in known if normalize_name(name) == wanted), None)


def nearest_name(text: str, known: Iterable[str]) -> str | None:
    """Return the most similar known name, or None if none is close."""
    names = {normalize_name(name): name for name in known}
    matches = difflib.get_close_matches(normalize_name(text), names, n=1)
    return names[matches[0]] if matches else None


def did_you_mean(text: str, known: Iterable[str]) -> str:
    """Return a suffix for a message, such as `; did you mean 'shell'?`, or an empty string."""
    nearest = nearest_name(text, known)
    return "" if nearest is None else f"; did you mean '{nearest}'?"
