"""Show a run's progress on stderr and relay the agent's questions to the user."""

from __future__ import annotations

import contextlib
import os
import select
import sys
from typing import TYPE_CHECKING

import click

from oah.cli.commands.work.run_steps import format_question
from oah.cli.errors import print_error
from oah.cli.output import Document, format_cell
from oah.core.model.question import DialogKind, question_from_dict
from oah.core.policy import auto_answer
from oah.errors import Conflict, InvalidRequest

if TYPE_CHECKING:
    from oah.client import Client, Event

_POLL_SECONDS = 1.0
_ALLOW = auto_answer.Rules((auto_answer.Rule(auto_answer.Action.ALLOW, "--yes", kinds=(DialogKind.PERMISSION,)),))


class RunFollower:
    """Follows one run. `shown` is the live output printed so far."""

    def __init__(self, client: Client, run_id: str, *, approve: bool, quiet: bool) -> None:
        self._client, self._run_id = client, run_id
        self._approve, self._quiet = approve, quiet
        self._mid_line = False
        self.shown = ""

    def follow(self) -> None:
        """Return when the run has ended."""
        try:
            for event in self._client.stream(self._run_id):
                if event.type == "run.waiting_tool":
                    self._answer()
                elif not self._quiet:
                    self._show(event)
        finally:
            self._end_line()

    def _show(self, event: Event) -> None:
        data = event.data
        if event.type == "run.output":
            click.echo(data["text"], nl=False, err=True)
            self.shown += data["text"]
            self._mid_line = not self.shown.endswith("\n")
        elif event.type == "run.step_started" and data["kind"] == "tool":
            self._say(format_cell(f"> {data['name']} {format_cell(data['data'].get('input'))}", width=120))
        elif event.type == "run.step_finished" and data["kind"] == "tool" and data["outcome"] != "completed":
            self._say(format_cell(f"> {data['name']}: {data['outcome']}"))
        elif event.type == "run.retrying":
            self._say(format_cell(f"attempt {event.attempt} failed, retrying: {data.get('error', {}).get('message')}"))

    def _answer(self) -> None:
        question = self._open_question()
        if question is None:
            return
        decision = auto_answer.decide(question_from_dict(question), _ALLOW)
        if self._approve and isinstance(decision, auto_answer.Approve) and self._send(decision.choice, question):
            return
        self._say("\n".join(format_question(question)))
        try:
            while (answer := self._read_answer(question)) is not None and not self._send(answer, question):
                pass
        except (EOFError, OSError):
            self._say(f"no answer on standard input; waiting for: oah run input {self._run_id} --choice KEY")

    def _open_question(self) -> Document | None:
        question: Document | None = self._client.run(self._run_id)["question"]
        return question if question and not question["answered"] else None

    def _send(self, answer: str, question: Document) -> bool:
        """Send an answer. Return False if it matches none of the choices."""
        try:
            with contextlib.suppress(Conflict):  # The question was answered elsewhere.
                self._client.send_input(self._run_id, answer, question=question["number"])
        except InvalidRequest as error:
            print_error(error.message, hint=error.hint)
            return False
        return True

    def _read_answer(self, question: Document) -> str | None:
        """Read a line, or return None if the question is closed meanwhile. Raises EOFError.

        Reads are unbuffered, so that `select` still sees piped answers to later questions.
        """
        if sys.stdin.isatty():
            click.echo("answer: ", nl=False, err=True)
        line = b""
        while not line.endswith(b"\n"):
            if select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
                byte = os.read(sys.stdin.fileno(), 1)
                if not byte and not line:
                    raise EOFError
                line += byte or b"\n"
            elif self._open_question() != question:
                return None
        return line.decode(errors="replace").strip()

    def _say(self, text: str) -> None:
        self._end_line()
        click.echo(text, err=True)

    def _end_line(self) -> None:
        if self._mid_line:
            click.echo(err=True)
            self._mid_line = False
