"""Make the commands that a failure suggests reach the same server as the command that has failed."""

import re
import shlex

import click

_OPTIONS_KEY = "oah.server_options"
_SERVER_COMMAND = re.compile(r"(?<![\w/.-])oah (?!(?:login|logout|up|down|data|db|completion)\b)(?=[a-z])")


def repeat_in_hints(ctx: click.Context, *options: str) -> None:
    """Record global options without which another command could use a different server."""
    ctx.meta.setdefault(_OPTIONS_KEY, []).extend(options)


def add_server_options(text: str) -> str:
    """Insert the recorded options into each `oah` command of a text, unless it has global options or no server."""
    ctx = click.get_current_context(silent=True)
    options = [] if ctx is None else ctx.meta.get(_OPTIONS_KEY, [])
    return _SERVER_COMMAND.sub(lambda _: f"{shlex.join(['oah', *options])} ", text)
