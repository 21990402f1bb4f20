"""`oah slack`: set up and run the Slack bridge."""

import importlib.util
import re
from collections.abc import Sequence
from typing import Any

import click

from oah.cli.display.output import emit_json
from oah.cli.server_access.connection import Connection, load_client_settings, pass_plain_connection
from oah.errors import InvalidRequest
lazy from oah.runtime.logging import configure
lazy from oah.runtime.signals import ShutdownSignals
lazy from oah.settings import Settings
lazy from oah.slack.bridge import Bridge, BridgeConfig
lazy from oah.slack.manifest import build_manifest
lazy from oah.slack.rules.access import AccessRules

_CHANNEL = re.compile(r"([CG][A-Z0-9]+)(?:=(.+))?")
_USER = re.compile(r"[UW][A-Z0-9]+|[^\s@]+@[^\s@]+")


@click.group()
def slack() -> None:
    """Take work from Slack threads, and answer there."""


@slack.command()
@click.option("--name", default="oah", show_default=True, help="Name of the app, by which people mention it.")
def manifest(name: str) -> None:
    """Print the manifest from which you create the Slack app."""
    emit_json(build_manifest(name))


@slack.command("run")
@click.option(
    "--channel",
    "channels",
    multiple=True,
    required=True,
    metavar="ID[=REPOSITORY]",
    help="Channel to serve, with the stored repository for its pull requests. Repeatable.",
)
@click.option("--user", "users", multiple=True, metavar="ID|EMAIL", help="Obey only these people. Repeatable.")
@click.option("--anyone", is_flag=True, help="Obey every full member in a public channel.")
@click.option("--max-cost", type=click.FloatRange(0, min_open=True), metavar="USD", help="Cost limit for each run.")
@click.option("--check", is_flag=True, help="Post each kind of message in each channel, read it back, and exit.")
@pass_plain_connection
def run(connection: Connection, /, *, check: bool, **options: Any) -> None:
    """Run the bridge between Slack and the API.

    It needs OAH_SLACK__BOT_TOKEN, OAH_SLACK__APP_TOKEN and an API key. Run only one process for each Slack app.
    """
    if importlib.util.find_spec("slack_sdk") is None:
        raise InvalidRequest("the Slack bridge needs the slack extra", hint='install OAH from its clone as ".[slack]"')
    settings = load_client_settings()
    config = _build_config(settings, connection.url, **options)
    configure(process="slack", level=settings.log_level, form=settings.log_format)
    bridge = Bridge(connection.client, config)
    if check:
        bridge.check()
        click.echo(f"the tokens, the key and the posts work in {', '.join(config.rules.channels)}")
        return
    with ShutdownSignals(drain=bridge.stop, now=bridge.stop):
        bridge.run()


def _build_config(
    settings: Settings, url: str, *, channels: Sequence[str], users: Sequence[str], anyone: bool, max_cost: float | None
) -> BridgeConfig:
    if anyone and users:
        raise click.UsageError("--anyone and --user cannot be combined")
    if invalid := [each for each in users if not _USER.fullmatch(each)]:
        raise click.BadParameter(f"expected a member ID or an email address, not {invalid[0]!r}", param_hint="--user")
    tokens = settings.slack
    if not (tokens.bot_token and tokens.app_token):
        name = "OAH_SLACK__APP_TOKEN" if tokens.bot_token else "OAH_SLACK__BOT_TOKEN"
        raise InvalidRequest(f"{name} is not set", hint="create the app from `oah slack manifest`, and copy its tokens")
    return BridgeConfig(
        bot_token=tokens.bot_token.get_secret_value().strip(),
        app_token=tokens.app_token.get_secret_value().strip(),
        slack_url=tokens.api_url,
        console_url=settings.watch.console_url or url,
        rules=AccessRules(channels=_parse_channels(channels), users=frozenset(users), allows_anyone=anyone),
        max_cost_usd=max_cost,
    )


def _parse_channels(texts: Sequence[str]) -> dict[str, str | None]:
    channels: dict[str, str | None] = {}
    for text in texts:
        if (match := _CHANNEL.fullmatch(text)) is None:
            message = f"expected a channel's ID such as C0123 or C0123=shop, not {text!r}; its details in Slack show it"
            raise click.BadParameter(message, param_hint="--channel")
        if channels.setdefault(match[1], match[2]) != match[2]:
            raise click.BadParameter(f"{match[1]} is given with two repositories", param_hint="--channel")
    return channels
