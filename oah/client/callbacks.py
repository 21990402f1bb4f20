"""Pass a run's text and questions to the callbacks of `Client.execute`."""

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from oah.client.patience import TIMEOUT_MESSAGE, use_budget
from oah.core import documents
from oah.errors import Conflict, InvalidRequest
lazy from oah.core.documents.events import AnyEvent

MAX_ASKS = 3
"""How often `on_question` is called for one question whose answers are not valid."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """The answer of `on_question` that refuses a permission request. `reason` tells the agent why."""

    reason: str


Answer = str | Refusal | None
OnText = Callable[[str], object]
OnRestart = Callable[[], object]
OnQuestion = Callable[[documents.Question], Answer | Awaitable[Answer]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Callbacks:
    """The callbacks for one run. `resolve` waits for an asynchronous one, at most until the monotonic `deadline`."""

    on_text: OnText | None
    on_restart: OnRestart | None
    on_question: OnQuestion | None
    deadline: float | None
    resolve: Callable[[object, float | None], object]
    read_run: Callable[[], documents.RunDetail]
    send_input: Callable[..., object]

    def handle(self, event: AnyEvent) -> None:
        """Call the callback for an event, if there is one."""
        if event.get("restarts"):
            if self.on_restart is not None:
                self._call(self.on_restart)
        elif event["type"] == "run.output" and self.on_text is not None:
            self._call(self.on_text, event["data"]["text"])
        elif event["type"] == "run.waiting_tool" and "question" in event["data"] and self.on_question is not None:
            self._ask(self.on_question, event["data"]["question"]["number"])

    def _call(self, callback: Callable[..., object], *arguments: object) -> object:
        """Call a callback and return its result. Raises TimeoutError if the deadline has passed by then.

        The late result is dropped, so that an approval cannot race with the run's cancellation.
        """
        with use_budget(None):  # The callback's own requests are not part of the wait.
            result = self.resolve(callback(*arguments), self.deadline)
        if self.deadline is not None and time.monotonic() >= self.deadline:
            raise TimeoutError(TIMEOUT_MESSAGE)
        return result

    def _ask(self, on_question: OnQuestion, number: int) -> None:
        for asked in range(1, MAX_ASKS + 1):
            question = self.read_run()["question"]
            if question is None or question["number"] != number or question["answered"]:
                return
            answer = self._call(on_question, question)
            try:
                self._send(answer, number)
            except InvalidRequest as error:
                if asked == MAX_ASKS:
                    error.message = f"{error.message}; the last of {MAX_ASKS} answers was {str(answer)[:80]!r}"
                    error.args = (error.message,)
                    raise
            else:
                return

    def _send(self, answer: object, number: int) -> None:
        with suppress(Conflict):  # The question has ended, or was answered elsewhere or by an earlier try.
            if isinstance(answer, Refusal):
                self.send_input("no", question=number, reason=answer.reason)
            elif isinstance(answer, str):
                self.send_input(answer, question=number)
            elif answer is not None:
                raise TypeError(f"on_question must return a text such as 'yes', a Refusal or None, not {answer!r}")


def ask_in_terminal(question: documents.Question) -> str:
    """Show a question with its choices, and read the answer from standard input. Pass this as `on_question`.

    Args:
        question: The agent's question.

    Returns:
        The line that was typed.
    """
    choices = [f"  {choice['key']}: {choice['words']}" for choice in question["choices"]]
    text = "\n".join([question["text"], *choices, "Your answer: "])
    return input("".join(each if each.isprintable() or each == "\n" else ascii(each)[1:-1] for each in text))
