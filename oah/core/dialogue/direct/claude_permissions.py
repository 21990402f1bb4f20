"""List the lasting permissions that an answer to Claude Code can grant.

Scripts answer by number or label. Each request therefore gets the same choices as over the program's ACP adapter.
"""

import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text

_READING_TOOLS = {"Read": "file_path", "Glob": "path", "Grep": "path"}
_WRITING_TOOLS = {"Edit": "file_path", "Write": "file_path", "NotebookEdit": "notebook_path"}
_MAX_LIST_CHARACTERS = 50
_HOST = re.compile(r"https?://([a-z0-9.-]+)(:\d+)?([/?#]|$)")


@dataclass(frozen=True, slots=True)
class Site:
    """The working directory and the home of the agent program.

    `offers_bypass` says whether to offer a choice that bypasses all permissions. The ACP adapter offers it, except to
    root outside a sandbox.
    """

    cwd: str
    home: str
    offers_bypass: bool


@dataclass(frozen=True, slots=True)
class LastingPermission:
    """A choice's label, and the program's permission updates for it."""

    label: str
    updates: Sequence[object]


@dataclass(slots=True)
class _Suggestion:
    """What the program's suggested updates allow. `is_known` is false if one of them does anything else."""

    rules: list[tuple[str, str]]
    directories: list[str]
    accepts_edits: bool = False
    is_lasting: bool = False
    is_known: bool = True


def select_mode(mode: str) -> Json:
    """Return the update that changes the process's permission mode."""
    return {"type": "setMode", "mode": mode, "destination": "session"}


def list_plan_permissions(site: Site, *, has_plan: bool) -> list[LastingPermission]:
    """Return the choices that approve a plan and also grant lasting permissions.

    Scripts may answer by number. No choice therefore allows more than the ACP adapter's choice with the same number.
    """
    edits = select_mode("acceptEdits")
    offered = [LastingPermission("Yes, auto-accept edits", [edits])] if has_plan else []
    # Some models have no auto mode.
    offered.append(LastingPermission("Yes, and use auto mode", [edits, select_mode("auto")]))
    if site.offers_bypass:
        offered.append(
            LastingPermission("Yes, auto-accept edits and commands", [edits, _allow("Bash", destination="session")])
        )
    return offered


def list_lasting_permissions(request: Json, site: Site) -> list[LastingPermission]:
    """Return the lasting permissions to offer for a `can_use_tool` request."""
    tool = get_text(request, "tool_name")
    if request.get("suppress_always_allow_rule") or request.get("matched_ask_rule") or tool == "EnterPlanMode":
        return []
    if tool in ("Bash", "SandboxNetworkAccess", *_READING_TOOLS, *_WRITING_TOOLS) or tool.startswith("mcp__"):
        updates = get_list(request, "permission_suggestions")
        label = _describe_suggestion(request, _read_suggestion(updates), site)
        return [LastingPermission(label, updates)] if label else []
    return [
        LastingPermission(f"Yes, and don't ask again for {subject}", [_allow(tool, pattern)])
        for subject, pattern in _list_own_rules(request)
    ]


def _allow(tool: str, pattern: str = "", *, destination: str = "localSettings") -> Json:
    rule = {"toolName": tool, **({"ruleContent": pattern} if pattern else {})}
    return {"type": "addRules", "rules": [rule], "behavior": "allow", "destination": destination}


def _list_own_rules(request: Json) -> list[tuple[str, str]]:
    """Return the subject and pattern of each rule, for a tool whose suggestions are not used."""
    match get_text(request, "tool_name"):
        case "WebFetch":
            found = _HOST.match(get_text(request, "input", "url").lower())
            return [(found[1], f"domain:{found[1]}")] if found else []
        case "Skill":
            skill = get_text(request, "input", "skill").strip()
            name, _, arguments = skill.partition(" ")
            return ([(skill, skill)] if skill else []) + ([(f"{name}:* commands", f"{name}:*")] if arguments else [])
        case _:
            return [(f"{_name_tool(request)} commands", "")]


def _name_tool(request: Json) -> str:
    return get_text(request, "display_name") or get_text(request, "tool_name")


def _read_suggestion(updates: Sequence[object]) -> _Suggestion:
    suggestion = _Suggestion([], [], is_known=bool(updates))
    for update in updates:
        suggestion.is_lasting |= get_text(update, "destination") != "session"
        match update:
            case {"type": "addRules", "behavior": "allow", "rules": list(rules)}:
                suggestion.rules += [(get_text(each, "toolName"), get_text(each, "ruleContent")) for each in rules]
            case {"type": "addDirectories", "destination": "session", "directories": list(directories)}:
                suggestion.directories += map(str, directories)
            case {"type": "setMode", "mode": "acceptEdits"}:
                suggestion.accepts_edits = True
            case _:
                suggestion.is_known = False
    return suggestion


def _describe_suggestion(request: Json, suggestion: _Suggestion, site: Site) -> str:
    """Return the label of the suggested updates, or an empty text if no label says all that they allow."""
    tool, given = get_text(request, "tool_name"), get_object(request, "input")
    if not suggestion.is_known:
        return ""
    if tool in _READING_TOOLS or tool in _WRITING_TOOLS:
        path = posixpath.join(site.cwd, get_text(given, (_READING_TOOLS | _WRITING_TOOLS)[tool]))
        describe = _describe_reading if tool in _READING_TOOLS else _describe_writing
        return "" if suggestion.is_lasting else describe(suggestion, posixpath.normpath(path), site)
    if suggestion.accepts_edits:
        return ""
    if tool == "Bash":
        return _describe_commands(suggestion)
    host = get_text(given, "host") if tool == "SandboxNetworkAccess" else ""
    is_exact = set(suggestion.rules) == {(tool, host)} and not suggestion.directories
    return f"Yes, and don't ask again for {host or _name_tool(request) + ' commands'}" if is_exact else ""


def _is_inside(path: str, root: str) -> bool:
    return f"{path}/".startswith(posixpath.normpath(root).rstrip("/") + "/")


def _name_parent(path: str) -> str:
    return posixpath.basename(posixpath.dirname(path)) or "this directory"


def _covers(suggestion: _Suggestion, path: str, site: Site) -> bool:
    patterns = [pattern.removesuffix("/**") for _, pattern in suggestion.rules]
    # In a rule, an absolute path starts with two slashes.
    roots = (posixpath.join(site.cwd, each).replace("//", "/") for each in (*patterns, *suggestion.directories))
    return "" in patterns or any(_is_inside(path, root) for root in roots)


def _describe_reading(suggestion: _Suggestion, path: str, site: Site) -> str:
    only_reads = all(tool == "Read" for tool, _ in suggestion.rules)
    if suggestion.accepts_edits or suggestion.directories or not only_reads or not _covers(suggestion, path, site):
        return ""
    if _is_inside(path, site.cwd):
        return "Yes, during this session"
    return f"Yes, allow reading from {_name_parent(path)}/ during this session"


def _describe_writing(suggestion: _Suggestion, path: str, site: Site) -> str:
    is_setting = any(_is_inside(path, f"{root}/.claude") for root in (site.cwd, site.home))
    is_covered = _covers(suggestion, path, site) or (suggestion.accepts_edits and not is_setting)
    if not is_covered or any(tool != "Edit" for tool, _ in suggestion.rules):
        return ""
    if is_setting and suggestion.rules:
        return "Yes, and allow Claude to edit its own settings for this session"
    if _is_inside(path, site.cwd):
        return "Yes, allow all edits during this session"
    return f"Yes, allow all edits in {_name_parent(path)}/ during this session"


def _describe_commands(suggestion: _Suggestion) -> str:
    if not all(tool in ("Bash", "Read") and pattern for tool, pattern in suggestion.rules):
        return ""
    commands = [pattern.removesuffix(":*") for tool, pattern in suggestion.rules if tool == "Bash"]
    read = [pattern.removesuffix("/**") for tool, pattern in suggestion.rules if tool == "Read"]
    paths = [f"{posixpath.basename(posixpath.normpath(each))}/" for each in (*suggestion.directories, *read)]
    if not paths:
        return f"Yes, and don't ask again for {_join(commands)} commands" if commands else ""
    if not commands:
        verb = "and always allow access to" if suggestion.directories else "allow reading from"
        return f"Yes, {verb} {_join(paths)} from this project"
    access = f"access to {paths[0]}" if len(paths) == len(commands) == 1 else f"{_join(paths)} access"
    return f"Yes, and allow {access} and {_join(commands)} commands"


def _join(names: Sequence[str]) -> str:
    *others, last = unique = list(dict.fromkeys(names))
    if len(", ".join(unique)) > _MAX_LIST_CHARACTERS:
        return "similar"
    return f"{', '.join(others)}{',' if others[1:] else ''} and {last}" if others else last
