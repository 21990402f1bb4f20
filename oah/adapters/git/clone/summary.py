"""Collect what an agent needs to describe its change."""

from oah.core.parsing.text import remove_controls
from oah.core.policy.repositories.change_texts import ChangeSummary


def parse_summary(output: str) -> ChangeSummary:
    """Parse the output of the shell function `summarize`, without control characters."""
    parts = (remove_controls(each).rstrip() for each in (output + "\0").split("\0"))
    files, patch, uncommitted, commits, examples, template, *_ = parts
    return ChangeSummary(
        files=files, patch=patch, uncommitted=uncommitted, commits=commits, examples=examples, template=template
    )
