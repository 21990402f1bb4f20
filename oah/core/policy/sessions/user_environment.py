"""Decide which of the user's variables a local agent inherits."""

import re
from collections.abc import Collection, Mapping

from oah.core.parsing.masking import mask_text, mask_url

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
_ADDRESS_NAME = re.compile(r"_(URL|URI|ENDPOINT|ADDR|ADDRESS|HOST)$", re.IGNORECASE)
_URL_START = re.compile(r"\s*(jdbc:)?[a-z][\w+.-]*://", re.IGNORECASE)
_ORIGIN = re.compile(r"[a-z][\w+.-]*://[\w.-]+(:\d+)?(?=[/?#][^@]*$|$)", re.IGNORECASE)
_URL_SEPARATOR = re.compile(r"([\s,|]+)(?=[a-z][\w+.-]*://)", re.IGNORECASE)
_USER = re.compile(r"://[^/@]*\*\*\*@")
_MASKED_PARAMETER = re.compile(r"[?&;][\w.-]+=\*\*\*")
_SERVER_KEYWORD = re.compile(r"(^|[;\s])(host|server|data source)\s*=", re.IGNORECASE)
_SEMICOLON_FIELD = re.compile(r";\s*[\w ]+=")
_SECRET = r"\w*(password|pwd|secret|token|key)\s*=\s*"
_SECRET_FIELD = re.compile(rf"""{_SECRET}("(""|[^"])*"|'(''|[^'])*'|\{{(\}}\}}|[^}}])*\}}|[^;]*);?""", re.IGNORECASE)
_SECRET_KEYWORD = re.compile(rf"{_SECRET}('(\\.|[^'])*'|(\\.|\S)*)\s*", re.IGNORECASE)
_GIT_REWRITE = re.compile(r"url\.(.+)\.(\w*insteadof)", re.IGNORECASE)
_GIT_SETTING = re.compile(r"GIT_CONFIG_(KEY|VALUE)_\d+")
_SHELL_STATE = re.compile(
    r"_|PWD|OLDPWD|SHLVL|COLUMNS|LINES|COLORTERM|WINDOWID|STY|(GPG|SSH)_TTY"
    r"|(TERM|TMUX|ZELLIJ|KITTY|WEZTERM|ALACRITTY|KONSOLE|GNOME_TERMINAL|VTE|WT|ATUIN|STARSHIP)(_.*)?"
)
"""Matches the environment variables that describe the user's terminal or shell prompt, which are not inherited.

The agent has its own terminal, and each change would restart the agent.
"""


def is_credential(name: str, value: str) -> bool:
    """Return whether a variable seems to hold a token, a key or a password."""
    if _CREDENTIAL_VALUE.search(value) or mask_text(value) != value:
        return True
    return bool(value and _CREDENTIAL_NAME.search(name) and not _LOCATION_NAME.search(name))


def select_variables(
    shell: Mapping[str, str], *, excluded: Collection[str], passed: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Return the variables that the agent inherits, and the names of those whose credentials are withheld.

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
    variables = {name: value for name, value in candidates.items() if name not in withheld}
    variables |= {name: address for name in withheld if (address := remove_credentials(name, candidates[name]))}
    for name in filter(_GIT_SETTING.fullmatch, set(withheld) - variables.keys()):
        # Git refuses to run if one of the numbered settings is missing, and the others may rewrite addresses.
        number = name.rpartition("_")[2]
        variables |= {f"GIT_CONFIG_KEY_{number}": "oah.withheld", f"GIT_CONFIG_VALUE_{number}": "true"}
    return variables, withheld


def remove_credentials(name: str, value: str) -> str | None:
    """Return a variable's addresses without their credentials, or None if it has no address.

    A command that finds the variable unset would use its default server. With the address, it fails at the right one.
    A variable whose name suggests a secret, such as `KEY_VAULT_URL`, keeps only its origin.
    """
    if _CREDENTIAL_NAME.search(name) and not _LOCATION_NAME.search(name):  # The secret may be anywhere in the path.
        origin = _ORIGIN.match(value) if _ADDRESS_NAME.search(name) else None
        return origin[0] if origin else None
    if found := _GIT_REWRITE.fullmatch(value):
        stripped = f"url.{_strip_url(found[1])}.{found[2]}"
    elif _URL_START.match(value):
        stripped = "".join(map(_strip_url, _URL_SEPARATOR.split(value)))
    elif _SERVER_KEYWORD.search(value):
        stripped = (_SECRET_FIELD if _SEMICOLON_FIELD.search(value) else _SECRET_KEYWORD).sub("", value)
    else:
        return None
    return None if stripped == value or is_credential("", stripped) else stripped


def _strip_url(url: str) -> str:
    """Remove the password and the secret parameters. A user name goes too, because it may be a token."""
    masked = mask_url(url)
    if masked == url:
        return url
    masked = _MASKED_PARAMETER.sub("", _USER.sub("://", masked))
    return masked if "?" in masked or "?" not in url else masked.replace("&", "?", 1)


def parse_names(text: str) -> tuple[list[str], list[int]]:
    """Return the variables that a text lists, and the numbers of its invalid lines, which may hold a value."""
    names, invalid = [], []
    for number, line in enumerate(text.splitlines(), 1):
        words = line.partition("#")[0].replace(",", " ").split()
        if all(word.isidentifier() for word in words):
            names += words
        else:
            invalid.append(number)
    return names, invalid
