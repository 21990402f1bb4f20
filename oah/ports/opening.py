"""Types that describe whether an agent resumed its session's conversation."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

RESUME_REFUSED = "resume_refused"
"""Error code for a program that refuses to resume the conversation."""


class AgentKind(StrEnum):
    """How an attempt obtained its agent, stored in `run_attempts.agent`."""

    WARM = "warm"
    """The process from the previous run was reused."""
    RESUMED = "resumed"
    """A new process resumed the conversation."""
    REPAIRED = "repaired"
    """A new process resumed the conversation after the damaged end of its transcript was removed."""
    FRESH = "fresh"
    """A new process started without the context of earlier runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumeInfo:
    """Whether and how an agent resumed its conversation.

    Attributes:
        reason: One of the reasons documented on `oah.core.model.run.Attempt`.
        session_ref: The program's conversation ID, or None if not yet known.
        before: ID of the conversation that was abandoned, if any.
        resumable: Whether the profile supports resuming. If not, there is nothing to report.
    """

    kind: AgentKind = AgentKind.FRESH
    reason: str | None = None
    session_ref: str | None = None
    before: str | None = None
    resumable: bool = False
