"""The kinds of input that an attempt gives its agent.

`Prompt`, `Continue` and `Fix` get the run's attachments and output schema. The reply to a `Prompt` or a `Continue` is
the run's output, and only these two turns can sleep. The reply to a `Message` is stored with that message.
"""

from datetime import timedelta
from typing import Literal

from oah.core.model.messaging.message import AgentMessage
from oah.core.model.record import record
from oah.core.model.storage.checkpoint import Approval


@record
class Prompt:
    """The run's own input."""

    text: str


@record
class Continue:
    """A notice that replaces the run's input, because the conversation ends with that input's interrupted turn.

    `approval` is the permission that woke the sleeping run.
    """

    text: str
    approval: Approval | None = None


@record
class Message:
    """One of the session's pending messages."""

    text: str
    message: AgentMessage


@record
class Fix:
    """A request to repair the work that a check or a git hook has refused. The reply is added to the run's."""

    text: str


@record
class FollowUp:
    """A refusal's reason, a request to correct the reply, or news from other agents. It gets no attachments."""

    text: str
    cause: Literal["refusal", "output_schema", "delegation"]


@record
class Describe:
    """A request for the commit message and the pull request's texts.

    The run's work is done. The turn shows no output, takes no steering and may ask no question.
    """

    text: str
    timeout: timedelta


Turn = Prompt | Continue | Message | Fix | FollowUp | Describe
