"""`oah config show`: display effective settings and their sources, with secrets masked."""

import contextlib
import os
from collections.abc import Iterator, Mapping
from functools import reduce
from pathlib import Path
from typing import Any

import click

from oah.cli.display.output import emit_json, field, json_option, print_table
from oah.cli.errors import print_warning
from oah.cli.parsing.arguments import read_file
from oah.cli.parsing.env_options import parse_env_file
from oah.cli.server_access.connection import load_client_settings
from oah.core.parsing.masking import MASK, mask_text, mask_url
from oah.errors import InvalidRequest
from oah.files.checkouts import INSIDE
lazy from oah.settings import Settings
lazy from oah.settings.sources import PREFIX, env_name, find_ignored, read_sources, setting_paths


@click.group()
def config() -> None:
    """Inspect the configuration."""


@config.command()
@json_option
def show(*, as_json: bool) -> None:
    """Show effective settings and their sources.

    Secrets are masked.
    """
    settings = load_client_settings(warn=False)
    items, ignored = list(_describe_settings(settings)), find_ignored_settings()
    derived = {
        "database": mask_url(settings.database),
        "broker": mask_url(settings.broker),
        "recovery_strategy": str(settings.recovery_strategy),
        "period_seconds": settings.period.total_seconds(),
        "margin_seconds": settings.margin.total_seconds(),
    }
    if as_json:
        emit_json({"items": items, "next_cursor": None, "derived": derived, "unknown": list(ignored)})
    else:
        print_table(items, (("SETTING", field("name")), ("VALUE", field("value")), ("SOURCE", field("source"))))
        click.echo()
        for name, value in derived.items():
            click.echo(f"effective {name} = {value}")
    for warning in ignored.values():
        print_warning(warning)


def find_ignored_settings() -> dict[str, str]:
    """Return a warning for each setting that has no effect, including those in a `.env` file that was not loaded."""
    ignored = find_ignored(Settings)
    with contextlib.suppress(OSError, InvalidRequest):
        names = parse_env_file(read_file(".env"), source=".env") if Path(".env").is_file() else {}
        if any(name.startswith(PREFIX) and name not in os.environ for name in names):
            ignored[".env"] = ".env contains OAH settings but is not loaded; pass --env-file .env"
    return ignored


def _describe_settings(settings: Settings) -> Iterator[dict[str, object]]:
    sources, values = read_sources(type(settings)), settings.model_dump(exclude_none=True)
    for path in setting_paths(type(settings)):
        section = reduce(lambda table, name: table[name], path[:-1], values)
        fallback = "oah up" if len(path) == 1 and path[0] in settings.model_fields_set else "default"
        if fallback == "oah up" and path == ("data_dir",) and settings.data_dir.name != INSIDE:
            fallback = "default"
        yield {
            "name": ".".join(path),
            "env": env_name(path),
            "value": _mask(path[-1], section.get(path[-1])),
            "source": next((source.name for source in sources if source.defines(path)), fallback),
        }


def _mask(name: str, value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _mask(key, item) for key, item in value.items()}
    if isinstance(value, (tuple, list)):
        return [_mask(name, item) for item in value]
    if hasattr(value, "get_secret_value"):
        return mask_url(value.get_secret_value()) if name.endswith("url") else MASK
    if isinstance(value, str):
        return mask_url(value) if name.endswith("url") else mask_text(value)
    return value
