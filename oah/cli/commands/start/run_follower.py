"""Show a run's progress on stderr and relay the agent's questions to the user."""

import contextlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypedDict

import click

from oah.cli.commands.start.standard_input import StandardInput
from oah.cli.commands.start.step_lines import PLAN_TOOL, describe_call, label_call, shorten_path
from oah.cli.commands.start.terminal_details import add_context, reword_request, summarize_command_output
from oah.cli.commands.work.run_steps import format_question, get_announced_wait
from oah.cli.display.output import format_cell
from oah.cli.errors import print_error
from oah.core.model.runs.question import Choice, Question, question_from_dict
from oah.core.policy.runs import auto_answer
from oah.errors import Conflict, InvalidRequest
lazy from oah.client import Client, Event
lazy from oah.core import documents
lazy from oah.core.dialogue.protocol.forms import FORM_ACTIONS

_OUTPUT_FIELDS = ("error", "message", "stderr", "formatted_output", "output", "text")
_LISTED_CHOICE = re.compile(r"\W*(?P<key>\d)\. (?P<words>.+)")
_ERROR_TAG = re.compile(r"</?tool_use_error>")
_ALLOW = auto_answer.AnswerRules(auto_answer.PERMISSION_RULES["all"])


class _AnnouncedWait(TypedDict):
    """A script's announcement that it waits for input. Unlike a question, it has no number."""

    number: None
    text: str


class RunFollower:
    """Follows one run. `shown` is the live output printed so far, and `refusal` the reason for a refused request.

    `was_restrained` says whether the agent needed the approval of a plan, or had a call refused.
    """

    def __init__(
        self,
        client: Client,
        run_id: str,
        answers: StandardInput,
        *,
        approve: bool,
        quiet: bool,
        shared: bool,
        local: bool = False,
        work_dir: Path | None = None,
        keeps_run: bool = False,
    ) -> None:
        """`shared` means that other commands can reach the server to answer a question.

        `local` means that the agent works on this machine's files. A terminal shows paths relative to the session's
        `cwd`, or else to its directory in `work_dir`. With `keeps_run`, no refusal cancels the run.
        """
        self._keeps_run = keeps_run
        self._root_run_id = run_id
        self._local = local
        self._work_dir = work_dir if answers.is_terminal else None
        self._root = ""
        self._answers, self._shared = answers, shared
        self._client, self.run_id = client, run_id
        self._approve, self._quiet = approve, quiet
        self._mid_line, self._asked = False, 0
        self.shown = ""
        self.refusal: str | None = None
        self.was_restrained = False

    def follow(self, *, after: int | None = None) -> None:
        """Return when the run has ended. Events up to the number `after` are skipped."""
        try:
            for event in self._client.stream(self.run_id, after=after):
                self.handle(event)
        finally:
            self.end_line()

    def handle(self, event: Event) -> None:
        """Show an event, or relay its question."""
        if self._work_dir is not None and not self._root:
            session = self._client.session(self._client.run(self.run_id)["session_id"])
            self._root = session["cwd"] or str(self._work_dir / session["id"])
        if event.type == "run.waiting_tool" and not event.data.get("children"):
            self._answer()
        elif not self._quiet:
            self._show(event)

    def _show(self, event: Event) -> None:
        data = event.data
        if event.type == "run.output":
            click.echo(data["text"], nl=False, err=True)
            self.shown += data["text"]
            self._mid_line = not self.shown.endswith("\n")
        elif event.type == "run.step_started" and data["kind"] == "tool":
            self._print_line("\n".join(describe_call(data["name"], data["data"], root=self._root)))
        elif event.type == "run.step_started" and data["kind"] == "step":  # A check or a push has output of its own.
            self.end_line()
        elif event.type == "run.step_finished" and data["kind"] == "tool":
            self._show_outcome(data["name"], data["outcome"], data.get("data") or {})
        elif event.type in ("run.recovered", "run.retrying"):
            self._print_line(format_cell(_describe_repeat(event)))

    def _show_outcome(self, name: str, outcome: str, step: Mapping[str, Any]) -> None:
        self.was_restrained |= outcome == ("completed" if name == PLAN_TOOL else "denied")
        if outcome != "completed":
            label = label_call("plan" if name == PLAN_TOOL else name, step)
            self._print_line(format_cell(f"{label}: {outcome}{_summarize_failure(step.get('output'))}", width=200))
        elif self._answers.is_terminal:
            for line in summarize_command_output(step):
                self._print_line(format_cell(f"  {line}", width=120))

    def _answer(self) -> None:
        question = self._open_question()
        if question is None:
            return
        parsed = question_from_dict(question)
        decision = auto_answer.decide(parsed, _ALLOW)
        may_approve = self._approve and not parsed.rule
        if may_approve and isinstance(decision, auto_answer.Approve) and self._send(decision.choice, question):
            return
        self._answers.discard_typed()
        choices = self._label_choices(parsed)
        self._print_question(question, choices)
        approves = any(choice.key not in FORM_ACTIONS for choice in parsed.choices)
        try:
            while True:
                answer = self._answers.read_answer(lambda: self._open_question() == question, approves=approves)
                answer = choices[answer].key if answer in choices else answer
                if answer is None or self._refuse(parsed, answer, question["number"]) or self._send(answer, question):
                    return
        except EOFError, OSError:
            if self._shared:
                self._print_own_keys(choices)
                self._print_line(f"no answer on standard input; waiting for: oah run input {self.run_id} ANSWER")
            elif question["number"]:
                hint = "use a terminal" if parsed.rule else "use a terminal, --yes or --permissions"
                print_error("nobody can answer this question", hint=hint)
                self._client.cancel(self._root_run_id)

    def _label_choices(self, question: Question) -> dict[str, Choice]:
        """Map the key that the user sees to each of the question's choices, in display order.

        In a terminal, numbered choices are renumbered to match that order. Otherwise they keep the agent program's
        keys, because a script's prepared answers refer to those.
        """
        ordered = question.order_choices()
        keys = [choice.key for choice in question.choices]
        if self._answers.is_terminal and all(key.isdigit() for key in keys):
            return dict(zip(keys, ordered, strict=True))
        return {choice.key: choice for choice in ordered}

    def _print_own_keys(self, choices: Mapping[str, Choice]) -> None:
        if any(key != choice.key for key, choice in choices.items()):
            own = ", ".join(f"{choice.key} ({choice.words})" for choice in choices.values())
            self._print_line(format_cell(f"other commands number these answers differently: {own}"))

    def _print_question(self, question: documents.Question | _AnnouncedWait, choices: Mapping[str, Choice]) -> None:
        if question["number"] is None:
            self._print_line(format_cell(question["text"]))
            return
        self._asked += 1
        # The question's own number counts all steps, and only `oah run input --question` needs it.
        shown: documents.Question = {**question, "number": self._asked, "deadline": None}
        shown["choices"] = [{"key": key, "words": choice.words} for key, choice in choices.items()]
        shown["text"] = _remove_other_numbers(question["text"], choices)
        if self._answers.is_terminal:
            shown["text"] = reword_request(shown["text"], root=self._root)
        if self._answers.is_terminal and self._local and "edits" in shown:
            edits = map(add_context, shown["edits"])
            shown["edits"] = [{**edit, "path": shorten_path(edit["path"], self._root)} for edit in edits]
        lines = format_question(shown)
        if question["kind"] == "permission" and not question.get("free"):
            lines.append("  or: no, WHAT TO DO INSTEAD")
        self._print_line("\n".join(lines))

    def _refuse(self, question: Question, answer: str, number: int | None) -> bool:
        """Pass on the user's reason for refusing a request, and return whether the answer has a reason.

        The reason goes to the same run. If the program would first continue without it, the run is cancelled instead,
        and the reason becomes the next run's prompt, unless `keeps_run` is set.
        """
        reason = question.read_refusal(answer)
        if reason is not None and (question.takes_reason or self._keeps_run):
            with contextlib.suppress(Conflict):  # The question was answered elsewhere.
                self._client.send_input(self.run_id, "no", question=number, reason=reason)
        elif reason is not None:
            self.refusal = reason
            self._client.cancel(self.run_id)
        return reason is not None

    def _open_question(self) -> documents.Question | _AnnouncedWait | None:
        """Return the agent's dialog, or the wait that a script has announced, which has no number."""
        run = self._client.run(self.run_id)
        if run["question"] is not None:
            return None if run["question"]["answered"] else run["question"]
        announced = get_announced_wait(run)
        return {"number": None, "text": announced} if announced else None

    def _send(self, answer: str, question: documents.Question | _AnnouncedWait) -> bool:
        """Send an answer. Return False if it matches none of the choices."""
        try:
            with contextlib.suppress(Conflict):  # The question was answered elsewhere.
                self._client.send_input(self.run_id, answer, question=question["number"])
        except InvalidRequest as error:
            # The server's hint lists the program's own keys, which a terminal may show in another order.
            print_error(
                error.message, hint="type one of the answers above" if self._answers.is_terminal else error.hint
            )
            return False
        return True

    def _print_line(self, text: str) -> None:
        self.end_line()
        click.echo(text, err=True)

    def end_line(self) -> None:
        """Finish a line of live output."""
        if self._mid_line:
            click.echo(err=True)
            self._mid_line = False


class ChildFollower(RunFollower):
    """Follows a run of a lead's child. It shows calls, questions and the outcome, each under the child's name."""

    def __init__(self, lead: RunFollower, run_id: str, name: str) -> None:
        super().__init__(
            lead._client,
            run_id,
            lead._answers,
            approve=lead._approve,
            quiet=lead._quiet,
            shared=lead._shared,
            local=lead._local,
            work_dir=lead._work_dir,
            keeps_run=True,
        )
        self._lead = lead
        self._root_run_id = lead.run_id
        self._name = format_cell(name)

    def _show(self, event: Event) -> None:
        if event.type in ("run.completed", "run.failed", "run.cancelled", "run.timed_out"):
            result = self._client.result(self.run_id)
            text = result["error"]["message"] if result["error"] else result["output"]
            self._print_line(format_cell(": ".join(filter(None, (result["status"], text))), width=200))
        elif event.type != "run.output":
            super()._show(event)

    def _print_line(self, text: str) -> None:
        self._lead._print_line(f"[{self._name}] {text}")


def _remove_other_numbers(text: str, choices: Mapping[str, Choice]) -> str:
    """Replace the numbers in a dialog's own list of choices with dashes, where OAH shows other numbers for them."""
    lines = text.splitlines()
    renumbered = {choice.key: choice.words for key, choice in choices.items() if key != choice.key}
    for index in reversed(range(len(lines))):
        listed = _LISTED_CHOICE.fullmatch(lines[index].rstrip())
        if listed and renumbered.pop(listed["key"], None) is not None:
            lines[index] = f"- {listed['words']}"
    return "\n".join(lines)


def _summarize_failure(output: object) -> str:
    """Return the last line of a failed call's output, with a separator, or an empty text."""
    if isinstance(output, list):
        return _summarize_failure(output[-1]) if output else ""
    if isinstance(output, dict):
        status = f"exit code {output['exit_code']}" if output.get("exit_code") else None
        return _summarize_failure(next(filter(None, map(output.get, _OUTPUT_FIELDS)), status))
    lines = (line.strip() for line in reversed(_ERROR_TAG.sub("", str(output or "")).splitlines()))
    return next((f": {line}" for line in lines if line and not line.startswith("```")), "")


def _describe_repeat(event: Event) -> str:
    if event.type == "run.recovered":
        return f"attempt {event.attempt} lost its worker, and the run is queued again"
    return f"attempt {event.attempt} failed, retrying: {event.data.get('error', {}).get('message')}"
