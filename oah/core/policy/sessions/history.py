"""Decide which turns of a key's conversation its rewinds have dropped."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from typing import cast

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session, SessionState
from oah.core.options import REWOUND_TO


@dataclass(frozen=True, slots=True)
class History:
    """The turns that a conversation's agent remembers.

    Attributes:
        whole: The sessions that no rewind has replaced.
        kept_until: For each replaced session from which one of those descends, the end of its last kept run.
    """

    whole: frozenset[SessionId]
    kept_until: Mapping[SessionId, datetime]

    def is_dropped(self, run: Run) -> bool:
        """Return whether a rewind has removed a run from the conversation."""
        if run.session_id in self.whole:
            return False
        until = self.kept_until.get(run.session_id)
        return until is None or run.ended_at is None or run.ended_at > until


def find_rewind_target(session: Session) -> RunId | None:
    """Return the run after which a session begins, if it came from a rewind to one."""
    return cast(RunId | None, session.options.get(REWOUND_TO))


def trace_history(sessions: Sequence[Session], find_run: Callable[[RunId], Run | None]) -> History:
    """Follow the rewinds among a key's `sessions`, which are oldest first. `find_run` gives None for an expired run."""
    replaced = {
        earlier.id
        for earlier, later in pairwise(sessions)
        if earlier.state is not SessionState.OPEN and is_rewound(later)
    }
    by_id = {each.id: each for each in sessions}
    kept_until: dict[SessionId, datetime] = {}
    pending = [each for each in sessions if each.id not in replaced]
    while pending:
        target = find_rewind_target(pending.pop())
        run = None if target is None else find_run(target)
        if run is None or run.ended_at is None:
            continue
        if run.session_id in by_id and run.session_id not in kept_until:
            pending.append(by_id[run.session_id])
        kept_until[run.session_id] = max(run.ended_at, kept_until.get(run.session_id, run.ended_at))
    return History(frozenset(by_id.keys() - replaced), kept_until)


def is_rewound(session: Session) -> bool:
    """Return whether a session with a key came from a rewind."""
    return bool(find_rewind_target(session) or (session.home is not None and session.home.forked_from is not None))
