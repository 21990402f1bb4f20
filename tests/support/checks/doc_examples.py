"""Extract the commands of a Markdown page's console blocks."""

import re
from typing import NamedTuple

from tests.support.source import ROOT


class Example(NamedTuple):
    command: str
    output: str
    """The lines that the page shows below the command, if any."""


def console_examples(page: str) -> list[Example]:
    examples = []
    for block in re.findall(r"```console\n(.*?)```", (ROOT / page).read_text(), re.DOTALL):
        assert block.startswith("$ "), f"{page}: a console block must begin with a prompt"
        for entry in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, output = entry.partition("\n")
            examples.append(Example(command, output.strip()))
    return examples


def write_tutorial_files(directory) -> None:
    """Save the files of the application tutorial."""
    page = (ROOT / "docs/tutorials/ticket-assistant.md").read_text()
    for name, text in re.findall(r"Save this as `(.+?)`.*?```\w+\n(.*?)```", page, re.DOTALL):
        (directory / name).write_text(text)
