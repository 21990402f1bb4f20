"""The profiles with which one agent program can be driven."""

from __future__ import annotations

from typing import NamedTuple


class Drivers(NamedTuple):
    """Names of profiles, best first. The `successor` and the `fallback` of the `recommended` one may be empty."""

    successor: str
    recommended: str
    fallback: str
