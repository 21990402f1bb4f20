"""Check that docs/reference/commands.md matches the CLI."""

import re

import click

from docs.generators.commands_page import EVERYWHERE, PAGE, commands, page_with
from oah.cli.main import oah


def test_the_page_is_up_to_date() -> None:
    text = PAGE.read_text(encoding="utf-8")
    assert page_with(text) == text, "run `make reference`"


def test_every_list_and_show_has_json() -> None:
    for path, command in commands(oah):
        if path.split()[-1] in ("list", "show", "stats", "current", "doctor", "result", "attempts"):
            assert any("--json" in p.opts for p in command.params), path


def test_every_option_is_explained() -> None:
    for path, command in commands(oah):
        for option in command.params:
            if isinstance(option, click.Option):
                assert option.help, f"{path} {option.opts}"


def test_the_page_names_the_shared_options() -> None:
    text = PAGE.read_text(encoding="utf-8")
    assert "--json" in text
    assert all(name in text for name in EVERYWHERE - {"--help"})


def test_help_shows_every_summary_in_full() -> None:
    for group in (oah, *(each for each in oah.commands.values() if isinstance(each, click.Group))):
        text = "".join(group.get_help(click.Context(group, terminal_width=78)).split())
        for name, command in group.commands.items():
            assert command.hidden or name + "".join(command.help.split("\n\n")[0].split()) in text


def test_exec_help_shows_each_option_once_with_common_ones_first() -> None:
    command = oah.commands["exec"]
    text = command.get_help(click.Context(command))
    flags = {
        flag for each in command.params if isinstance(each, click.Option) and not each.hidden for flag in each.opts
    }
    listed = re.findall(r"^  (?:-\w, )?(--[\w-]+)", text[text.index("Common options:") :], re.MULTILINE)
    assert sorted(listed) == sorted(flag for flag in {*flags, "--help"} if flag.startswith("--"))
    assert set(" ".join(command.sections.values()).split()) <= flags
    assert listed.index("--attach") < listed.index("--retry-jitter")
