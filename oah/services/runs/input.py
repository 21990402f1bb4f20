"""Deliver a user's input to a waiting run, as the answer to its question or as typed text."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run
from oah.errors import Conflict
from oah.ports.clock import Ids
from oah.services.runs import steer
from oah.services.runs.questions import ONLY_REFUSALS, QuestionService
from oah.services.runs.steps import INPUT_POLL_INTERVAL, StepService


@dataclass(frozen=True, slots=True)
class InputReceipt:
    """The run after it received input. `question` is the number of the question that was answered, if any."""

    run: Run
    delivery: str
    question: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class InputService:
    """Sends input to one run for one caller."""

    questions: QuestionService
    steps: StepService
    ids: Ids
    reserve_wait: Callable[[], AbstractContextManager[None]]
    """Reserves capacity to block until the worker responds, or raises `LimitReached` or `Unavailable`."""
    sleep: Callable[[float], object]

    def send(self, text: str, *, question: int | None = None, reason: str | None = None) -> InputReceipt:
        """Answer the pending question, or type the text if the run declared the wait itself.

        Raises:
            Conflict: If the run is not waiting, or `question` is not the pending question.
        """
        pending = self.questions.question()
        if pending is not None:
            run = self.questions.answer(pending, text, number=question, reason=reason)
            return InputReceipt(run, "accepted", question or pending.number)
        if question is not None:
            raise Conflict(f"question {question} is not pending", code="question_over")
        if reason is not None:
            raise Conflict(f"the run has no open question, and {ONLY_REFUSALS}", code="run_not_waiting")
        with self.reserve_wait():
            run, delivery = self.steps.send_input(
                text,
                RunId(self.ids.new("run")),
                lambda: self.sleep(INPUT_POLL_INTERVAL.total_seconds()),
                tries=steer.DELIVERY_TIMEOUT // INPUT_POLL_INTERVAL,
            )
        return InputReceipt(run, delivery)
