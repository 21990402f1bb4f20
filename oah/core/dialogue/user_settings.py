"""Extract the restrictions from a user's own agent settings, without their permissions."""

import ast
import json
import re
import tomllib
from dataclasses import dataclass, field
from typing import Any, Literal

from oah.core.dialogue.protocol.fields import get_object, get_text
from oah.core.model.providers.provider_rules import MODEL_VARIABLE
from oah.errors import InvalidRequest

_PATH_RULE = re.compile(r"(Read|Edit|Write|MultiEdit|NotebookEdit|Glob|Grep)\((~?/(?!/))(.*)\)", re.DOTALL)
_READ_RULE = re.compile(r"(Read|Glob|Grep|LS)\b")
_LOCAL_EDIT_RULE = re.compile(r"(Edit|Write|MultiEdit|NotebookEdit)\((?![~/]|\.\.)")
_BASE_URL = re.compile(r"""base_url\s*=\s*["']([^"']+)""")
_RULE_FUNCTIONS = ("prefix_rule", "network_rule")
_HINT = "correct the file, because its deny rules would not apply"


@dataclass(frozen=True, slots=True, kw_only=True)
class JsonSettings:
    """One `settings.json`. `env` includes its model, and `other` names the settings that restrict nothing."""

    deny: list[str] = field(default_factory=list)
    ask: list[str] = field(default_factory=list)
    allow: list[str] = field(default_factory=list)
    default_mode: str = ""
    endpoint: str = ""
    env: dict[str, str] = field(default_factory=dict, repr=False)
    other: list[str] = field(default_factory=list)


def parse_json_settings(text: str, *, source: str, home: str, root: str, endpoint: str) -> JsonSettings:
    """Parse a settings file. Raises InvalidRequest.

    The agent runs with another home, so rules for `~/PATH` get `home`, and rules for `/PATH` get `root`.
    `endpoint` is the variable with the provider's address.
    """
    try:
        document = json.loads(text.strip() or "{}")
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"{source} is not valid JSON: {error}", hint=_HINT) from None
    permissions = document.get("permissions") or {} if isinstance(document, dict) else None
    if not isinstance(permissions, dict):
        raise InvalidRequest(f"{source} and its permissions must be JSON objects", hint=_HINT)
    rules = {}
    for kind in ("deny", "ask", "allow"):
        listed = permissions.get(kind) or []
        if not isinstance(listed, list) or not all(isinstance(rule, str) for rule in listed):
            raise InvalidRequest(f"{source}: permissions.{kind} must be a list of strings", hint=_HINT)
        rules[kind] = [*_anchor(rule.strip(), home=home, root=root) for rule in listed]
    other = [f"permissions.{key}" for key in permissions if key not in ("deny", "ask")]
    model = {MODEL_VARIABLE: name} if (name := get_text(document, "model")) else {}
    return JsonSettings(
        deny=rules["deny"],
        ask=rules["ask"],
        allow=rules["allow"],
        default_mode=get_text(permissions, "defaultMode"),
        endpoint=get_text(document, "env", endpoint),
        env=model | {name: str(value) for name, value in get_object(document, "env").items() if value is not None},
        other=other + [key for key in document if key not in ("permissions", "$schema")],
    )


def _anchor(rule: str, *, home: str, root: str) -> list[str]:
    """Return a permission rule, followed by a copy with an absolute path if it needs one.

    In the copy, `~/PATH` starts at `home` and `/PATH` starts at `root`.
    """
    if (match := _PATH_RULE.fullmatch(rule)) is None:
        return [rule]
    tool, start, path = match.groups()
    return [rule, f"{tool}(/{(home if start == '~/' else root).rstrip('/')}/{path})"]


def select_overridden(allow: list[str], level: str | None, checkout: str | None) -> tuple[list[str], bool]:
    """Return the allow rules that grant more than a permission level, and whether to block reads outside `checkout`.

    The caller overrides each returned rule with an identical ask rule. A read rule that covers both the checkout and
    other paths is not returned, because the agent would then ask about every file. Such a rule makes the second result
    true instead.
    """
    if level == "all":
        return [], False
    reach = {rule: _find_reach(rule, checkout) for rule in allow if _READ_RULE.match(rule)}
    overridden = [
        rule
        for rule in allow
        if reach.get(rule, "outside") == "outside" and not (level == "edit" and _LOCAL_EDIT_RULE.match(rule))
    ]
    return overridden, "both" in reach.values()


def _find_reach(rule: str, checkout: str | None) -> Literal["inside", "outside", "both"]:
    """Return where a rule for reading applies, relative to the checkout."""
    pattern = rule.partition("(")[2].removesuffix(")")
    if pattern in ("", "*") or ".." in pattern.split("/"):
        return "both"
    if not pattern.startswith(("/", "~")):
        return "inside"
    if not pattern.startswith("//"):
        return "outside"
    fixed = re.split(r"[*?\[{]", pattern[1:])[0]
    if checkout is not None and fixed.startswith(f"{checkout}/"):
        return "inside"
    return "both" if checkout is None or f"{checkout}/".startswith(fixed) else "outside"


@dataclass(frozen=True, slots=True, kw_only=True)
class PrefixRules:
    """One rules file. `restricting` is its text without the rules that allow, or empty if none is left."""

    restricting: str
    allows: bool


def parse_prefix_rules(text: str, *, source: str) -> PrefixRules:
    """Parse a rules file, whose language is a subset of Python. Nothing in it is executed. Raises InvalidRequest."""
    try:
        tree = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError) as error:
        raise InvalidRequest(f"{source} is not a valid rules file: {error}", hint=_HINT) from None
    remover = _AllowRemover(source)
    remover.visit(tree)
    return PrefixRules(restricting=ast.unparse(tree) + "\n" if remover.kept else "", allows=remover.removed)


class _AllowRemover(ast.NodeTransformer):
    def __init__(self, source: str) -> None:
        self._source = source
        self.kept = self.removed = False

    def visit_Name(self, node: ast.Name) -> ast.AST:
        if node.id in _RULE_FUNCTIONS:  # Under another name, its deny rules would be dropped or its allow rules kept.
            raise InvalidRequest(f"{self._source}, line {node.lineno}: call {node.id} directly", hint=_HINT)
        return node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        if not (isinstance(node.func, ast.Name) and node.func.id in _RULE_FUNCTIONS):
            return self.generic_visit(node)
        position = 1 if node.func.id == "prefix_rule" else 2
        given = [*node.args[position:], *(each.value for each in node.keywords if each.arg in ("decision", None))]
        decision = given[0] if given else ast.Constant("allow")
        if not isinstance(decision, ast.Constant):
            raise InvalidRequest(f"{self._source}, line {node.lineno}: the decision must be a plain string", hint=_HINT)
        if decision.value == "allow":
            self.removed = True
            return ast.Constant(None)
        self.kept = True
        return node


def parse_toml_endpoint(text: str) -> str:
    """Return the address to which a `config.toml` sends the login, if it names one."""
    try:
        config: dict[str, Any] = tomllib.loads(text)
    except tomllib.TOMLDecodeError:  # The program may accept newer TOML, so assume that any address is in use.
        return match[1] if (match := _BASE_URL.search(text)) else ""
    provider = get_object(config, "model_providers", get_text(config, "model_provider"))
    if not provider:
        return get_text(config, "openai_base_url")
    return get_text(provider, "base_url") if provider.get("requires_openai_auth") else ""


def format_login_provider(url: str) -> str:
    """Return a `config.toml` that sends the stored login to an address."""
    provider = f'name = "Gateway", base_url = {json.dumps(url, ensure_ascii=False)}, requires_openai_auth = true'
    return f'model_provider = "own-login"\nmodel_providers.own-login = {{{provider}}}\n'
