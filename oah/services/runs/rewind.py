"""Rewind the conversation that a session key names to the end of an earlier run.

A *session key* is the caller's own name for an open session. Rewinding forks the session, moves the key to the fork and
closes the original session. The original keeps its finished runs, its events and its files. Its schedules and the runs
that have not started follow the key.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import cast

from oah.core.model.ids import EpochId, RunId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.model.storage.home import EMPTY_SNAPSHOT
from oah.core.options import REWOUND_TO, SessionOptions
from oah.core.policy.access import admission
from oah.core.policy.sessions.history import History, find_rewind_target, trace_history
from oah.errors import Conflict, InvalidRequest, LeaseError, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.store import Store
from oah.ports.store.types import Idempotency, Rewound
from oah.services.dispatch.placement import SessionPlacement
from oah.services.runs.files import SessionFiles
from oah.services.runs.fork import ForkSession, require_own_directory
from oah.services.runs.sessions import close_warm_agent, hash_request
from oah.services.runs.submit import enqueue_accepted


@dataclass(frozen=True, slots=True, kw_only=True)
class RewindSession:
    """Moves a session's key to a fork of an earlier state, and closes the session.

    The fork has the session's current settings, and the conversation and files of the chosen run.
    """

    store: Store
    broker: Broker
    epoch: Callable[[], EpochId | None]
    fork: ForkSession
    files: SessionFiles

    def __call__(self, session: Session, run_id: RunId | None, key: str | None, *, by: str) -> tuple[Rewound, bool]:
        """Rewind to the end of a run, by default the latest completed run.

        `key` is an idempotency key, not the session key. Returns the result, and whether `key` was used before. Raises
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
        target, origin, snapshot = self._choose_state(session, run_id)
        new = self.fork.derive(session, by=by)
        if target is not None:
            new = replace(new, options=cast(SessionOptions, {**new.options, REWOUND_TO: target}))
        uploads, unreadable = self.files.read_carried(session, target)
        with self.fork.copying(new, origin, snapshot) as copy:
            rewound = self.store.sessions.move_key(session.id, session.key, copy, uploads, once=once, by=by)
        if rewound.session.id != new.id:
            self.fork.discard(new)
            return rewound, True
        self._enqueue(session, rewound)
        close_warm_agent(self.store.commands, self.broker, session.id, by=by)
        return replace(rewound, missing_uploads=[*unreadable, *rewound.missing_uploads]), False

    def _enqueue(self, source: Session, rewound: Rewound) -> None:
        """Tell Redis about the moved runs. After a failure, the relay does so."""
        if not rewound.moved:
            return
        with suppress(Unavailable, LeaseError):
            last_event = self.store.sessions.get_session(source.id, None).event_seq
            self.broker.publish_event_hints([(source.id, last_event)])
            if (epoch := enqueue_accepted(self.broker, self.store, self.epoch(), rewound.moved)) is not None:
                placement = SessionPlacement(self.store, self.broker)
                placement.follow_holds(epoch, [rewound.session.id] if rewound.session.holds else [])
                placement.mark_enqueued(epoch, [each.run.id for each in rewound.moved])

    def _choose_state(self, session: Session, run_id: RunId | None) -> tuple[RunId | None, Session, str]:
        """Return the run to rewind to, a session that has its snapshot, and that snapshot's key.

        A session that has completed no run returns to the state from which it began, which is empty unless it came from
        a rewind. Raises Conflict if retention may have deleted the state.
        """
        if target := run_id or self.fork.sessions.find_last_completed(session.id):
            return self._locate(session, target)
        if self.fork.sessions.has_lost_history(session.id):
            raise _refuse_expired(session)
        earlier = find_rewind_target(session)
        if earlier is None:
            return None, session, EMPTY_SNAPSHOT
        if inherited := self.fork.snapshots.find_inherited(session.id):
            return earlier, session, inherited
        try:
            return self._locate(session, earlier)
        except NotFound:
            raise _refuse_expired(session) from None

    def _locate(self, session: Session, run_id: RunId) -> tuple[RunId, Session, str]:
        origin = self._find_origin(session, run_id)
        return run_id, origin, self.fork.choose_snapshot(origin, run_id)

    def _find_origin(self, session: Session, run_id: RunId) -> Session:
        """Return the session in which a run executed, or raise NotFound if it belongs to another conversation.

        That may be another session than `session`, because each rewind moves the key to a new one.
        """
        run = self.fork.runs.get_run(run_id, session.workspace_id)
        origin = self.fork.sessions.get_session(run.session_id, session.workspace_id)
        if (origin.key, origin.lane.profile, origin.cwd) != (session.key, session.lane.profile, None):
            raise NotFound(f"run {run_id} does not belong to the conversation of session {session.id}")
        return origin


def read_history(store: Store, workspace_id: WorkspaceId, key: str) -> History:
    """Return the turns that a key's rewinds have kept."""

    def find_run(run_id: RunId) -> Run | None:
        with suppress(NotFound):
            return store.runs.get_run(run_id, workspace_id)
        return None

    return trace_history(store.sessions.list_conversation(workspace_id, key), find_run)


def _refuse_expired(session: Session) -> Conflict:
    return Conflict(
        f"retention has deleted the last good state of session {session.id}, so nothing was changed",
        code="snapshot_unavailable",
        hint="send another message, or close the session to start an empty conversation under its key",
    )
