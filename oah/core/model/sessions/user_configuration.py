"""The settings of a user's own agent program, for an agent that runs as its user."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

SESSION_DIRECTORY = "{oah.settings_directory}"
"""In a key of the settings, this stands for the program's directory in the session's home."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnPermissions:
    """The user's settings for `oah exec --permissions own`, including those that can approve a call.

    Attributes:
        actor: The user. The settings apply only to the runs that they submit.
        settings: The user's file, without the entries that OAH must own. The program gets it as its user-level file.
        projects: The user's decisions about trusting the project, in the program's own format.
        mode: The permission mode that the file names, for a profile that has to select one.
        links: Files that belong to those entries, by path below the program's directory.
        rules: The text of the user's rules files. The program would skip links to them.
    """

    actor: str
    settings: Mapping[str, Any] = field(default_factory=dict, repr=False)
    projects: Mapping[str, Any] = field(default_factory=dict)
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
        given = document["own"]
        own = given and OwnPermissions(**{name: given[name] for name in OwnPermissions.__slots__ if name in given})
        return cls(settings=document["settings"], own=own)
