"""Import each top-level command on first use, so that a command does not pay for loading the others."""

from collections.abc import Iterator, MutableMapping
from importlib import import_module

import click

from oah.cli.conventions import apply_conventions

_LOCATIONS = {
    "agent": "commands.work.agents:agent",
    "api": "commands.serve:api_run",
    "apply": "commands.admin.apply:apply",
    "audit": "commands.admin.audit:audit",
    "blobs": "commands.admin.blobs:blobs",
    "bus": "commands.messaging.bus:bus",
    "cap": "commands.fleet.pauses:cap",
    "change": "commands.work.named_changes:change",
    "completion": "commands.completion:completion",
    "config": "configuration:config",
    "console": "commands.start.console:console",
    "controller": "commands.admin.controllers:controller",
    "data": "data.command:data",
    "db": "commands.admin.database:db",
    "dead-letter": "commands.failures.dead_letters:dead_letter",
    "doctor": "doctor.command:doctor",
    "down": "commands.start.down:down",
    "exec": "commands.start.execute:execute",
    "gateway": "commands.messaging.gateways:gateway",
    "job": "commands.failures.jobs:job",
    "key": "commands.admin.keys:key",
    "login": "commands.start.login:login",
    "logout": "commands.start.login:logout",
    "mailbox": "commands.messaging.mailboxes:mailbox",
    "message": "commands.messaging.messages:message",
    "pause": "commands.fleet.pauses:pause",
    "pauses": "commands.fleet.pauses:pauses",
    "pool": "commands.fleet.pools:pool",
    "quarantine": "commands.failures.dead_letters:quarantine",
    "queue": "commands.fleet.queue:queue",
    "recovery": "commands.failures.recovery:recovery",
    "repo": "commands.admin.repositories:repo",
    "requeue": "commands.failures.requeue:requeue",
    "resume": "commands.fleet.pauses:resume",
    "rollout": "commands.fleet.rollouts:rollout",
    "run": "commands.work.runs:run",
    "schedule": "commands.work.schedules:schedule",
    "secret": "commands.admin.secrets:secret",
    "session": "commands.work.sessions:session",
    "slack": "commands.messaging.slack:slack",
    "top": "commands.start.top:top",
    "up": "commands.start.up:up",
    "usage": "commands.work.usage:usage",
    "webhook": "commands.messaging.webhooks:webhook",
    "worker": "commands.fleet.workers:worker",
    "workspace": "commands.admin.workspaces:workspace",
}
"""The module below `oah.cli`, and the name in it, of each command."""


class LazyCommands(MutableMapping[str, click.Command]):
    """The commands of `oah` by name, with the conventions applied."""

    def __init__(self) -> None:
        self._entries: dict[str, click.Command | str] = {**_LOCATIONS}

    def __getitem__(self, name: str) -> click.Command:
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        module, _, attribute = entry.partition(":")
        command: click.Command = getattr(import_module(f"oah.cli.{module}"), attribute)
        self[name] = command
        return command

    def __setitem__(self, name: str, command: click.Command) -> None:
        apply_conventions(command)
        self._entries[name] = command

    def __delitem__(self, name: str) -> None:
        del self._entries[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)
