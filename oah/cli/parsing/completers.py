"""Identifier types whose shell completion offers agent names and recent IDs."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from importlib import resources

import click
from click.shell_completion import CompletionItem

from oah.cli.parsing.arguments import IDENTIFIER, Parsed, parse_identifier
from oah.cli.server_access.connection import load_client_settings, resolve_api_key
from oah.errors import OahError
lazy from oah.client import Client

_RECENT = 50


class _Completed(Parsed[str]):
    def __init__(self, fetch: Callable[[Client], Iterable[str]], offline: Callable[[], Iterable[str]] = tuple) -> None:
        super().__init__(IDENTIFIER.name, parse_identifier)
        self._fetch, self._offline = fetch, offline

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        names = list(self._offline())
        with suppress(OahError):
            settings = load_client_settings(warn=False)
            if key := resolve_api_key(settings, settings.api_url):
                with Client(settings.api_url, key, retries=0, timeout=2) as client:
                    names = list(self._fetch(client))
        return [CompletionItem(name) for name in names if name.startswith(incomplete)]


def _list_built_in_agents() -> list[str]:
    files = resources.files("oah.core.dialogue.profiles").iterdir()
    return sorted(file.name.removesuffix(".toml") for file in files if file.name.endswith(".toml"))


AGENT = _Completed(lambda client: (each["name"] for each in client.agents()), _list_built_in_agents)
SESSION = _Completed(lambda client: (each["id"] for each in client.sessions(limit=_RECENT)))
RUN = _Completed(lambda client: (each["id"] for each in client.runs(limit=_RECENT)))
