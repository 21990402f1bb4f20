"""The environment of a local agent that runs as its user.

Such an agent has the user's real home. Only the program's own directory, with the conversation, stays in the session.
"""

import json
import shlex
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

type EnvironmentMode = Literal["clean", "automatic", "user"]
"""Whether an agent gets its user's home and variables (`user`) or not (`clean`).

`automatic` means `user`, unless `CI` is set or the session has a host list or a bound key.
"""
USUAL_UMASK = 0o022
"""The umask of an agent that no `oah exec` has started on its user's own server."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvironmentChoice:
    """What the user has chosen for a session.

    Attributes:
        passed: The credentials that its agent may inherit.
        owner: The actor who has chosen `--permissions own`, if anybody has.
        is_owner_stored: Whether the session itself shows that choice. Releases up to 0.6.0 kept it only here.
    """

    mode: EnvironmentMode = "clean"
    passed: tuple[str, ...] = ()
    owner: str = ""
    is_owner_stored: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class UserEnvironment:
    """What an agent gets from its user during one command. It is never stored.

    Attributes:
        is_explicit: Whether the user has asked for it, so that it also applies with a host list or a bound key.
        variables: The inherited variables, including `HOME`.
        credentials: The names of the variables whose values are masked in the agent's output.
        withheld: The names of the credentials that the agent does not get. An address among them is in `variables`.
        links: The user's instructions, skills and subagents, by path below the program's directory.
        mcp_servers: The user's servers, with the fields of `.mcp.json` and any that only the program knows.
        instructions: Text that the user's settings add to the system prompt.
        umask: The permissions that the user's new files lack.
    """

    is_explicit: bool = False
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    credentials: list[str] = field(default_factory=list)
    withheld: list[str] = field(default_factory=list)
    links: Mapping[str, str] = field(default_factory=dict)
    mcp_servers: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, repr=False)
    instructions: str = ""
    umask: int = USUAL_UMASK

    def format_unset_script(self) -> str:
        """Return a shell script that removes the withheld credentials, which a shell's own files may export again."""
        return "".join(
            f"export {name}={shlex.quote(self.variables[name])}\n" if name in self.variables else f"unset {name}\n"
            for name in self.withheld
            if name.isascii() and name.isidentifier()
        )

    def encode(self) -> str:
        """Serialize as JSON."""
        return json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def decode(cls, text: str) -> UserEnvironment:
        """Deserialize the output of `encode`."""
        return cls(**json.loads(text))
