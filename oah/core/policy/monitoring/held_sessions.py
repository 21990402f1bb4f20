"""Report the sessions that are held because their files are missing."""

from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.model.fleet.problem import DetectedProblem, ProblemKind
from oah.core.model.sessions.session import Session
from oah.core.policy.monitoring.problems import format_command


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldSessions:
    """One workspace's open sessions that are held for missing files, oldest first. There is at least one."""

    workspace: str
    sessions: Sequence[Session]


def describe_held_sessions(found: HeldSessions) -> DetectedProblem:
    """Return the problem of a workspace's held sessions. Its command asks before it accepts their loss."""
    return DetectedProblem(
        kind=ProblemKind.SESSION_HELD,
        culprit=found.workspace,
        workspace=found.workspace,
        runs=sum(each.queued_count for each in found.sessions),
        summary=(
            f"{len(found.sessions)} session(s) of workspace {found.workspace} are held because their files are "
            f"missing, starting with {found.sessions[0].id}. Bring back their host or blobs, or accept the loss"
        ),
        commands=(format_command("session", "resume", "--missing-files", "--workspace", found.workspace),),
    )
