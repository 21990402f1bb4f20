"""Helpers for tests that drive an agent without a worker."""

import threading
from datetime import timedelta

from oah.core.model.runs.question import Question
from oah.core.model.runs.step import StepReport
from oah.core.model.runs.timeout import TimeoutReason


class HeldTurn:
    """`TurnControl` test double that collects progress output.

    The turn is cancelled when any thread calls `cancel`, or when `cancel_when` appears in the output.
    """

    def __init__(self, *, cancel_when: str | None = None) -> None:
        self._cancel = threading.Event()
        self._cancel_when = cancel_when
        self.shown: list[str] = []
        self.steps: list[StepReport] = []
        self.asked: list[Question] = []
        self.answers: list[str] = []
        """Automatic answers to give, in order."""
        self.over: TimeoutReason | None = None
        """Set this to make the turn time out with the given reason."""

    def cancel(self) -> None:
        self._cancel.set()

    def cancel_requested(self) -> bool:
        return self._cancel.is_set()

    def kill_after(self) -> timedelta | None:
        return None

    def overdue(self) -> TimeoutReason | None:
        return self.over

    def idle_for(self, seen: timedelta) -> timedelta | None:
        return seen

    def answer(self, question: Question) -> str | None:
        self.asked.append(question)
        return self.answers.pop(0) if self.answers else None

    def store_steps(self) -> bool:
        return True

    def on_step(self, report: StepReport) -> None:
        self.steps.append(report)

    def on_output(self, text: str) -> None:
        self.shown.append(text)
        if self._cancel_when is not None and self._cancel_when in self.text:
            self._cancel.set()

    @property
    def text(self) -> str:
        return "".join(self.shown)

    def wait_cancelled(self, timeout: timedelta) -> bool:
        return self._cancel.wait(timeout.total_seconds())
