"""Define the delegation tools for each kind of caller. Every model request carries these texts, so they are short."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, get_args

from oah.core.model.sessions.delegation import EVERYONE, LEAD, Delegated
from oah.core.options import Permissions
from oah.errors import InvalidRequest

_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}")
_NUMBERS = ("page", "seconds")
"""The text arguments that models often send as numbers, despite the schema."""


@dataclass(frozen=True, slots=True)
class Tool:
    """The definition of an MCP tool with string arguments. `choices` maps an argument to its allowed values."""

    name: str
    description: str
    required: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()
    choices: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def describe(self) -> dict[str, Any]:
        """Return the tool's entry in MCP's `tools/list`."""
        properties = {
            name: {"type": "string", **({"enum": list(self.choices[name])} if name in self.choices else {})}
            for name in (*self.required, *self.optional)
        }
        schema = {"type": "object", "properties": properties, **({"required": self.required} if self.required else {})}
        return {"name": self.name, "description": self.description, "inputSchema": schema}

    def parse(self, arguments: Mapping[str, Any]) -> dict[str, str]:
        """Return the arguments that are set. Raises InvalidRequest."""
        given = {name: value for name, value in arguments.items() if value not in (None, "")}
        given |= {name: str(given[name]) for name in _NUMBERS if isinstance(given.get(name), int)}
        known = (*self.required, *self.optional)
        for name in dict.fromkeys((*given, *self.required)):
            if name not in known:
                hint = f"its arguments: {', '.join(known) or 'none'}"
                raise InvalidRequest(f"{self.name} has no argument {name[:40]!r}", hint=hint)
            if not isinstance(given.get(name), str):
                raise InvalidRequest(f"{self.name} needs a text in '{name}'")
            if name in self.choices and given[name] not in self.choices[name]:
                choices = ", ".join(self.choices[name])
                raise InvalidRequest(f"'{name}' must be one of: {choices} (got {given[name][:80]!r})")
        return given


@dataclass(frozen=True, slots=True)
class Offer:
    """The instructions and tools that a caller gets."""

    instructions: str
    tools: tuple[Tool, ...]


_SEND = Tool("send", 'Message a child by name, or "all". It wakes a finished child.', ("to", "text"))
_STOP = Tool("stop", "Cancel a child's work. It keeps its files.", ("name",))
_APPLY = Tool(
    "apply",
    "Merge a finished child's change into your files, and name any conflicts. from_base: also what you undid.",
    ("name",),
    ("from_base", "only_new"),
    {"from_base": ("yes", "no"), "only_new": ("yes", "no")},
)
_REREAD = ("name", "page")
_LIST = Tool("list", "List the children with their state, change and cost.")


def offer_to_lead(agents: Sequence[str]) -> Offer:
    """Return the offer for a session that may delegate to these agents."""
    delegate = (
        "Start a child on a copy of your checkout, and return at once. It sees only the task, not your conversation. "
        "name: a-z, 0-9, -, _. A known name continues that child, on your current files plus its unapplied work."
    )
    lead_wait = (
        "Wait for the next result or question of any child. Waiting is free. name: read a result again. "
        "seconds: a time limit."
    )
    return Offer(
        "You can lead other agents. Prefer them to subagents for another program or for parallel edits. "
        "Delegate, wait until each child has finished, then apply its change.",
        (
            Tool("delegate", delegate, ("name", "task"), ("agent",), {"agent": agents}),
            _SEND,
            Tool("wait", lead_wait, (), (*_REREAD, "seconds")),
            _LIST,
            _APPLY,
            _STOP,
        ),
    )


def offer_to_child(delegated: Delegated) -> Offer:
    """Return the offer for a lead's child, which cannot delegate further."""
    directory = delegated["files"] and delegated["files"]["directory"]
    return Offer(
        f'You are the child "{delegated["name"]}" of a lead agent, and work on a copy of its files. '
        + (f"The lead works in the subdirectory {directory}. " if directory else "")
        + "It gets your final reply and your changed files, so do not push. To ask it something, send and then wait.",
        (
            Tool("send", 'Message "lead", another child by name, or "all".', ("to", "text")),
            Tool("wait", "Wait for the next message. Waiting is free."),
            _LIST,
        ),
    )


CONVERSATION = "conversation"
"""The argument with which a model identifies its conversation, if its program does not."""

_KEY_TOOLS = (
    Tool(
        "delegate",
        "Start a child on a clone of a repository (stored name or URL), and return at once. It sees neither this "
        "chat nor unpushed files. name: a-z, 0-9, -, _. A known name continues that child. "
        "Other arguments have defaults. Always pass conversation: a unique title for this chat, the same in all tools.",
        ("name", "task"),
        ("agent", "repository", "ref", "pool", "permissions"),
        {"permissions": get_args(Permissions)},
    ),
    _SEND,
    Tool("wait", "Wait a short while for the result of the named child, or of any. It can be repeated.", (), _REREAD),
    _LIST,
    Tool("apply", "Return the command that applies a finished child's change, and a small patch.", ("name",)),
    _STOP,
)
OFFER_TO_KEY = Offer(
    "You can give tasks to agents on OAH's workers. Delegate, wait until each child has finished, then get its patch.",
    tuple(replace(tool, optional=(*tool.optional, CONVERSATION)) for tool in _KEY_TOOLS),
)


def require_name(name: str) -> None:
    """Raise InvalidRequest unless a new child can have this name."""
    if not _NAME.fullmatch(name) or name in (LEAD, EVERYONE):
        hint = f"use up to 40 of a-z, 0-9, - and _, but not '{LEAD}' or '{EVERYONE}'"
        raise InvalidRequest(f"{name[:50]!r} is not a valid name for a child", hint=hint)
