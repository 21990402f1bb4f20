"""Print the table of tasks, for a named change and for a terminal's list of sessions."""

import shutil
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence

import click

from oah.cli.display.output import Column, format_cell, print_table, short_id
lazy from oah.core import documents

_MIN_TEXT_WIDTH = 5
_WRAPPED_TEXT_WIDTH = 20
_WIDE_TERMINAL = 100
_MAX_TEXT_WIDTH = 60
_MAX_NAMED = 5


def print_tasks(tasks: Sequence[documents.Task], *, by_repository: bool, is_menu: bool = False) -> None:
    """Print one row for each task. A list of sessions or a narrow terminal has no columns that are entirely empty.

    A menu has numbered rows, and goes to standard error.
    """
    first: Sequence[Column[documents.Task]] = [("REPOSITORY", lambda task: task["repository"])]
    session: Column[documents.Task] = ("SESSION", lambda task: task["session_id"] and short_id(task["session_id"]))
    columns: list[Column[documents.Task]] = [
        *([*first, session] if by_repository else [session, ("TITLE", lambda task: task["title"]), *first]),
        ("STATE", lambda task: describe_state(task["state"])),
        ("DIFF", lambda task: describe_size(task["diff"])),
        ("PR", _name_pull_request),
        ("CHECKS", _describe_checks),
        ("COST", lambda task: format_cost(task["usage"]["cost_usd"])),
        ("NOTE", lambda task: task["question"] or task["note"]),
    ]
    if not by_repository or (sys.stdout.isatty() and shutil.get_terminal_size().columns < _WIDE_TERMINAL):
        required = ("SESSION", "TITLE", "STATE")
        columns = [each for each in columns if each[0] in required or any(map(each[1], tasks))]
    if is_menu:
        columns.insert(0, ("#", lambda task: tasks.index(task) + 1))
    print_table(tasks, _fit_texts(tasks, columns, is_terminal=is_menu or sys.stdout.isatty()), err=is_menu)


def _fit_texts(
    tasks: Sequence[documents.Task], columns: Sequence[Column[documents.Task]], *, is_terminal: bool
) -> list[Column[documents.Task]]:
    """Put titles and notes on one line, and shorten them so that a terminal does not wrap the rows."""
    widths = {title: max([len(title), *(len(format_cell(pick(each))) for each in tasks)]) for title, pick in columns}
    texts = sorted(widths.keys() & {"TITLE", "NOTE"}, key=lambda title: widths[title])
    room = shutil.get_terminal_size().columns if is_terminal else sys.maxsize
    room -= sum(width + 2 for title, width in widths.items() if title not in texts)
    for index, title in enumerate(texts):
        share = room // (len(texts) - index) - 2
        widths[title] = min(widths[title], share if share >= _MIN_TEXT_WIDTH else _WRAPPED_TEXT_WIDTH, _MAX_TEXT_WIDTH)
        room -= widths[title] + 2

    def shorten(column: Column[documents.Task]) -> Column[documents.Task]:
        title, pick = column
        return title, lambda task: format_cell(" ".join(str(pick(task) or "").split()), width=widths[title])

    return [shorten(each) if each[0] in texts else each for each in columns]


def print_next_steps(tasks: Sequence[documents.Task]) -> None:
    """Say on standard error how many tasks need the user, and which commands deal with them."""
    waiting = [each for each in tasks if each["needs_user"]]
    states = {each["state"] for each in waiting}
    steps = ["`oah run input` answers a question"] if "needs_answer" in states else []
    if ready := [each for each in waiting if each["state"] == "ready"]:
        verb = "publish" if all(each["repository"] for each in ready) else "apply"
        steps.append(f"`oah session diff` and `oah session {verb}` take a diff")
    if failed := next((each["run_id"] for each in waiting if each["state"] == "failed"), None):
        steps.append(f"`oah run show {short_id(failed)}` explains a failed run, and `oah requeue` repeats it")
    if stopped := next((each["session_id"] for each in waiting if each["state"] == "stopped"), None):
        steps.append(f"`oah exec --follow --session {short_id(stopped)}` resumes an interrupted task")
    if waiting:
        click.echo(f"\n{len(waiting)} {'needs' if len(waiting) == 1 else 'need'} you", err=True)
    for step in steps:
        click.echo(f"  {step}", err=True)


def print_change(change: documents.Change) -> None:
    """Print a change's table and totals, and then the full note of each failed task.

    In a terminal, the notes of the other tasks are printed too.
    """
    print_tasks(change["items"], by_repository=True)
    totals, count = change["totals"], change["repositories"]
    parts = [f"{count} {'repository' if count == 1 else 'repositories'}: {describe_counts(totals['states'])}"]
    if totals["failed_checks"]:
        parts.append(f"{totals['failed_checks']} with failed checks")
    parts += filter(None, (describe_size(totals), format_cost(totals["usage"]["cost_usd"])))
    click.echo("\n" + "; ".join(parts))
    errors: dict[str, list[str]] = defaultdict(list)
    for task in change["items"]:
        if task["note"] and (task["state"] == "failed" or sys.stdout.isatty()):
            errors[task["note"]].append(task["repository"] or "")
    for note, names in errors.items():
        click.echo(format_cell(f"{name_some(names)}: {note}"))


def describe_state(state: str) -> str:
    """Return a state or a result as words."""
    return state.replace("_", " ")


def describe_counts(counts: Mapping[str, int]) -> str:
    """List how often each state or result occurs."""
    return ", ".join(f"{count} {describe_state(name)}" for name, count in counts.items()) or "none"


def name_some(names: Sequence[str]) -> str:
    """List the first few names."""
    return ", ".join(names[:_MAX_NAMED]) + (f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else "")


def describe_size(diff: documents.DiffSummary | documents.ChangeTotals | None) -> str | None:
    """Format a diff's size, such as `2 files +10 -3`. Return None for a missing or empty diff."""
    if diff is None or diff["files"] == 0:
        return None
    if diff["files"] is None:
        return "unknown"
    return f"{diff['files']} file{'s' if diff['files'] != 1 else ''} +{diff['insertions']} -{diff['deletions']}"


def format_cost(dollars: float | None) -> str | None:
    """Format a cost in dollars, or return None if it is unknown."""
    return None if dollars is None else f"${dollars:,.2f}"


def _name_pull_request(task: documents.Task) -> str | None:
    pull_request = task["pull_request"]
    return pull_request and f"#{pull_request['number']}"


def _describe_checks(task: documents.Task) -> str | None:
    pull_request = task["pull_request"]
    if pull_request is None or pull_request["state"] != "open":
        return None
    if not pull_request["watched"]:
        return "not watched"
    checks = pull_request["checks"]
    if checks is None:
        return None
    for count, name in ((checks["failed"], "failed"), (checks["pending"], "pending"), (checks["passed"], "passed")):
        if count:
            return f"{count} {name}"
    return "none"
