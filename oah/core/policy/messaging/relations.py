"""Decide which sessions an agent may message, and which run answers for the wake that its message causes.

A session's *lineage* is the session, the one whose agent created it, and so on. Two sessions are *related* if their
lineages meet. A run *covers* a wake by being its parent, so the run's limits, actor and cancellation apply to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run, RunKind
from oah.core.model.sessions.session import Session
from oah.core.options import AUTOMATIC_REVIEW, NEEDS_RELEASE
from oah.errors import Forbidden


def require_reach(sender: Sequence[Session], recipient: Sequence[Session]) -> None:
    """Raise Forbidden `message_refused` unless an agent may message a session.

    Each argument lists a session and then its ancestors.
    """
    if not {each.id for each in sender}.isdisjoint(each.id for each in recipient):
        return
    if any(AUTOMATIC_REVIEW in each.options or NEEDS_RELEASE in each.options for each in sender):
        message = "a session that works on an outsider's text can message only its own children"
        raise Forbidden(message, code="message_refused")
    if any(each.options.get("messages_from") == "related" for each in recipient):
        raise Forbidden(f"session {recipient[0].id} accepts no messages from unrelated agents", code="message_refused")


def find_covering_run(line: Iterable[Run], recipient: Sequence[Session]) -> RunId | None:
    """Return the run that covers a message, which becomes the parent of any wake that the message causes.

    `line` has the sending run and then its ancestors. The result is the first of them that belongs to the recipient's
    session or to one of its ancestors. A wake that has a parent is skipped, so that a conversation does not deepen the
    tree of runs.
    """
    session_ids = {each.id for each in recipient}
    candidates = (run for run in line if run.kind is not RunKind.WAKE or run.parent_run_id is None)
    return next((run.id for run in candidates if run.session_id in session_ids), None)
