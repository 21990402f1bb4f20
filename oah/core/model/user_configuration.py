"""The settings of a user's own agent program, for an agent that runs as its user."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

SESSION_DIRECTORY = "{oah.settings_directory}"
"""In a key of the settings, this stands for the program's directory in the session's home."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnPermissions:
    """The settings that can approve a call or widen its reach, for `oah exec --permissions own`.

    Attributes:
        actor: The user. The settings apply only to the runs that they submit.
        settings: Entries such as allow rules, hooks and plugins.
        mode: The program's permission mode.
        links: Files that belong to those entries, by path below the program's directory.
        rules: The text of the user's rules files. The program would skip links to them.
    """

    actor: str
    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    mode: str = ""
    links: Mapping[str, str] = field(default_factory=dict)
    rules: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class UserConfiguration:
    """What the program gets during one command. It is never stored. `settings` approve nothing."""

    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    own: OwnPermissions | None = None

    def encode(self) -> str:
        """Serialize as JSON."""
        return json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def decode(cls, text: str) -> UserConfiguration:
        """Deserialize the output of `encode`, ignoring fields from later releases."""
        document = json.loads(text)
        own = document["own"] and OwnPermissions(**{name: document["own"][name] for name in OwnPermissions.__slots__})
        return cls(settings=document["settings"], own=own)
