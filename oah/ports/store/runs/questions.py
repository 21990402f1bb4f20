"""Store interface for questions that suspend a run until they are answered.

A question is an open `wait` step in `run_steps`, identified by run and step number. While it is open, the run is
`waiting_tool` and its owner row is parked. The agent stays alive on its worker without using a slot.
A run that sleeps has neither an agent nor an owner; see `oah.adapters.sql.runs.sleep`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Protocol

from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.run import Step
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.types import RunFence, RunTransitionResult

TERMINAL_ACTOR = "terminal"
"""Actor recorded when a question leaves the screen, answered at the terminal or by the program's own countdown."""


@dataclass(frozen=True, slots=True)
class NewQuestion:
    """A question that has suspended a turn.

    `question` is serialized by `oah.core.model.runs.question`. `key` makes the write idempotent, and `timeout` limits
    the wait for an answer.
    """

    fence: RunFence
    key: str
    reason: str
    question: Mapping[str, Any]
    timeout: timedelta | None = None


@dataclass(frozen=True, slots=True)
class RecordedQuestion:
    """Result of recording a question. `number` is its step number, or 0 if fenced out."""

    after: RunTransitionResult
    number: int = 0


@dataclass(frozen=True, slots=True)
class ResumedAnswer:
    """The answer that resumed a run. `event_number` is 0 if the event had already been written."""

    answer: str
    by: str
    event_number: int = 0
    reason: str | None = None
    """The text for the agent that came with a refusal."""


class QuestionStore(Protocol):
    """Persists questions and answers. Every write is fenced by the attempt and holds the session lock."""

    def record_questions(self, questions: Sequence[NewQuestion]) -> list[RecordedQuestion]:
        """Move runs to `waiting_tool`, park their owner rows and emit `run.waiting_tool`. Idempotent by key."""
        ...

    def get_open_question(self, caller: RunCaller) -> Step | None:
        """Return the run's open question step, if any. Raises NotFound."""
        ...

    def answer_question(
        self, caller: RunCaller, number: int, answer: str, *, reason: str | None = None
    ) -> WorkerId | None:
        """Record the answer and return the run's owner, which resumes the run when it has a free slot.

        Raises NotFound, or Conflict `run_not_waiting`, `question_over` or `already_answered`.
        """
        ...

    def withdraw_question(self, fence: RunFence, number: int) -> bool:
        """Refuse further answers to an open question, except from the terminal. Idempotent.

        Returns False if the question has an answer, is closed or belongs to another attempt.
        """
        ...

    def resume_answered(self, worker_id: WorkerId, waits: Sequence[tuple[RunFence, int]]) -> list[ResumedAnswer | None]:
        """Move answered runs back to `running`, unpark their owner rows and emit `run.resumed`.

        Returns None for a run that is unanswered or no longer owned by this worker. Idempotent.
        """
        ...

    def record_sleep(
        self, fence: RunFence, number: int, call: str, *, has_hooks: bool = False, checkpoint: str = ""
    ) -> RunTransitionResult:
        """End the attempt of a run whose processes are gone, and leave its question open. `call` is a digest.

        `checkpoint` is the key of the checkpoint that was taken after those processes had ended, if any.
        A run that has resumed meanwhile is released instead. A repeated call is not applied.
        """
        ...

    def wake_runs(self, *, limit: int, everyone: bool = False) -> list[tuple[SessionId, RunId, int]]:
        """Queue sleeping runs that have an answer, and end those that are stopped or past their deadline.

        With `everyone`, sleeping runs without an answer are queued too. Returns the session, the ID and the latest
        event number of each affected run.
        """
        ...

    def list_tied_workers(self) -> set[WorkerId]:
        """Return the workers on which runs fell asleep that no other host can restore."""
        ...

    def record_auto_answer(self, fence: RunFence, data: Mapping[str, Any]) -> int:
        """Emit `run.answered` for an automatic answer. Return the event number, or 0 if fenced out."""
        ...
