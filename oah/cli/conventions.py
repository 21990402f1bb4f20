"""Give every command the same input handling and global options.

Commands declare plain click parameters. Applying the conventions to the finished tree means that a new command cannot
forget them.
"""

import inspect
from typing import Any

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.parsing.arguments import IDENTIFIER, TEXT, Choice, ChoiceList, read_ids
from oah.cli.parsing.completers import AGENT, RUN, SESSION
from oah.cli.parsing.env_options import env_file_option, platform_env_option
from oah.cli.server_access.connection import Connection

_COMPLETED = {"agent": AGENT, "spec_agent": AGENT, "session": SESSION, "session_id": SESSION, "run_id": RUN}
_IDENTIFIERS = frozenset({"session", "parent", "letter", "lease", "workspace", "agent", "pool", "address"})
_ENV_FILE_GROUPS = frozenset({"run", "schedule", "repo"})
"""The command groups that accepted --env-file before they had --env."""


def apply_conventions(command: click.Command, group: str | None = None) -> None:
    """Give a command and its subcommands their help summary, the common argument forms and the global options.

    `group` is the name of the command's parent.
    """
    # click truncates the summary that it derives, but wraps an explicit one.
    command.short_help = command.short_help or inspect.cleandoc(command.help or "").partition("\n\n")[0]
    for param in command.params:
        _accept_common_forms(param)
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            apply_conventions(subcommand, command.name)
    else:
        _add_global_options(command, group)


def _accept_common_forms(param: click.Parameter) -> None:
    name = param.name or ""
    if type(param.type) is click.Choice:
        if param.multiple and param.callback is None:
            param.type, param.callback = ChoiceList(param.type.choices), _flatten
        else:
            param.type = Choice(param.type.choices)
    elif param.type is click.STRING:
        param.type = IDENTIFIER if name.endswith("_id") or name in _IDENTIFIERS else TEXT
        if param.nargs == -1 and (name.endswith("_ids") or name == "letters"):
            param.callback = lambda ctx, _param, values: values if ctx.resilient_parsing else read_ids(values)
    if param.type is IDENTIFIER:
        param.type = _COMPLETED.get(name, IDENTIFIER)


def _flatten(_ctx: click.Context, _param: click.Parameter, lists: Any) -> tuple[str, ...]:
    return tuple(item for items in lists for item in items)


def _add_global_options(command: click.Command, group: str | None) -> None:
    taken = {*param.opts for param in command.params}
    if isinstance(command, ServeCommand):
        options = [env_file_option(), platform_env_option()]
    elif "--env" in taken and group not in _ENV_FILE_GROUPS:
        # Next to --env, --env-file and --platform-env would be mistaken for the agent's environment.
        options = [_url_option(), local_option(hidden=True)]
    else:
        options = [_url_option(), *(each(hidden=True) for each in (local_option, env_file_option, platform_env_option))]
    command.params += [option for option in options if taken.isdisjoint(option.opts)]


def local_option(*, hidden: bool = False) -> click.Option:
    """Create the `--local` option."""
    return click.Option(
        ["--local", "global_local"],
        is_flag=True,
        expose_value=False,
        hidden=hidden,
        callback=lambda ctx, _param, is_set: ctx.ensure_object(Connection).ignore_login() if is_set else None,
        help="Use this project's own sessions and data, even after `oah login`.",
    )


def _url_option() -> click.Option:
    return click.Option(
        ["--url", "global_url"],
        expose_value=False,
        hidden=True,
        callback=lambda ctx, _param, url: ctx.ensure_object(Connection).override_url(url),
        help="URL of the API.",
    )
