"""Choose the next step of an attempt whose agent is ready. `oah.worker.execution.attempt` carries the steps out."""

from enum import Enum, auto
from typing import assert_never

from oah.core.model.record import record
from oah.core.model.runs.turn import Continue, Fix, Prompt


@record
class Plan:
    """The work of one attempt.

    Attributes:
        input: None if the run only delivers messages or publishes, or if an earlier attempt has finished its turn.
        is_in_delegation: Whether the session is a lead or a lead's child.
    """

    input: Prompt | Continue | None
    has_messages: bool = False
    is_in_delegation: bool = False
    has_repository: bool = False
    publishes: bool = False


class Phase(Enum):
    """A step other than a turn that works on the run's input."""

    MESSAGES = auto()
    DELEGATION = auto()
    CHECK = auto()
    DESCRIBE = auto()
    PUBLISH = auto()


class Done(Enum):
    """The step that has just succeeded."""

    MESSAGES = auto()
    TURN = auto()
    DELEGATION = auto()
    CHECK = auto()
    ANSWER = auto()
    """The run ends without a check or a publication. It has only answered, or leaves both to a waiting run."""
    DESCRIPTION = auto()
    PUBLICATION = auto()


@record
class Refused:
    """A check or a git hook has refused the work, and the agent has a turn left to fix it."""

    prompt: str


Step = Prompt | Continue | Fix | Phase


def first_step(plan: Plan) -> Step | None:
    """Return the first step, if there is any. Messages go before a prompt, but cannot precede an open turn."""
    if plan.has_messages and not isinstance(plan.input, Continue):
        return Phase.MESSAGES
    return next_step(plan, Done.MESSAGES)


def next_step(plan: Plan, event: Done | Refused) -> Step | None:
    """Return the step that follows an event, or None if the run is complete. A step that fails ends the attempt."""
    match event:
        case Done.MESSAGES:
            return plan.input or next_step(plan, Done.TURN)
        case Done.TURN | Done.DELEGATION:
            check = Phase.CHECK if plan.has_repository else None
            return Phase.DELEGATION if event is Done.TURN and plan.is_in_delegation else check
        case Refused(prompt):
            return Fix(prompt)
        case Done.CHECK:
            return Phase.DESCRIBE if plan.publishes else None
        case Done.DESCRIPTION:
            return Phase.PUBLISH
        case Done.ANSWER | Done.PUBLICATION:
            return None
        case _:
            assert_never(event)
