"""Combine a file's table for a workspace, a schedule or a webhook with its stored fields.

A *part* is a field that is merged by key, such as a schedule's `session` or that session's `env`. Any other value
replaces the stored one as a whole. The value `false` removes a field, unless that field is a boolean.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from oah.core.model.runs.run import RunClass
from oah.core.policy.repositories.manifest import Entry
from oah.core.policy.webhooks.delivery import DEFAULT_EVENTS
from oah.core.specs.schedule import WebhookTrigger


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """The rules for one kind of table.

    Attributes:
        parts: The layouts of its parts.
        defaults: The values that mean the same as a missing field. A field with a boolean default is a boolean.
        unpruned: The fields that `--prune` keeps although the file lacks them.
        exclusive: Fields of which the file's choice removes the stored others.
    """

    parts: Mapping[str, Layout] = field(default_factory=dict)
    defaults: Mapping[str, Any] = field(default_factory=dict)
    unpruned: tuple[str, ...] = ()
    exclusive: tuple[str, ...] = ()

    def overlay(self, stored: Mapping[str, Any], wanted: Mapping[str, Any]) -> Entry:
        """Return the stored fields with those of the file. A wanted None removes a field."""
        replaced = self.exclusive if any(wanted.get(name) is not None for name in self.exclusive) else ()
        merged = {name: value for name, value in stored.items() if name not in replaced or name in wanted}
        for name, value in wanted.items():
            is_part = name in self.parts and value is not None
            merged[name] = self.parts[name].overlay(merged.get(name) or {}, value) if is_part else value
        return self.normalize(merged)

    def prune(self, stored: Mapping[str, Any], wanted: Mapping[str, Any]) -> Entry:
        """Return only the file's fields, and the stored ones that are never pruned."""
        return self.overlay({name: stored[name] for name in self.unpruned if name in stored}, wanted)

    def normalize(self, fields: Mapping[str, Any]) -> Entry:
        """Leave out the values that have no effect, so that equal definitions have equal entries."""
        entry = {}
        for name, value in fields.items():
            normal = (self.parts[name].normalize(value or {}) or None) if name in self.parts else value
            if normal not in (None, self.defaults.get(name)):
                entry[name] = normal
        return entry

    def list_updates(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> Entry:
        """Return the fields that differ between two entries. A removed field gets its default, or None."""
        changed = (name for name in {**before, **after} if before.get(name) != after.get(name))
        return {name: after.get(name, self.defaults.get(name)) for name in changed}

    def split_removals(self, table: Mapping[str, Any]) -> tuple[Entry, Entry]:
        """Return a file's table without the fields that it removes, and those fields with the value None."""
        kept: Entry = {}
        removed: Entry = {}
        for name, value in table.items():
            if value is False and not isinstance(self.defaults.get(name), bool):
                removed[name] = None
            elif name in self.parts and isinstance(value, Mapping):
                kept[name], removed[name] = self.parts[name].split_removals(value)
            else:
                kept[name] = value
        return kept, removed

    def join_removals(self, fields: Mapping[str, Any], removed: Mapping[str, Any]) -> Entry:
        """Undo `split_removals`, for fields that have been validated since."""
        joined = dict(fields)
        for name, value in removed.items():
            joined[name] = None if value is None else self.parts[name].join_removals(fields[name], value)
        return joined


_SESSION = Layout(
    parts=dict.fromkeys(("env", "labels", "mcp_servers"), Layout()),
    defaults={"update": True},
    exclusive=("cwd", "worktree", "repository"),
)
_BUDGET = Layout(defaults={"period": "month", "stop_active_runs": False})
BUDGETS = ("budget", "person_budget")
WORKSPACE = Layout(
    parts={"defaults": _SESSION, **dict.fromkeys(BUDGETS, _BUDGET)}, defaults={"weight": 1, "answers": []}
)
SCHEDULE = Layout(
    parts={
        "session": _SESSION,
        "run": Layout(defaults={"class": RunClass.BACKGROUND.value, "command": False}),
        "webhook": Layout(defaults={"max_per_hour": WebhookTrigger.model_fields["max_per_hour"].default}),
    },
    defaults={"timezone": "UTC", "overlap": "skip", "paused": False},
    unpruned=("paused",),
    exclusive=("session_id", "session"),
)
WEBHOOK = Layout(
    defaults={"events": list(map(str, DEFAULT_EVENTS)), "include_reply": False, "active": True},
    unpruned=("active", "timeout_seconds"),
)
