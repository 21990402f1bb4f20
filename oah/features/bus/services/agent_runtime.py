"""Turn bus requests into runs, and ended runs into responses.

A run is created in the transaction that consumes its request. Workers do nothing for the bus: this runtime queries for
ended runs while it has open requests.
"""

import hashlib
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from oah.bus.consumer import Delivery, drop_overtaking
from oah.bus.frames import Signer, build_expiry, build_response, encode_frame
from oah.bus.pacing import IDLE, PROGRESSED, WAITING
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.records import Arrival, Completion, EndedRun, InboxMessage, Outgoing, RouteKey
from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.messaging.bus import (
    AGENTS,
    BATCH_SIZE,
    REQUEST_ID_KEY,
    RESPONSE_STREAM,
    ROUTE_LABEL,
    Envelope,
    MessageKind,
    ProgressState,
    ResponseStatus,
    from_microseconds,
    to_microseconds,
)
from oah.core.model.sessions.session import Session
from oah.core.policy.access import admission
from oah.core.specs.run import BusRun
from oah.core.specs.session import BusSession
from oah.errors import Conflict, LeaseError, OahError, RequestError, Unauthorized, Unavailable
from oah.features.bus.sql.repository import BusRepository
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.store import Store
from oah.ports.store.types import NewRun, SubmitLimits
from oah.services.runs import sessions, submit
from oah.services.runs.cancel import cancel_many

ACTOR = "bus"
"""The actor of a message without an API key."""
SCAN_PAUSE_FACTOR = 20
"""After a scan for ended runs that did not fill a batch, wait this many times its duration."""
MAX_SCAN_PAUSE_SECONDS = 1.0


@dataclass(slots=True, kw_only=True)
class AgentRuntime:
    """Serves event bus requests by submitting a run for each request and responding with the run's result.

    A *runtime* is a bus participant that executes requests. This runtime is built into OAH and serves the agent
    profiles. It polls SQL for ended runs, so the bus causes no extra work for workers or for other runs.
    """

    store: Store
    inbox: SqlInbox
    broker: Broker
    clock: Clock
    ids: Ids
    signer: Callable[[], Signer]
    epoch: Callable[[], EpochId | None]
    rules: admission.AdmissionRules
    limits: SubmitLimits
    pool: str
    _scan_at: float = field(default=float("-inf"), init=False)

    @property
    def _bus(self) -> BusRepository:
        return self.store.open(BusRepository)

    def admit(self, deliveries: Sequence[Delivery]) -> list[Arrival]:
        """Accept only messages that a relay has signed, so that broker access alone cannot start a run."""
        signer, error = self.signer(), Unauthorized("the message was not forwarded by a relay")
        return [
            each.as_work()
            if signer.has_signed(each.frame) and each.frame.envelope.status is None
            else each.as_poison(error)
            for each in drop_overtaking(self.inbox, deliveries)
        ]

    def step(self) -> timedelta:
        """Apply cancellations, start one batch of runs and answer one batch of ended runs."""
        if not self.inbox.has_open():
            return IDLE
        ready = self.inbox.ready()
        if requests := [message for message in ready if message.envelope.kind is MessageKind.REQUEST]:
            self._start(requests)
        if cancels := [message for message in ready if message.envelope.kind is MessageKind.CANCEL]:
            self._cancel(cancels)
        return PROGRESSED if self._answer_ended() or ready else WAITING

    def _cancel(self, cancels: Sequence[InboxMessage]) -> None:
        waiting = [request for request in self._find_related(cancels, MessageKind.REQUEST) if request.target is None]
        self.inbox.complete([self._answer_cancelled(request) for request in waiting])
        # Query again: another process may have started a run in the meantime.
        started = self._find_related(cancels, MessageKind.REQUEST)
        actors = {message.key: message.envelope.actor or ACTOR for message in cancels}
        for by in sorted(set(actors.values())):
            run_ids = [RunId(each.target) for each in started if each.target and actors[each.key] == by]
            cancel_many(self.store, self.broker, self.epoch(), run_ids, None, by=by)
        self._dismiss_quarantined(actors)
        self.inbox.complete([Completion(message) for message in cancels])

    def _dismiss_quarantined(self, actors: Mapping[tuple[str, str], str]) -> None:
        """End the quarantine of cancelled requests' runs, so that no requeue executes them."""
        for key, (state, run_id) in self._bus.find_progress({key[1] for key in actors}).items():
            if key in actors and run_id is not None and state is ProgressState.QUARANTINED:
                with suppress(RequestError):  # An operator was faster.
                    self.store.dead_letters.dismiss_run(RunId(run_id), None, by=actors[key])

    def _find_related(self, messages: Sequence[InboxMessage], kind: MessageKind) -> list[InboxMessage]:
        keys = {message.key for message in messages}
        return [found for found in self.inbox.find(kind, {key[1] for key in keys}) if found.key in keys]

    def _start(self, requests: Sequence[InboxMessage]) -> None:
        now = to_microseconds(self.clock.now())
        cancelled = {message.key for message in self._find_related(requests, MessageKind.CANCEL)}
        live, answers = [], []
        for request in requests:
            if request.key in cancelled:
                answers.append(self._answer_cancelled(request))
            elif request.envelope.is_expired(now):
                answers.append(self._answer(request, build_expiry(request.envelope, source=AGENTS)))
            else:
                live.append(request)
        runs, rejections = self._prepare_runs(live)
        answers += rejections
        accepted, refused = self._bus.start_runs(runs, self.limits)
        with suppress(Unavailable, LeaseError):  # The controller enqueues committed runs that Redis has missed.
            if epoch := submit.enqueue_accepted(self.broker, self.store, self.epoch(), accepted):
                self.store.submissions.mark_enqueued([each.run.id for each in accepted if not each.replayed], epoch)
        self.inbox.complete([*answers, *(self._reject(request, error) for request, error in refused)])

    def _prepare_runs(
        self, requests: Sequence[InboxMessage]
    ) -> tuple[list[tuple[InboxMessage, NewRun]], list[Completion]]:
        """Return an unsaved run for each valid request, and a rejection for each invalid request.

        Requests with the same workspace, agent and `route` share a session. If that session does not exist, it is
        created here, but only for a valid request.
        """
        session_ids = self._bus.find_sessions({_route_key(request) for request in requests})
        proposed: dict[RouteKey, Session] = {}
        valid, runs, rejections = [], [], []
        for request in requests:
            key, session = _route_key(request), None
            try:
                if request.envelope.session or not (key in session_ids or key in proposed):
                    session = self._prepare_session(request)
                new = None if key in session_ids else proposed.get(key, session)
                run = self._prepare_run(request, new.id if new else session_ids[key], new)
            except RequestError as error:
                rejections.append(self._reject(request, error))
                continue
            if session is not None and key not in session_ids:
                proposed.setdefault(key, session)
            valid.append((request, session, run))
        if proposed:
            session_ids |= self._bus.create_sessions(proposed)
        for request, session, run in valid:
            session_id = session_ids[_route_key(request)]
            if session is not None and (conflict := self._find_conflict(request.envelope, session, session_id)):
                rejections.append(self._reject(request, conflict))
            else:
                runs.append((request, run if run.session_id == session_id else replace(run, session_id=session_id)))
        return runs, rejections

    def _find_conflict(self, envelope: Envelope, requested: Session, session_id: SessionId) -> Conflict | None:
        """Return a `Conflict` if the route's existing session differs in a setting that the request specifies."""
        if requested.id == session_id or not envelope.session:
            return None
        wanted, actual = _settings(requested), _settings(self.store.sessions.get_session(session_id, None))
        named = envelope.session.items()
        if names := [name for name, value in named if _differs(name, value, wanted.get(name), actual.get(name))]:
            message = f"the route's session {session_id} differs in {', '.join(names)}: close it or use another route"
            return Conflict(message, code="session_conflict")
        return None

    def _prepare_session(self, message: InboxMessage) -> Session:
        envelope = message.envelope
        spec = BusSession.parse(envelope.session or {}, "session")
        fields = {
            "agent": envelope.capability,  # The relay has checked it.
            "pool": spec.pool or (None if self.pool == sessions.DEFAULT_POOL else self.pool),
            "title": spec.title or envelope.route[: self.rules.title_bytes // 4],
            "labels": {**spec.labels, ROUTE_LABEL: envelope.route},
        }
        spec, workspace = spec.model_copy(update=fields), WorkspaceId(message.workspace)
        by = envelope.actor or ACTOR
        return sessions.prepare(
            self.store, self.clock, self.ids, spec, workspace_id=workspace, agents=None, rules=self.rules, by=by
        )

    def _prepare_run(self, message: InboxMessage, session_id: SessionId, proposed: Session | None) -> NewRun:
        envelope = message.envelope
        spec = BusRun.parse(envelope.run or {}, "run")
        fields = {
            "input": envelope.payload,
            "deadline": None if envelope.deadline is None else from_microseconds(envelope.deadline),
            "metadata": {**spec.metadata, REQUEST_ID_KEY: envelope.correlation_id, "trace_id": envelope.trace_id},
        }
        submit.check_agent_options(
            spec, self.rules, lambda: proposed or self.store.sessions.get_session(session_id, None)
        )
        run = submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            spec.model_copy(update=fields),
            session_id=session_id,
            workspace_id=WorkspaceId(message.workspace),
            rules=self.rules,
            by=envelope.actor or ACTOR,
        )
        if envelope.idempotency_key == envelope.correlation_id:
            return run
        # An explicit key also matches a request from another caller of the workspace, which has another id.
        content = envelope.payload + (f"\0{json.dumps(envelope.run, sort_keys=True)}" if envelope.run else "")
        request_hash = hashlib.sha256(content.encode()).hexdigest()
        return replace(run, idempotency_key=f"bus {envelope.idempotency_key}", request_hash=request_hash)

    def _answer_ended(self) -> bool:
        started = self.clock.monotonic()
        if started < self._scan_at:
            return False
        ended = self._bus.ended_runs()
        if len(ended) < BATCH_SIZE:
            now = self.clock.monotonic()
            self._scan_at = now + min((now - started) * SCAN_PAUSE_FACTOR, MAX_SCAN_PAUSE_SECONDS)
        return self.inbox.complete([self._answer(run.request, _build_run_response(run)) for run in ended]) > 0

    def _answer_cancelled(self, request: InboxMessage) -> Completion:
        return self._answer(request, build_response(request.envelope, ResponseStatus.CANCELLED, source=AGENTS))

    def _reject(self, request: InboxMessage, error: OahError) -> Completion:
        response = build_response(
            request.envelope, ResponseStatus.REJECTED, source=AGENTS, error_code=error.code, error_message=error.message
        )
        return self._answer(request, response)._replace(error=error)

    def _answer(self, request: InboxMessage, response: Envelope) -> Completion:
        return Completion(request, Outgoing(RESPONSE_STREAM, response, encode_frame(response, self.signer())))


def _settings(session: Session) -> dict[str, object]:
    """Return the session fields that affect execution. The title, labels and metadata are left out."""
    columns = {name: getattr(session, name) for name in ("cwd", "worktree", "env", "wake")}
    return {**session.options, **columns, "pool": session.lane.pool}


def _differs(name: str, named: Any, wanted: Any, actual: Any) -> bool:
    """Compare a setting, without the parts that the defaults or a stored repository have added to the request."""
    if name in ("env", "repository") and isinstance(named, dict) and wanted and actual:
        return any(wanted.get(key) != actual.get(key) for key, value in named.items() if value is not None)
    return named is not None and (name, named) != ("env", {}) and wanted != actual


def _route_key(request: InboxMessage) -> RouteKey:
    return RouteKey(request.workspace, request.envelope.capability, request.envelope.route)


def _build_run_response(run: EndedRun) -> Envelope:
    return build_response(
        run.request.envelope,
        ResponseStatus(run.status or ResponseStatus.FAILED),
        source=AGENTS,
        output=run.output,
        truncated=run.truncated,
        run_id=run.request.target,
        error_code=run.error_code,
        error_message=run.error_message,
    )
