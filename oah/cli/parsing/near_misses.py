"""Name the right command when a user types one that other agent programs have."""

import click

_PROMPT = "To send a prompt, use: oah exec 'PROMPT'"
_CONTINUE = "To continue the last conversation, use: oah exec -c 'PROMPT'"
_ADVICE = {
    **dict.fromkeys(("-p", "--print", "--prompt", "ask", "chat", "prompt"), _PROMPT),
    **dict.fromkeys(("-c", "--continue", "--resume", "continue"), _CONTINUE),
    **{name: f"Use: oah session {name}" for name in ("apply", "discard", "fork", "publish")},
    **{name: f"Use: oah run {name}" for name in ("cancel", "logs", "submit")},
    "diff": "Use `oah run diff` for the last prompt's changes, or `oah session diff` for a worktree's",
}


class AdvisingGroup(click.Group):
    """A group that answers a sentence, or a word that belongs elsewhere, with the command to use."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Add advice to the error for an unknown option."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if error.option_name not in _ADVICE:
                raise
            raise click.UsageError(f"No such option {error.option_name!r}. {_ADVICE[error.option_name]}", ctx) from None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Add advice to the error for an unknown command."""
        words = args[0].split()
        if words and not ctx.resilient_parsing and words[0] not in self.commands:
            advice = _PROMPT if len(words) > 1 else _ADVICE.get(words[0])
            if advice is not None:
                raise click.UsageError(f"No such command {args[0]!r}. {advice}", ctx)
        return super().resolve_command(ctx, args)
