"""Commands for a run's input, steps and child waits."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from oah.cli.arguments import DURATION, read_text
from oah.cli.connection import Connection, pass_connection
from oah.cli.output import emit_json, field, format_cell, json_option, print_list
from oah.errors import Conflict

if TYPE_CHECKING:
    from oah.core import documents


@click.command("input")
@click.argument("run_id", metavar="RUN")
@click.argument("text", metavar="[TEXT|-]", required=False)
@click.option("--choice", metavar="KEY", help="Answer with the choice that has this key, instead of TEXT.")
@click.option("--question", type=click.IntRange(1), help="Answer only if the pending question has this number.")
@json_option
@pass_connection
def give_input(
    connection: Connection,
    /,
    run_id: str,
    text: str | None,
    *,
    choice: str | None,
    question: int | None,
    as_json: bool,
) -> None:
    """Send input to a waiting run.

    Pass TEXT, - for standard input, or --choice. Without any of these, the pending question and its choices are shown.
    """
    if text is not None and choice is not None:
        raise click.UsageError("TEXT and --choice cannot be used together")
    input_text = choice if text is None else read_text(text)
    client = connection.client
    if connection.is_private:
        from oah.cli.commands.work.lost_questions import restore_question

        question = restore_question(connection, run_id, question, answers=input_text is not None)
    if input_text is None:
        _show_question(client.run(run_id), as_json=as_json)
        return
    response = client.send_input(run_id, input_text, question=question)
    if connection.is_private:  # A sleeping run needs a worker again.
        connection.resume_session(client.run(run_id)["session_id"])
    if as_json:
        emit_json(response)
    else:
        click.echo(f"{response['id']} {response['delivery']}")


def _show_question(run: documents.RunDetail, *, as_json: bool) -> None:
    """Print the run's question or wait reason. Raises `Conflict` if the run is not waiting."""
    question, reason = run.get("question"), run.get("wait_reason")
    if run["status"] != "waiting_tool":
        hint = "to type into a running script, use: oah run steer SESSION TEXT" if run["status"] == "running" else None
        raise Conflict(f"the run is {run['status']} and is not waiting for input", code="run_not_waiting", hint=hint)
    if as_json:
        emit_json({"id": run["id"], "status": run["status"], "question": question, "wait_reason": reason or None})
    elif question is None:
        click.echo(format_cell(get_announced_wait(run) or "the run is waiting but has not asked a question"))
    else:
        click.echo("\n".join(format_question(question)))


def get_announced_wait(run: documents.Run) -> str | None:
    """Return the text with which a script has announced that it waits for input."""
    reason: Mapping[str, object] = run.get("wait_reason") or {}  # Each code has its own further fields.
    return str(reason["asked"]) if reason.get("asked") else None


def format_question(question: documents.Question) -> list[str]:
    """Format a question's text and edits, followed by its choices and their keys."""
    lines = [format_cell(line) for line in str(question.get("text") or "").splitlines() if line.strip()]
    edits = question.get("edits") or ()
    for edit in edits:
        path = format_cell(edit["path"])
        if len(edits) > 1 or path not in lines:
            lines.append(path)
        lines += _format_edit(edit["old"], edit["new"])
    heading = f"question {question['number']} ({question['kind']})"
    until = f", until {question['deadline']}" if question.get("deadline") else ""
    choices = [format_cell(f"  {each['key']}: {each['words']}") for each in question.get("choices") or ()]
    if question.get("incomplete") and question["kind"] == "permission":
        lines.append("(OAH could not read the whole request, so it approves nothing automatically)")
    if question.get("multiple"):
        choices.append("  or several, separated by commas")
    if question.get("free"):
        choices.append("  or any text")
    return [*lines, "", f"{heading}{until}{', answered' if question.get('answered') else ''}", *choices]


def _format_edit(old: str, new: str) -> list[str]:
    """Return the changed lines. They get no numbers, because an agent may send only a part of the file."""
    changes = list(difflib.unified_diff(old.splitlines(), new.splitlines(), lineterm=""))[2:]
    return ["@@" if line.startswith("@@") else format_cell(line) for line in changes]


@click.command("wait-children")
@click.option("--timeout", type=DURATION, help="End this run with wait_timeout if the children take longer.")
def wait_children(*, timeout: float | None) -> None:
    """Wait for the current run's children to finish.

    Use this inside a run. The run lends out its slot while it waits, so that its children can use it.
    """
    from oah.client import OwnRun  # Imported here to keep --help fast.

    with OwnRun() as run:
        run.wait_for_children(timeout=timeout)


@click.command()
@click.argument("run_id", metavar="RUN")
@json_option
@pass_connection
def steps(connection: Connection, /, run_id: str, *, as_json: bool) -> None:
    """List a run's steps, including system steps."""
    columns = (
        ("STEP", field("number")),
        ("ATTEMPT", field("attempt")),
        ("KIND", field("kind")),
        ("NAME", field("name")),
        ("STATE", field("state")),
        ("OUTCOME", field("outcome")),
        ("STARTED", field("started_at")),
        ("ENDED", field("ended_at")),
    )
    print_list(connection.client.steps(run_id), columns, as_json=as_json)
