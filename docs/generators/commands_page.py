"""The table of commands in docs/reference/commands.md, made from the commands themselves.

``python -m docs.generators.commands_page`` writes it; a test compares.
"""

from collections.abc import Iterator

import click

from oah.cli.main import oah
from oah.cli.parsing.spec_options import RUN_OPTIONS, SESSION_OPTIONS
from tests.support.source import ROOT

PAGE = ROOT / "docs" / "reference" / "commands.md"
BEGIN, END = "<!-- commands -->\n", "<!-- end -->\n"
HEAD = (
    "| command | does |\n|---|---|\n| `oah-api`, `oah-worker`, `oah-controller` | the three processes; "
    "the same as `oah api`, `oah worker run`, `oah controller run` |\n"
)
OPTIONS_HEAD = "| Option | Meaning |\n|---|---|\n"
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


def list_options(command: click.Command) -> dict[str, str]:
    """Return the table row of each visible option, by its longest name."""
    ctx = click.Context(command)
    rows = {}
    for option in command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(ctx)):
            usage, meaning = (" ".join(part.split()).replace("|", "\\|") for part in record)
            rows[max(option.opts, key=len)] = f"| `{usage}` | {meaning} |\n"
    return {name: row for name, row in rows.items() if name not in EVERYWHERE}


def format_usage(path: str, command: click.Command) -> str:
    """Return the command's name and arguments."""
    ctx = click.Context(command)
    return " ".join([path, *(each.make_metavar(ctx) for each in command.params if isinstance(each, click.Argument))])


def describe_options(path: str, command: click.Command, shared: dict[str, str]) -> str:
    """Render a command's own options and the groups that it takes, or nothing if it has no options."""
    rows = list_options(command)
    if not rows:
        return ""
    text = f"\n### {path}\n"
    for title, group in GROUPS.items():
        missing = [name for name in group if name not in rows and name not in EVERYWHERE]
        if len(missing) < len(group) / 3:
            rows = {name: row for name, row in rows.items() if name not in group or row != shared[name]}
            exceptions = f", except {quote(missing)}" if missing else ""
            text += f"\nIt takes the [{title}](#{title.replace(' ', '-')}){exceptions}.\n"
    return text + (f"\n{OPTIONS_HEAD}{''.join(rows.values())}" if rows else "")


def row(path: str, command: click.Command) -> str:
    """Render one line of the table of commands."""
    words = " ".join((command.help or "").split("\n\n")[0].split())
    assert words, f"{path} has no help"
    usage = format_usage(path, command).replace("|", "\\|")
    link = f" [Options](#{path.replace(' ', '-')})" if list_options(command) else ""
    return f"| `{usage}` | {words}{link} |\n"


def table() -> str:
    """Render the table of commands, the groups of options, and each command's options."""
    found = dict(commands())
    shared = (
        list_options(found["oah exec"])
        | list_options(found["oah run submit"])
        | list_options(found["oah session create"])
    )
    text = HEAD + "".join(row(path, command) for path, command in found.items()) + "\n## Options\n"
    for title, names in GROUPS.items():
        text += f"\n### {title.capitalize()}\n\n{OPTIONS_HEAD}{''.join(shared.get(name, '') for name in names)}"
    return text + "".join(describe_options(path, command, shared) for path, command in found.items())


def page_with(text: str) -> str:
    """The page with a fresh table."""
    before, _, rest = text.partition(BEGIN)
    _, _, after = rest.partition(END)
    return before + BEGIN + table() + END + after


if __name__ == "__main__":
    PAGE.write_text(page_with(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
