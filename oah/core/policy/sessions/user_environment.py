"""Decide which of the user's variables a local agent inherits."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from oah.core.parsing.masking import mask_text

_CREDENTIAL_NAME = re.compile(
    r"(TOKEN|KEYS?|SECRETS?|PASS(WORD|WD|PHRASE)|CREDENTIALS?)\d*(_|$)"
    r"|(^|_)(PASS|PWD|PW|PAT|JWT|AUTH|AUTHORIZATION|COOKIE|HEADERS|WEBHOOK)(_|$)"
    r"|(?<!ASK)(?<!BY)(?<!COM)PASS$|^(BW|OP)_SESSION",
    re.IGNORECASE,
)
_LOCATION_NAME = re.compile(r"_(FILE|PATH|DIR|SOCK|HELPER)$|^GIT_CONFIG_KEY_\d+$", re.IGNORECASE)
_CREDENTIAL_VALUE = re.compile(
    r"PRIVATE KEY-----|authorization:|^(gh[pousr]_|github_pat_|glpat-|xox.-|sk-)"
    r'|(password|pwd|secret|token|(account|access|api)[_-]?key)(=|"\s*:\s*")',
    re.IGNORECASE,
)
_GIT_SETTING = re.compile(r"GIT_CONFIG_(COUNT|KEY_\d+|VALUE_\d+)")
_SHELL_STATE = re.compile(
    r"_|PWD|OLDPWD|SHLVL|COLUMNS|LINES|COLORTERM|WINDOWID|STY|(GPG|SSH)_TTY"
    r"|(TERM|TMUX|ZELLIJ|KITTY|WEZTERM|ALACRITTY|KONSOLE|GNOME_TERMINAL|VTE|WT|ATUIN|STARSHIP)(_.*)?"
)
"""These describe one terminal or prompt. The agent has its own terminal, and each change would restart it."""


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
