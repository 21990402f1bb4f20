"""Show the server's problems as findings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from oah.cli.doctor.findings import Finding, warn
from oah.cli.output import format_age, format_cell

if TYPE_CHECKING:
    from oah.core import documents

_OWN_CHECKS = frozenset({"broker_unavailable", "no_leader", "stalled_session", "long_waits"})
"""Problems that appear under released names, such as `leader` and `stuck_waiting`, from the same facts."""


def check_problems(problems: Iterable[documents.CurrentProblem]) -> Iterator[Finding]:
    """Yield a warning for each problem. Scripts rely on the exit status, so none is an error."""
    for problem in (each for each in problems if each["kind"] not in _OWN_CHECKS):
        age = f" (began {format_age(problem['since'])} ago)" if problem["since"] else ""
        yield warn(problem["kind"], format_cell(problem["summary"]) + age, "; ".join(problem["commands"]))
