"""Keep a prompt from going to another provider than the one that its user has selected."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

_OFF = ("", "0", "false", "no", "off")


def find_lost_selection(selectors: Iterable[str], wanted: Mapping[str, str], received: Collection[str]) -> str | None:
    """Return a variable with which the user selects a provider, but which the agent would not get.

    Args:
        selectors: The variables that switch the program to another provider.
        wanted: The variables that the program would have without OAH.
        received: The names of the variables that the session sets, to any value, or that its agent loads.
    """
    selected = (name for name in selectors if wanted.get(name, "").strip().lower() not in _OFF)
    return next((name for name in selected if name not in received), None)
