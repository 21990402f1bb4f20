"""Commands for a run's input and child waits."""

import sys
from collections.abc import Callable, Mapping
from functools import partial

import click

from oah.cli.display.confirmation import discard_typed_input
from oah.cli.display.output import emit_json, format_cell, id_cell, json_option
from oah.cli.display.patch_output import format_patch_line
from oah.cli.parsing.arguments import DURATION, read_text
from oah.cli.server_access.connection import Connection, pass_connection
from oah.cli.tasks.interrupted_tasks import find_lost_wait
from oah.cli.tasks.task_choice import can_ask, choose_session, name_session
from oah.core.parsing.patch import compare_texts
from oah.errors import Conflict, NotFound, OahError
lazy from oah.cli.commands.work.lost_questions import restore_question
lazy from oah.client import OwnRun
lazy from oah.core import documents

_MAX_CHOICES = 50


@click.command("input")
@click.argument("run_id", metavar="[RUN]", required=False)
@click.argument("text", metavar="[TEXT|-]", required=False)
@click.option("--choice", metavar="KEY", help="Answer with the choice that has this key, instead of TEXT.")
@click.option("--question", type=click.IntRange(1), help="Answer only if the pending question has this number.")
@json_option
@pass_connection
def give_input(
    connection: Connection,
    /,
    run_id: str | None,
    text: str | None,
    *,
    choice: str | None,
    question: int | None,
    as_json: bool,
) -> None:
    """Send input to a waiting run.

    Pass TEXT, - for standard input, or --choice. Without any of these, the pending question and its choices are shown.
    RUN can also be the run's session. In a terminal, leave it out to choose an open question and type the answer.
    """
    if text is not None and choice is not None:
        raise click.UsageError("TEXT and --choice cannot be used together")
    if run_id is None and not can_ask():
        raise click.UsageError("Missing argument 'RUN'.")
    answer = choice if text is None else read_text(text)
    if run_id is None:
        run = _choose_waiting_run(connection, answers=answer is not None)
        run_id = run["id"]
        question = question or (run["question"]["number"] if run["question"] else None)
        answer = _ask_for_answer(run) if answer is None else answer
    send = partial(_give_input, connection, input_text=answer, question=question, as_json=as_json)
    _by_run_or_session(connection, run_id, send)


def _give_input(
    connection: Connection, run_id: str, *, input_text: str | None, question: int | None, as_json: bool
) -> None:
    client = connection.client
    if connection.is_private:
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
        click.echo(f"{id_cell('id')(response)} {response['delivery']}")


def _by_run_or_session(connection: Connection, name: str, call: Callable[[str], None]) -> None:
    """Call `call` with the run that `name` identifies.

    If `name` is a session, use its active run, or else a run whose question was lost with its private server.
    """
    try:
        call(name)
        return
    except NotFound as error:
        try:
            session = connection.client.session(name)
        except OahError:
            raise error from None
    run_id = session["active_run_id"]
    if run_id is None:
        run_id = next((each["id"] for each in _list_lost_questions(connection, session["id"])), None)
    if run_id is None:
        raise Conflict(f"session {name_session(session)} has no run that waits for input", code="run_not_waiting")
    call(run_id)


def _list_lost_questions(connection: Connection, session_id: str | None = None) -> list[documents.ListedRun]:
    """List the runs that were waiting for input when their private server ended."""
    if not connection.is_private:
        return []
    queued = connection.client.runs(status=["queued"], session=session_id)
    return [each for each in queued if each["attempt"] and find_lost_wait(connection.client, each)]


def _choose_waiting_run(connection: Connection, *, answers: bool) -> documents.RunDetail:
    client = connection.client
    runs = (client.run(each["id"]) for each in client.runs(status=["waiting_tool"], limit=_MAX_CHOICES))
    waiting = {each["session_id"]: each["id"] for each in runs if _needs_input(each)}
    waiting |= {each["session_id"]: each["id"] for each in _list_lost_questions(connection)}
    if not waiting:
        raise Conflict("no run is waiting for input", code="run_not_waiting")
    sessions = [client.session(each) for each in waiting]
    session = sessions[0] if len(sessions) == 1 else choose_session(connection, sessions, "answer which?")
    if connection.is_private:
        restore_question(connection, waiting[session["id"]], None, answers=answers)
    run = client.run(waiting[session["id"]])
    if not _needs_input(run):
        raise Conflict(f"session {name_session(session)} no longer waits for input", code="run_not_waiting")
    click.echo(f"session {name_session(session)} asks:", err=True)
    return run


def _needs_input(run: documents.RunDetail) -> bool:
    question = run["question"]
    return not question["answered"] if question else get_announced_wait(run) is not None


def _ask_for_answer(run: documents.RunDetail) -> str:
    question = run["question"]
    lines = format_question(question) if question else [format_cell(get_announced_wait(run))]
    click.echo("\n".join(lines), err=True)
    discard_typed_input(sys.stdin.fileno())
    return str(click.prompt("answer", err=True))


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
    if rule := question.get("rule"):
        lines.append(format_cell(f"(the rule '{rule}' needs a person's answer)"))
    if question.get("multiple"):
        choices.append("  or several, separated by commas")
    if question.get("free"):
        choices.append("  or any text")
    return [*lines, "", f"{heading}{until}{', answered' if question.get('answered') else ''}", *choices]


def _format_edit(old: str, new: str) -> list[str]:
    """Return the changed lines. They get no numbers, because an agent may send only a part of the file."""
    return ["@@" if line.startswith("@@") else format_patch_line(line) for line in compare_texts(old, new)[2:]]


@click.command("wait-children")
@click.option("--timeout", type=DURATION, help="End this run with wait_timeout if the children take longer.")
def wait_children(*, timeout: float | None) -> None:
    """Wait for the current run's children to finish.

    Use this inside a run. The run lends out its slot while it waits, so that its children can use it.
    """
    with OwnRun() as run:
        run.wait_for_children(timeout=timeout)
