"""The profiles with which one agent program can be driven."""

from typing import NamedTuple


class Drivers(NamedTuple):
    """The names of the profiles that can drive one agent program, in order of preference.

    `successor` supersedes the `recommended` profile. `fallback` is used if neither is available. The successor and the
    fallback may be empty.
    """

    successor: str
    recommended: str
    fallback: str
