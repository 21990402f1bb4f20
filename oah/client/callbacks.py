"""Pass a run's text and questions to the callbacks of `Client.execute`."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from oah.client.sse import TIMEOUT_MESSAGE
from oah.core import documents
from oah.core.documents.events import AnyEvent
from oah.errors import Conflict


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
        if event["type"] == "run.output" and self.on_text is not None:
            self._await(self.on_text(event["data"]["text"]))
        elif event["type"] == "run.waiting_tool" and "question" in event["data"] and self.on_question is not None:
            self._ask(self.on_question, event["data"]["question"]["number"])
        elif event.get("restarts") and self.on_restart is not None:
            self._await(self.on_restart())

    def _await(self, result: object) -> object:
        """Return a callback's result, unless it is late. A late approval must not race with the cancellation."""
        result = self.resolve(result, self.deadline)
        if self.deadline is not None and time.monotonic() >= self.deadline:
            raise TimeoutError(TIMEOUT_MESSAGE)
        return result

    def _ask(self, on_question: OnQuestion, number: int) -> None:
        question = self.read_run()["question"]
        if question is None or question["number"] != number or question["answered"]:
            return
        answer = self._await(on_question(question))
        with suppress(Conflict):  # The question was answered elsewhere, or has ended.
            if isinstance(answer, Refusal):
                self.send_input("no", question=number, reason=answer.reason)
            elif isinstance(answer, str):
                self.send_input(answer, question=number)
            elif answer is not None:
                raise TypeError(f"on_question must return a text such as 'yes', a Refusal or None, not {answer!r}")
