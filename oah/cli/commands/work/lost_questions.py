"""Bring back the question of a run whose private server was killed or stopped, so that it can be answered.

An answer to the lost attempt would be discarded. The run therefore starts again first, and asks again.
"""

import click

from oah.cli.display.waiting import report_waiting
from oah.cli.server_access.connection import Connection
from oah.cli.tasks.interrupted_tasks import find_last_wait, find_lost_wait
from oah.errors import Conflict
lazy from oah.core import documents

_QUESTION_FIELDS = ("kind", "text", "choices", "edits")


def restore_question(connection: Connection, run_id: str, number: int | None, *, answers: bool) -> int | None:
    """Resume a run whose question was lost with its server, and wait until the run asks again.

    `number` identifies the question that the user means, if any. Returns the question's new number, or `number` itself
    if that question was not lost.

    `answers` means that the user is about to send an answer. Conflict is then raised if the run asks a different
    question or ends without asking.
    """
    client = connection.client
    run = client.run(run_id)
    lost = find_lost_wait(client, run)
    if lost is None or number not in (None, lost["number"]):
        return number
    click.echo("the run has lost its worker; waiting until it asks again", err=True)
    after = client.session(run["session_id"])["event_seq"]
    connection.resume_session(run["session_id"])
    with report_waiting(client, run["id"], queued_only=True):
        events = client.stream(run["id"], after=after)
        if find_last_wait(client, run, after=lost["number"]) is None:  # Another command may have resumed it.
            next((each for each in events if each.type == "run.waiting_tool"), None)
    current = find_last_wait(client, run, after=lost["number"])
    if current is None and answers:
        message = "the run has ended without asking again, so nothing was approved or answered"
        raise Conflict(message, code="run_not_waiting", hint=f"see what it did with `oah run show {run['id']}`")
    if current is None:
        return number  # The run has ended.
    if answers and _describe(current) != _describe(lost):
        hint = f"show it with `oah run input {run['id']}`"
        raise Conflict("the run has started again, and asks another question", code="question_over", hint=hint)
    return current["number"] if "question" in current["data"] else None


def _describe(wait: documents.Step) -> list[object]:
    return [wait["name"], *map(wait["data"].get("question", {}).get, _QUESTION_FIELDS)]
