"""Bring each request of a caller to an end, whatever the relay, the broker or a runtime has lost.

The caller repeats its unanswered requests. A receiver that has one already answers with its stored response. Each
request names the unanswered one before it, so a newer request cannot overtake one that was lost.
"""

import threading
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta

from oah.bus.brokers.transport import BusTransport
from oah.bus.frames import Signer, build_expiry, encode_frame, load_envelope, sign_frame, signer_of
from oah.bus.pacing import PROGRESSED, WAITING
from oah.bus.sql.inbox import LOCAL, SqlInbox
from oah.bus.sql.records import Arrival
from oah.bus.sql.unanswered import OverdueRequest, UnansweredMessages
from oah.core.model.messaging.bus import BATCH_SIZE, REQUEST_STREAM, Envelope, InboxState, MessageKind
from oah.errors import OahError
from oah.ports.clock import Clock

ROUND_SECONDS = 20.0
"""Pause between rounds of repeats. A request is first repeated after half of it."""
REPEATS_PER_SECOND = 20
"""The pause grows with the backlog, to keep the average rate below this."""
MAX_SLOWDOWN = 15
"""Limit of the factor by which the pause grows while nothing shows that a relay reads the repeats."""
DEADLINE_GRACE_SECONDS = 30.0
"""Time after a deadline, and after the caller's start, in which the real response may still arrive."""


class FollowUp:
    """Links, repeats and expires requests. Only `is_final` is called from outside the work loop."""

    def __init__(self, messages: UnansweredMessages, inbox: SqlInbox, signer: Signer | None, clock: Clock) -> None:
        self._messages = messages
        self._inbox = inbox
        self._signer = signer
        self._signer_id = signer.id if signer else None
        self._clock = clock
        self._resigned = threading.Event()
        self.start()

    def start(self) -> None:
        """Begin the grace period, and make a round due."""
        self._started_at = self._round_at = self._clock.monotonic()
        self._round: list[int] = []
        self._last_entry = ("", 0)
        self._unconfirmed_repeats: set[int] = set()
        self._slowdown = 1

    def link(self, rows: Sequence[int], frames: Sequence[bytes], *, repeated: bool = False) -> list[bytes]:
        """Return the frames to publish, with each request naming its predecessor.

        A request that another key signed is left as it is, because that key may belong to another workspace. A
        `repeated` cancellation gets the current key, which can only affect a request of its own workspace.
        """
        envelopes = [load_envelope(frame) for frame in frames]
        previous = self._messages.find_previous(rows, {envelope.route for envelope in envelopes})
        linked = []
        for row, frame, envelope in zip(rows, frames, envelopes, strict=True):
            is_own = signer_of(frame) == self._signer_id
            if envelope.kind is not MessageKind.REQUEST:
                linked.append(sign_frame(frame, self._signer) if repeated else frame)
                continue
            previous_row, after = previous.get(envelope.route, (row, None))
            linked.append(sign_frame(frame, self._signer, after=after) if is_own and previous_row < row else frame)
            previous[envelope.route] = (row, envelope.correlation_id)
        return linked

    def is_final(self, response: Envelope) -> bool:
        """Return whether a response ends its request.

        If it refuses a key that has since been replaced, the request is signed again for that key's workspace.
        """
        if response.refused_signer is None or self._signer is None:
            return True

        def sign_again(frame: bytes) -> bytes:
            if signer_of(frame) != response.refused_signer:
                return frame
            return encode_frame(load_envelope(frame)._replace(workspace=response.workspace), self._signer)

        frame = self._messages.rewrite(response.correlation_id, sign_again)
        if frame is None or signer_of(frame) == response.refused_signer:
            return True
        self._resigned.set()
        return False

    def expire(self) -> bool:
        """Answer a batch of requests that missed their deadline. Return whether there were any."""
        self._messages.forget_answered()
        has_listened = self._clock.monotonic() - self._started_at >= DEADLINE_GRACE_SECONDS
        if overdue := self._messages.list_overdue(round(DEADLINE_GRACE_SECONDS * 1e6) if has_listened else None):
            self._inbox.receive([_build_local_response(request) for request in overdue])
        return bool(overdue)

    def repeat(self, transport: BusTransport) -> timedelta:
        """Publish the next batch of the current round, or begin a round if one is due."""
        if not self._round and ((urgent := self._resigned.is_set()) or self._clock.monotonic() >= self._round_at):
            self._resigned.clear()
            self._round = self._messages.list_waiting(None if urgent else round(ROUND_SECONDS / 2 * 1e6))
            self._round_at = self._clock.monotonic() + self._choose_pause()
        with suppress(OahError):  # The round continues when the broker is back.
            if self._round and self._publish_next(transport):
                return PROGRESSED
        return WAITING

    def _choose_pause(self) -> float:
        """Return the seconds until the next round.

        A broker that does not report reads would fill with repeats while the relay is down. There, the pause doubles
        after each round in which no request was answered.
        """
        is_stalled = bool(self._unconfirmed_repeats) and self._unconfirmed_repeats.issubset(self._round)
        self._unconfirmed_repeats.clear()
        self._slowdown = min(self._slowdown * 2, MAX_SLOWDOWN) if is_stalled else 1
        return self._slowdown * (ROUND_SECONDS + len(self._round) / REPEATS_PER_SECOND)

    def _publish_next(self, transport: BusTransport) -> bool:
        state, (generation, position) = transport.inspect(REQUEST_STREAM), self._last_entry
        if state.full or (state.generation == generation and state.is_unread(position)):
            return False  # No relay has read the last repeat yet.
        candidates = self._round[:BATCH_SIZE]
        if frames := self._messages.load_batch(candidates):
            entry = b"\n".join(self.link(list(frames), list(frames.values()), repeated=True))
            self._last_entry = (state.generation, transport.publish(REQUEST_STREAM, state.generation, entry))
        if state.consumed is None:
            self._unconfirmed_repeats.update(frames)
        last_handled = max(frames or candidates)  # A full batch may leave later candidates for the next call.
        del self._round[: candidates.index(last_handled) + 1]
        return True


def _build_local_response(overdue: OverdueRequest) -> Arrival:
    request = load_envelope(overdue.frame)
    reason = "the deadline passed before the request was sent"
    if overdue.was_sent:
        reason = "no response arrived by the deadline; the request may have been executed"
    response = build_expiry(request, source=request.source, reason=reason)
    return Arrival(encode_frame(response), 0, response, InboxState.RECEIVED, open=True, target=LOCAL)
