"""The layout of a user's own agent settings."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsLayout:
    """Where and how a program stores its user's settings. See `UserSettingsTable`."""

    format: str
    directory: str
    variable: str
    key: str
    endpoint: str
    env: Sequence[str] = ()
    login: str = ""
    login_variable: str = ""
    links: Sequence[str] = ()
    headers: str = ""
