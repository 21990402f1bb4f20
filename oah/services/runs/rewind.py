"""Rewind the conversation that a session key names to the end of an earlier run.

A *session key* is the caller's own name for an open session. Rewinding forks the session, moves the key to the fork and
closes the original session. The original keeps its runs, events and files.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import cast

from oah.core.model.ids import RunId
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import Session
from oah.core.options import REWOUND_TO, SessionOptions
from oah.core.policy.access import admission
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.ports.store.types import Idempotency, RunFilter
from oah.services.runs.fork import ForkSession, require_own_directory
from oah.services.runs.sessions import hash_request


@dataclass(frozen=True, slots=True)
class RewindSession:
    """Moves a session's key to a fork of an earlier state, and closes the session.

    The fork has the session's current settings, and the conversation and files of the chosen run.
    """

    fork: ForkSession

    def __call__(self, session: Session, run_id: RunId | None, key: str | None, *, by: str) -> tuple[Session, bool]:
        """Rewind to the end of a run, by default the latest completed run.

        `key` is an idempotency key, not the session key. Returns the fork, and whether `key` was used before. Raises
        the errors of `ForkSession`, InvalidRequest, or Conflict `session_busy`, `session_key_taken` or
        `snapshot_unavailable`.
        """
        if session.key is None:
            raise InvalidRequest(f"session {session.id} has no key to move", hint="fork it without rewind")
        require_own_directory(session)
        once = None
        if key:
            admission.validate_idempotency_key(key)
            once = Idempotency(key, hash_request({"rewind": [session.id, run_id]}))
        target = run_id or self._find_last_completed(session)
        origin = session if target is None else self._find_origin(session, target)
        new = self.fork.derive(session, by=by)
        if target is not None:
            new = replace(new, options=cast(SessionOptions, {**new.options, REWOUND_TO: target}))
        store = partial(self.fork.sessions.move_key, session.id, session.key, once=once, by=by)
        stored = self.fork.create(new, origin, self.fork.choose_earlier_snapshot(origin, target), store)
        self.fork.copy_uploads(session, stored)
        return stored, stored.id != new.id

    def _find_last_completed(self, session: Session) -> RunId | None:
        """Return the session's latest completed run.

        If the session came from a rewind and has completed no run since, return the run to which it was rewound.
        None means that no run has ever completed. Raises Conflict if retention may have deleted the run.
        """
        completed = RunFilter(session_id=session.id, status=(RunStatus.COMPLETED,), limit=1)
        for run in self.fork.runs.list_runs(completed).items:
            return run.id
        if self.fork.sessions.has_expired_runs(session.id):
            raise _refuse_expired(session)
        earlier = cast(RunId | None, session.options.get(REWOUND_TO))
        try:
            return None if earlier is None else self.fork.runs.get_run(earlier, session.workspace_id).id
        except NotFound:
            raise _refuse_expired(session) from None

    def _find_origin(self, session: Session, run_id: RunId) -> Session:
        """Return the session in which a run executed, or raise NotFound if it belongs to another conversation.

        That may be another session than `session`, because each rewind moves the key to a new one.
        """
        run = self.fork.runs.get_run(run_id, session.workspace_id)
        origin = self.fork.sessions.get_session(run.session_id, session.workspace_id)
        if (origin.key, origin.lane.profile, origin.cwd) != (session.key, session.lane.profile, None):
            raise NotFound(f"run {run_id} does not belong to the conversation of session {session.id}")
        return origin


def _refuse_expired(session: Session) -> Conflict:
    return Conflict(
        f"retention has deleted the last good state of session {session.id}, so nothing was changed",
        code="snapshot_unavailable",
        hint="send another message, or close the session to start an empty conversation under its key",
    )
