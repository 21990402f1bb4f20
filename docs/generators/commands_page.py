"""The table of commands in docs/reference/commands.md, made from the commands themselves.

``python -m docs.generators.commands_page`` writes it; a test compares.
"""

from collections.abc import Iterator

import click

from oah.cli.main import oah
from oah.cli.spec_options import RUN_OPTIONS, SESSION_OPTIONS
from tests.support.source import ROOT

PAGE = ROOT / "docs" / "reference" / "commands.md"
BEGIN, END = "<!-- commands -->\n", "<!-- end -->\n"
HEAD = (
    "| command | does |\n|---|---|\n| `oah-api`, `oah-worker`, `oah-controller` | the three processes; "
    "the same as `oah api`, `oah worker run`, `oah controller run` |\n"
)
EVERYWHERE = {"--json", "--help", "--limit", "--workspace"}
"""Options that many commands share; the page names them once."""
GROUPS = {
    "session options": [option.flag for option in SESSION_OPTIONS],
    "run options": [option.flag for option in RUN_OPTIONS],
}
"""Options that the page lists once, for the commands that take most of a group."""


def commands(group: click.Group = oah, path: str = "oah") -> Iterator[tuple[str, click.Command]]:
    """Every command with its full name, sorted."""
    for name, command in sorted(group.commands.items()):
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def quote(names: list[str]) -> str:
    """Format option names as a list in a sentence."""
    return ", ".join(f"`{name}`" for name in names)


def describe_options(names: list[str]) -> str:
    """Name a command's own options, and then the groups that it takes."""
    groups = ""
    for title, group in GROUPS.items():
        missing = [name for name in group if name not in names]
        if len(missing) < len(group) / 3:
            names = [name for name in names if name not in group]
            groups += f" Takes the {title}{f', except {quote(missing)}' if missing else ''}."
    return (f" Options: {quote(names)}." if names else "") + groups


def row(path: str, command: click.Command) -> str:
    """One line of the table."""
    ctx = click.Context(command)
    arguments = [p.make_metavar(ctx) for p in command.params if isinstance(p, click.Argument)]
    names = [max(p.opts, key=len) for p in command.params if isinstance(p, click.Option) and not p.hidden]
    options = describe_options([name for name in names if name not in EVERYWHERE])
    words = " ".join((command.help or "").split("\n\n")[0].split())
    assert words, f"{path} has no help"
    usage = " ".join([path, *arguments]).replace("|", "\\|")
    return f"| `{usage}` | {words}{options} |\n"


def table() -> str:
    """The groups of options, and the whole table."""
    groups = "".join(f"The **{title}** are {quote(names)}.\n\n" for title, names in GROUPS.items())
    return groups + HEAD + "".join(row(path, command) for path, command in commands())


def page_with(text: str) -> str:
    """The page with a fresh table."""
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    return before + BEGIN + table() + END + after


if __name__ == "__main__":
    PAGE.write_text(page_with(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
