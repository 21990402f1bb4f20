"""Validate bus messages and forward them to their receivers.

A message travels in two *hops*: from its sender to the relay, and from the relay to its receiver. The receiver of a
request is a *runtime*, which executes the request and sends a response.

A message is identified by its workspace, correlation id and kind. One transaction stores the message as RECEIVED and
adds its second hop to the outbox. The relay acknowledges the broker entry afterwards. The inbox row becomes CONSUMED
when the second hop is ACKED. After a crash, either hop can arrive twice.

A *route* names a sequence of requests that must run in order. A request's `after` names the previous unanswered request
of its route. If the two requests go to different runtimes, the relay removes `after`, because the second runtime never
sees the first request.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cache

from oah.bus.consumer import Delivery
from oah.bus.frames import Signer, build_expiry, build_response, encode_frame
from oah.bus.pacing import IDLE, PROGRESSED, WATCHING
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.records import Arrival, InboxMessage, Outgoing, RequestProgress
from oah.core.model.messaging.bus import (
    AGENTS,
    RELAY,
    Envelope,
    InboxState,
    MessageKind,
    ProgressState,
    ResponseStatus,
    delivery_stream,
    reply_stream,
    to_microseconds,
)
from oah.errors import Forbidden, InvalidRequest, NotFound, RequestError, Unauthorized
from oah.features.bus.services.authorization import BatchAuthorizer
from oah.features.bus.sql.repository import BusRepository
from oah.ports.clock import Clock


@dataclass(frozen=True, slots=True, kw_only=True)
class Relay:
    """Decides whether each bus message is forwarded or rejected. The inbox then suppresses duplicates.

    The sender must have access to the message's workspace. A request must be within its deadline, and name a capability
    that a runtime serves. A response or a cancellation must match a known request.
    """

    store: BusRepository
    inbox: SqlInbox
    clock: Clock
    signer: Callable[[], Signer]
    """Returns the signer that the relay shares with the built-in runtime."""
    authorizer: Callable[[], BatchAuthorizer]
    is_agent: Callable[[str], bool]
    max_age: timedelta | None
    """The retention period. An older request is refused, because it could be a duplicate whose row is gone."""

    def admit(self, deliveries: Sequence[Delivery]) -> list[Arrival]:
        """Validate the deliveries in order, and return the inbox records with the messages to send in turn."""
        batch = _Batch(self, deliveries)
        return [arrival for delivery in deliveries if (arrival := batch.admit(delivery)) is not None]

    def is_suspended(self, stream: str) -> bool:
        """Return whether the stream leads to a custom runtime whose key has been revoked or has expired."""
        address = stream.removeprefix(delivery_stream(""))
        signer_id = None if address in (stream, AGENTS) else self.store.find_runtime_signer(address)
        return signer_id is not None and self.authorizer().is_revoked(signer_id)

    def expire_overdue(self) -> timedelta:
        """Send an EXPIRED response for each request whose custom runtime has missed the deadline.

        A later response from that runtime counts as a duplicate. Returns the pause before the next call.
        """
        if not self.inbox.has_open():
            return IDLE
        arrivals = []
        for request in self.inbox.overdue():
            reason = "no response arrived by the deadline; the request may have been executed"
            response = build_expiry(request.envelope, source=RELAY, reason=reason)
            arrivals.append(_forward_response(encode_frame(response), 0, response, request))
        if not arrivals:
            return WATCHING
        self.inbox.receive(arrivals)
        return PROGRESSED


class _Batch:
    """The lookups for one batch, updated as its messages are admitted."""

    def __init__(self, relay: Relay, deliveries: Sequence[Delivery]) -> None:
        self._relay = relay
        self._signer = relay.signer()
        self._authorizer = relay.authorizer()
        now = relay.clock.now()
        self._now = to_microseconds(now)
        self._oldest = self._now - relay.max_age.total_seconds() * 1e6 if relay.max_age else 0
        self._find_runtime = cache(self._load_runtime)
        envelopes = [delivery.frame.envelope for delivery in deliveries]
        self._predecessors = relay.inbox.find_targets({each.after for each in envelopes if each.after})
        related = {envelope.correlation_id for envelope in envelopes if envelope.kind is not MessageKind.REQUEST}
        found = relay.inbox.find(MessageKind.REQUEST, related)
        self._requests = {(request.workspace, request.envelope.correlation_id): request for request in found}
        self._targets = {key: request.target for key, request in self._requests.items()}
        asked = {envelope.correlation_id for envelope in envelopes if envelope.kind is MessageKind.PROGRESS}
        self._progress = relay.store.find_progress(asked) if asked else {}

    def admit(self, delivery: Delivery) -> Arrival | None:
        envelope = delivery.frame.envelope
        workspace, error = self._authorize(delivery)
        if envelope.kind is MessageKind.REQUEST:
            return self._admit_in_order(delivery, workspace, error)
        if envelope.kind is MessageKind.PROGRESS:  # A caller repeats its question, so a refused one is not kept.
            return None if error else self._admit_question(delivery, workspace)
        if error is not None:
            return delivery.as_poison(error, workspace)
        if envelope.kind is MessageKind.REGISTER:
            return self._admit_registration(delivery, workspace)
        if envelope.kind is MessageKind.CANCEL:
            return self._admit_cancel(delivery, workspace)
        return self._admit_response(delivery, workspace)

    def _admit_in_order(self, delivery: Delivery, workspace: str, error: RequestError | None) -> Arrival | None:
        """Forward or reject a request, or return None if the predecessor named in its `after` is unknown.

        A predecessor can be lost when the database is restored. The sender then repeats both requests in order.
        """
        envelope = delivery.frame.envelope
        if error is None and envelope.after is not None and envelope.after not in self._predecessors:
            return None
        arrival = _refuse(delivery, workspace, error) if error else self._admit_request(delivery, workspace)
        if not isinstance(error, Unauthorized):
            self._predecessors.setdefault(envelope.correlation_id, arrival.target)
        key = (workspace, envelope.correlation_id)
        self._targets[key] = self._targets.get(key) or arrival.target
        return arrival

    def _authorize(self, delivery: Delivery) -> tuple[str, RequestError | None]:
        frame = delivery.frame
        if frame.envelope.source != AGENTS:
            return self._authorizer.authorize(frame)
        if self._signer.has_signed(frame):
            return frame.envelope.workspace or "", None
        return "", Forbidden(f"the address '{AGENTS}' is reserved for the built-in runtime")

    def _admit_request(self, delivery: Delivery, workspace: str) -> Arrival:
        envelope = delivery.frame.envelope
        if envelope.is_expired(self._now):
            late = InvalidRequest("the deadline passed before the relay received the request", code="deadline_exceeded")
            return _refuse(delivery, workspace, late, ResponseStatus.EXPIRED)
        if envelope.created_at < self._oldest:
            old = InvalidRequest("the request is older than the retention period", code="request_too_old")
            return _refuse(delivery, workspace, old, ResponseStatus.EXPIRED)
        target = self._find_runtime(workspace, envelope.capability)
        if target is None:
            reason = (
                f"capability '{envelope.capability}' is neither an agent profile nor served by a registered runtime"
            )
            return _refuse(delivery, workspace, NotFound(reason, code="unknown_capability"))
        if target != AGENTS and (envelope.session or envelope.run):
            reason = f"session and run apply only to agents, and '{envelope.capability}' is served by a custom runtime"
            return _refuse(delivery, workspace, InvalidRequest(reason))
        # The built-in runtime passes the deadline on to the run.
        deadline = None if target == AGENTS else envelope.deadline
        return self._forward(delivery, workspace, target)._replace(open=True, deadline=deadline)

    def _admit_cancel(self, delivery: Delivery, workspace: str) -> Arrival:
        key = (workspace, delivery.frame.envelope.correlation_id)
        if key not in self._targets:
            return _reject_uncorrelated(delivery, workspace)
        target = self._targets[key]
        return self._forward(delivery, workspace, target) if target else _consume(delivery, workspace)

    def _admit_question(self, delivery: Delivery, workspace: str) -> Arrival:
        question = delivery.frame.envelope
        key = (workspace, question.correlation_id)
        target = self._targets.get(key, AGENTS)
        elsewhere = {AGENTS: ProgressState.QUEUED, None: ProgressState.FINISHED}.get(target, ProgressState.FORWARDED)
        state, run_id = self._progress.get(key, RequestProgress(elsewhere))
        answer = question._replace(source=RELAY, payload=state.value, run_id=run_id)
        return _consume(delivery, workspace)._replace(outgoing=_reply(question, answer, workspace))

    def _admit_response(self, delivery: Delivery, workspace: str) -> Arrival:
        response = delivery.frame.envelope
        request = self._requests.get((workspace, response.correlation_id))
        if request is None or request.target != response.source:
            return _reject_uncorrelated(delivery, workspace)
        return _forward_response(delivery.data, delivery.position, response, request)

    def _admit_registration(self, delivery: Delivery, workspace: str) -> Arrival:
        envelope = delivery.frame.envelope
        if self._relay.is_agent(envelope.capability):
            reason = f"capability '{envelope.capability}' is an agent profile: choose another name"
            return delivery.as_poison(Forbidden(reason), workspace)
        try:
            self._relay.store.register_handler(
                workspace, envelope.capability, envelope.source, envelope.created_at, delivery.frame.signer_id
            )
        except Forbidden as error:
            return delivery.as_poison(error, workspace)
        self._find_runtime.cache_clear()
        return _consume(delivery, workspace)

    def _forward(self, delivery: Delivery, workspace: str, target: str) -> Arrival:
        data, position, frame = delivery
        second = frame.envelope.second_hop(workspace, self._authorizer.find_actor(frame) if target == AGENTS else None)
        if second.after is not None and self._predecessors.get(second.after) != target:
            second = second._replace(after=None)
        signer = self._signer if target == AGENTS else None
        outgoing = Outgoing(delivery_stream(target), second, encode_frame(second, signer))
        return Arrival(data, position, frame.envelope, InboxState.RECEIVED, workspace, outgoing=outgoing, target=target)

    def _load_runtime(self, workspace: str, capability: str) -> str | None:
        if self._relay.is_agent(capability):
            return AGENTS
        # An existing route shows that the profile exists, even while no worker advertises it.
        store = self._relay.store
        return store.find_handler(workspace, capability) or (
            AGENTS if store.has_routes(workspace, capability) else None
        )


def _reply(request: Envelope, response: Envelope, workspace: str) -> Outgoing:
    second = response.second_hop(workspace or None)
    return Outgoing(reply_stream(request.source), second, encode_frame(second))


def _forward_response(data: bytes, position: int, response: Envelope, request: InboxMessage) -> Arrival:
    reply = _reply(request.envelope, response, request.workspace)
    return Arrival(data, position, response, InboxState.RECEIVED, request.workspace, outgoing=reply, closes=request.row)


def _refuse(
    delivery: Delivery, workspace: str, error: RequestError, status: ResponseStatus = ResponseStatus.REJECTED
) -> Arrival:
    request = delivery.frame.envelope
    response = build_response(request, status, source=RELAY, error_code=error.code, error_message=error.message)
    if workspace and isinstance(error, Unauthorized):
        response = response._replace(refused_signer=delivery.frame.signer_id)
    rejected = delivery.as_poison(error, workspace)
    return rejected._replace(poison=not workspace, outgoing=_reply(request, response, workspace))


def _consume(delivery: Delivery, workspace: str) -> Arrival:
    return Arrival(delivery.data, delivery.position, delivery.frame.envelope, InboxState.CONSUMED, workspace)


def _reject_uncorrelated(delivery: Delivery, workspace: str) -> Arrival:
    envelope = delivery.frame.envelope
    reason = f"the {envelope.kind} message from {envelope.source} matches no request in its workspace"
    return delivery.as_poison(NotFound(reason, code="correlation_mismatch"), workspace)
