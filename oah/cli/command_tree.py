"""Import each top-level command on first use, so that a command does not pay for loading the others."""

from collections.abc import Iterator, MutableMapping

import click

from oah.cli.commands import top_level
from oah.cli.conventions import apply_conventions


class LazyCommands(MutableMapping[str, click.Command]):
    """The commands of `oah` by name, with the conventions applied."""

    def __init__(self) -> None:
        names = sorted(name for name in vars(top_level) if not name.startswith("_"))
        self._entries: dict[str, click.Command | str] = {name.replace("_", "-"): name for name in names}

    def __getitem__(self, name: str) -> click.Command:
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        command: click.Command = getattr(top_level, entry)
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
