"""Decide whether a finished turn needs another: for the reason of a refusal, or for valid structured output."""

from collections.abc import Iterable, Sequence

from oah.core.model.runs.run import Step
from oah.core.model.runs.turn import FollowUp

MAX_CORRECTIONS = 2
"""How often one attempt asks again for a reply that satisfies the output schema."""
REFUSAL_START = "[OAH] The user refused a tool call, and said: "
CORRECTION_START = "[OAH] Your last reply was rejected, because "


def explain_refusals(reasons: Sequence[str]) -> str:
    """Return the text that passes the reasons of refusals to an agent."""
    return "\n".join([*(REFUSAL_START + reason for reason in reasons), "Continue the request accordingly."])


def list_refusal_reasons(steps: Iterable[Step], attempt: int) -> list[str]:
    """Return the reasons that users gave for refusing tool calls during an attempt."""
    answers = (step.data.get("answer", {}) for step in steps if step.attempt == attempt and _is_question(step))
    return [answer["reason"] for answer in answers if "reason" in answer]


def _is_question(step: Step) -> bool:
    return step.kind == "wait" and "question" in step.data


class FollowUps:
    """The follow-up turns that one attempt still owes its agent."""

    def __init__(self) -> None:
        self.reasons: list[str] = []
        """Reasons of refusals that the agent has not received."""
        self._corrections = 0

    def take(self, schema_error: str | None) -> FollowUp | None:
        """Return the next follow-up turn to send after a reply, or None if none is due.

        A user's reasons for refusing tool calls come before a correction for `schema_error`, because they may change
        the work.
        """
        if self.reasons:
            text = explain_refusals(self.reasons)
            self.reasons.clear()
            return FollowUp(text, "refusal")
        if schema_error is None or self._corrections == MAX_CORRECTIONS:
            return None
        self._corrections += 1
        advice = "Do not repeat your work. If you could not do it, say so instead of inventing values."
        return FollowUp(f"{CORRECTION_START}{schema_error}\n{advice}", "output_schema")
