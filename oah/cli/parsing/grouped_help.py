"""A command whose help lists its options in sections."""

from collections.abc import Mapping
from typing import Any

import click


class GroupedCommand(click.Command):
    """A command whose help lists its options under headings.

    `sections` maps each heading to its flags, separated by spaces. The remaining options come last.
    """

    def __init__(self, *args: Any, sections: Mapping[str, str], **attributes: Any) -> None:
        super().__init__(*args, **attributes)
        self.sections = sections

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the options by section."""
        options = (param for param in self.get_params(ctx) if isinstance(param, click.Option))
        records = {max(each.opts, key=len): record for each in options if (record := each.get_help_record(ctx))}
        for title, flags in {**self.sections, "Other options": " ".join(records)}.items():
            with formatter.section(title):
                formatter.write_dl([records.pop(flag) for flag in flags.split() if flag in records])
