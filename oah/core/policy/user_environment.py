"""Decide whether a local agent runs as its user, and which of the user's variables it inherits.

Such an agent has the user's real home. Only the program's own directory, with the conversation, stays in the session.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

from oah.core.parsing.masking import mask_text

USER_SECRET = "USER_ENVIRONMENT"
"""The caller's secret with the encoded `UserEnvironment`."""

EnvironmentMode = Literal["clean", "automatic", "user"]
"""`automatic` means `user`, unless `CI` is set or the session has a host list or a bound key."""

_CREDENTIAL_NAME = re.compile(
    r"(TOKEN|KEYS?|SECRETS?|PASS(WORD|WD|PHRASE)|CREDENTIALS?)\d*(_|$)"
    r"|(^|_)(PASS|PWD|PW|PAT|JWT|AUTH|AUTHORIZATION|COOKIE|HEADERS|WEBHOOK)(_|$)"
    r"|^(BW|OP)_SESSION",
    re.IGNORECASE,
)
_LOCATION_NAME = re.compile(r"_(FILE|PATH|DIR|SOCK|HELPER)$|^GIT_CONFIG_KEY_\d+$", re.IGNORECASE)
_CREDENTIAL_VALUE = re.compile(
    r"PRIVATE KEY-----|authorization:|(password|pwd|accountkey|accesskey)=|^(gh[pousr]_|github_pat_|glpat-|xox.-|sk-)",
    re.IGNORECASE,
)
_GIT_SETTING = re.compile(r"GIT_CONFIG_(COUNT|KEY_\d+|VALUE_\d+)")
_SHELL_STATE = re.compile(
    r"_|PWD|OLDPWD|SHLVL|COLUMNS|LINES|COLORTERM|WINDOWID|STY|(GPG|SSH)_TTY"
    r"|(TERM|TMUX|ZELLIJ|KITTY|WEZTERM|ALACRITTY|KONSOLE|GNOME_TERMINAL|VTE|WT|ATUIN|STARSHIP)(_.*)?"
)
"""These describe one terminal or prompt. The agent has its own terminal, and each change would restart it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvironmentChoice:
    """What the user has chosen for a session. `passed` names the credentials that its agent may inherit."""

    mode: EnvironmentMode = "clean"
    passed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class UserEnvironment:
    """What an agent gets from its user during one command. It is never stored.

    Attributes:
        is_explicit: Whether the user has asked for it, so that it also applies with a host list or a bound key.
        variables: The inherited variables, including `HOME`.
        credentials: The names of the variables whose values are masked in the agent's output.
        links: The user's instructions, skills and subagents, by path below the program's directory.
        mcp_servers: The user's servers, with the fields of `.mcp.json` and any that only the program knows.
        instructions: Text that the user's settings add to the system prompt.
    """

    is_explicit: bool = False
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    credentials: list[str] = field(default_factory=list)
    links: Mapping[str, str] = field(default_factory=dict)
    mcp_servers: Mapping[str, Mapping[str, Any]] = field(default_factory=dict, repr=False)
    instructions: str = ""

    def encode(self) -> str:
        """Serialize as JSON."""
        return json.dumps(asdict(self), sort_keys=True)

    @classmethod
    def decode(cls, text: str) -> UserEnvironment:
        """Deserialize the output of `encode`."""
        return cls(**json.loads(text))


def is_credential(name: str, value: str) -> bool:
    """Return whether a variable seems to hold a token, a key or a password."""
    if _CREDENTIAL_VALUE.search(value) or mask_text(value) != value:
        return True
    return bool(value and _CREDENTIAL_NAME.search(name) and not _LOCATION_NAME.search(name))


def select_variables(
    shell: Mapping[str, str], *, excluded: Collection[str], passed: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Return the variables that the agent inherits, and the names of the withheld credentials.

    Args:
        shell: The user's variables.
        excluded: The variables that follow other rules, such as the provider's.
        passed: The variables that the user has asked to pass.
    """
    candidates = {
        name: value
        for name, value in shell.items()
        if name not in excluded and (name in passed or not (name.startswith("OAH_") or _SHELL_STATE.fullmatch(name)))
    }
    withheld = sorted(name for name, value in candidates.items() if name not in passed and is_credential(name, value))
    dropped = set(withheld)
    if any(map(_GIT_SETTING.fullmatch, withheld)):  # Git refuses to run if one of the numbered settings is missing.
        dropped.update(filter(_GIT_SETTING.fullmatch, candidates))
    return {name: value for name, value in candidates.items() if name not in dropped}, withheld
