"""Decide which variables a repository may give its agent, and record those of a setup for other paths and secrets.

A *template* is a value in which `${NAME}` stands for one of the session's variables, and `$$` for a dollar sign.
"""

import re
import shlex
from collections.abc import Mapping
from fnmatch import fnmatchcase
from string import Template

from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.repositories.environment_file import VARIABLE_NAME, is_reserved_variable
from oah.core.policy.providers.resolution import resolve_provider

_SHELL_STATE = frozenset({"_", "PWD", "OLDPWD", "SHLVL", "PS1", "PS2", "PS4"})
_MIN_REPLACED_CHARACTERS = 6
"""The shortest session value that is replaced inside a longer text. A shorter one may occur there by chance."""


def is_forbidden(name: str, rules: ProviderRules | None, session_env: Mapping[str, str]) -> bool:
    """Return whether a variable could change OAH's settings, the proxy, or the agent's provider or permissions.

    A name is also forbidden if it has the same first word as the program's variables for its key, address or settings.
    For example, a key in `ACME_API_KEY` forbids all of `ACME_*`.
    """
    if is_reserved_variable(name) or not VARIABLE_NAME.fullmatch(name):
        return True
    if rules is None:
        return False
    kind = resolve_provider(rules, session_env).kind
    own = (*rules.keys, rules.endpoint, rules.settings_variable, *rules.caller_variables)
    patterns = (
        *(f"{each.partition('_')[0]}_*" for each in own if each),
        *(*rules.routing_variables, *rules.variables, *rules.env, rules.headers, rules.model),
        *(*kind.keys, *kind.credentials, *kind.destination, *kind.variables),
    )
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def expand(templates: Mapping[str, str], known: Mapping[str, str]) -> dict[str, str]:
    """Fill in the templates in their order, so that each can use the earlier ones. An unknown name is kept as text."""
    values: dict[str, str] = {}
    for name, template in templates.items():
        values[name] = Template(template).safe_substitute({**known, **values})
    return values


def list_unknown_references(templates: Mapping[str, str], known: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return each variable whose template names an unknown one, with that name."""
    names = list(templates)
    return [
        (name, reference)
        for number, name in enumerate(names)
        for reference in Template(templates[name]).get_identifiers()
        if reference not in known and reference not in names[:number]
    ]


def record_exports(before: Mapping[str, str], after: Mapping[str, str], own: Mapping[str, str]) -> dict[str, str]:
    """Return templates for the variables that a setup has set.

    `own` maps the texts that belong to this session, such as its paths and secrets, to the variables that hold them.
    """
    templates = {}
    for name, value in after.items():
        if value != before.get(name) and name not in _SHELL_STATE and VARIABLE_NAME.fullmatch(name):
            inherited = {before[name]: name} if before.get(name) and name.endswith("PATH") else {}
            templates[name] = _to_template(value, {**own, **inherited})
    return templates


def _to_template(value: str, names: Mapping[str, str]) -> str:
    texts = [text for text in names if text and (len(text) >= _MIN_REPLACED_CHARACTERS or text == value)]
    pattern = "|".join(map(re.escape, (*sorted(texts, key=len, reverse=True), "$")))
    return re.sub(pattern, lambda found: f"${{{names[found[0]]}}}" if found[0] in texts else "$$", value)


def format_exports(variables: Mapping[str, str]) -> str:
    """Return a shell script that sets the variables."""
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
