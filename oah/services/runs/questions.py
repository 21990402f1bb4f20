"""Validate and store answers to an agent's questions, then notify the owning worker.

The run resumes when its worker has a free slot. An invalid answer is rejected with the list of valid choices.
"""

import contextlib
from dataclasses import dataclass

from oah.core.model.runs.question import Question, question_from_dict
from oah.core.model.runs.run import Run, Step
from oah.core.policy.access import admission
from oah.errors import InvalidRequest, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import RunStore
from oah.ports.store.runs.questions import QuestionStore
from oah.ports.store.runs.steps import RunCaller

ONLY_REFUSALS = "only a refusal of a permission request can have a reason"


@dataclass(frozen=True, slots=True)
class QuestionService:
    """Question operations for one caller and one run."""

    question_store: QuestionStore
    run_store: RunStore
    broker: Broker
    rules: admission.AdmissionRules
    inside: RunCaller

    def question(self) -> Step | None:
        """Return the agent's open question, if any. Raises `NotFound`."""
        return self.question_store.get_open_question(self.inside)

    def answer(self, question_step: Step, text: str, *, number: int | None, reason: str | None = None) -> Run:
        """Store an answer and return the run, which now waits for a slot.

        `number` identifies the question; None means the current one. Raises `InvalidRequest` (`answer_unfit`) or
        `Conflict` (`question_over`, `already_answered`, `run_not_waiting`).
        """
        question = question_from_dict(question_step.data["question"])
        admission.validate_run_input(text, self.rules)
        admission.validate_typed_text(text)
        if reason is not None:
            admission.validate_typed_text(admission.validate_run_input(reason, self.rules))
        elif (reason := question.read_refusal(text)) is not None:
            text = "no"
        if number in (None, question_step.number):
            _require_fit(question, text, reason)
        chosen = question.match_choice(text)
        given = text if chosen is None else chosen.key
        owner = self.question_store.answer_question(
            self.inside, question_step.number if number is None else number, given, reason=reason
        )
        if owner is not None:
            with contextlib.suppress(Unavailable):
                self.broker.notify_workers([owner])
        return self.run_store.get_run(self.inside.run_id, self.inside.workspace_id)


def _require_fit(question: Question, text: str, reason: str | None) -> None:
    if not question.accepts(text):
        raise InvalidRequest(
            "the answer is not valid for the agent's question", code="answer_unfit", hint=_format_choices(question)
        )
    if reason is not None and not question.is_refusal(text):
        hint = "answer `no`, or leave the reason out" if question.is_refusal("no") else _format_choices(question)
        raise InvalidRequest(ONLY_REFUSALS, code="answer_unfit", hint=hint)


def _format_choices(question: Question) -> str:
    """Describe the valid answers for an error hint."""
    offered = [f"{choice.key} ({choice.words})" for choice in question.choices]
    return "; ".join([*offered, *(["any text"] if question.free else [])])[:2_000]
