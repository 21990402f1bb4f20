"""`oah completion`: generate shell completion scripts."""

import click
from click.shell_completion import get_completion_class


@click.command()
@click.argument("shell", metavar="SHELL", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, /, shell: str) -> None:
    """Print the completion script for SHELL.

    Example: eval "$(oah completion bash)"
    """
    kind = get_completion_class(shell)
    if kind is None:
        raise click.UsageError(f"the installed version of click does not support {shell} completion")
    click.echo(kind(ctx.find_root().command, {}, "oah", "_OAH_COMPLETE").source())
