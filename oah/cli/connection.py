"""Resolve the settings, API URL and key for a command.

The URL comes from `--url`, `OAH_API_URL` or `oah.toml`, in that order, and defaults to this machine. The key comes from
`OAH_API_KEY`, then `OAH_RUN_KEY`, then the admin key file in the data directory. The key in that file is only sent to a
local API.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click

from oah.errors import InvalidRequest

if TYPE_CHECKING:
    from oah.client import Client
    from oah.settings import Settings

ADMIN_KEY_FILE = "admin.key"
RETRIES = 3
"""About half a second in total, to keep commands responsive. Scripts can retry on exit code 5."""
_LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})


def load_settings(**overrides: Any) -> Settings:
    """Load settings, ignoring overrides that are None. Raises `InvalidRequest` naming each invalid setting."""
    from oah.settings import Settings

    try:
        return Settings(**_drop_unset(overrides))
    except ValueError as error:
        raise InvalidRequest(
            f"bad settings: {_format_validation_errors(error)}",
            code="invalid_settings",
            hint="correct the environment or oah.toml",
        ) from error


def _drop_unset(overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Remove None values and empty sections recursively."""
    nested = {k: _drop_unset(v) if isinstance(v, Mapping) else v for k, v in overrides.items()}
    return {name: value for name, value in nested.items() if value is not None and value != {}}


def _format_validation_errors(error: ValueError) -> str:
    """Format validation errors on one line, omitting the values because they may be secrets."""
    faults = getattr(error, "errors", None)
    if faults is None:
        return str(error)
    return "; ".join(f"{env_name(fault['loc'])}: {fault['msg']}" for fault in faults())


def env_name(path: tuple[Any, ...]) -> str:
    """Return a setting's environment variable, such as `OAH_WORKER__SLOTS` for `("worker", "slots")`."""
    return "OAH_" + "__".join(str(part).upper() for part in path)


def is_local(url: str) -> bool:
    """Return whether the URL has a loopback host."""
    return (urlsplit(url).hostname or "") in _LOOPBACK


def resolve_api_key(settings: Settings, url: str) -> str | None:
    """Return the key to use for the API at `url`, or None if there is none."""
    if settings.api_key is not None:
        return settings.api_key.get_secret_value()
    run_key = os.environ.get("OAH_RUN_KEY")
    if run_key:
        return run_key
    if not is_local(url):
        return None
    return read_admin_key(settings.data_dir)


def read_admin_key(data_dir: Path) -> str | None:
    """Return the local admin key, or None if its file is empty or unreadable."""
    try:
        text = (data_dir / ADMIN_KEY_FILE).read_text(encoding="utf-8").strip()
    except OSError:
        return None
    return text or None


class Connection:
    """Lazily created settings and API client, shared by all subcommands."""

    def __init__(
        self,
        *,
        url: str | None = None,
        open_client: Callable[[str, str | None], Client] | None = None,
    ) -> None:
        self._url = url
        self._open_client = open_client or _open_client

    def override_url(self, url: str | None) -> None:
        """Override the configured API URL, unless `url` is None."""
        if url is not None:
            self._url = url

    @cached_property
    def settings(self) -> Settings:
        """The effective settings. Raises InvalidRequest."""
        return load_settings()

    @cached_property
    def url(self) -> str:
        """The API's base URL."""
        url = self._url or self.settings.api_url
        if urlsplit(url).scheme not in ("http", "https") or not urlsplit(url).hostname:
            raise InvalidRequest(f"not an http URL: {url!r}", hint="OAH_API_URL=http://127.0.0.1:8787")
        return url.rstrip("/")

    @cached_property
    def client(self) -> Client:
        """The API client, which is closed when the command ends."""
        client = self._open_client(self.url, resolve_api_key(self.settings, self.url))
        context = click.get_current_context(silent=True)
        if context is not None:
            context.find_root().call_on_close(client.close)
        return client


def _open_client(url: str, key: str | None) -> Client:
    from oah.client import Client

    return Client(url, key, retries=RETRIES)


pass_connection = click.make_pass_decorator(Connection, ensure=True)


def get_cli_actor() -> str:
    """Return the actor name for audit records in `--direct` mode."""
    return f"cli:{os.environ.get('USER') or os.getuid()}"
