"""Move messages from the broker into inboxes. An entry is acknowledged only after its messages are committed."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from itertools import batched, groupby
from typing import NamedTuple

from oah.bus.brokers.transport import BusTransport
from oah.bus.frames import Frame, decode_frame, split_entry
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.records import Arrival
from oah.core.model.messaging.bus import BATCH_SIZE, InboxState, MessageKind
from oah.errors import OahError, RequestError
from oah.ports.telemetry import Telemetry

READ_TIMEOUT = timedelta(seconds=15)


class Delivery(NamedTuple):
    """A well-formed frame from the broker."""

    data: bytes
    position: int
    frame: Frame

    def as_poison(self, error: OahError, workspace: str = "") -> Arrival:
        """Build the inbox record that rejects this frame as untrusted.

        The inbox identifies such a frame by its bytes, so that forged IDs cannot suppress a genuine message.
        """
        return Arrival(
            self.data, self.position, self.frame.envelope, InboxState.REJECTED, workspace, error, poison=True
        )

    def as_work(self) -> Arrival:
        """Accept the frame for later processing."""
        envelope = self.frame.envelope
        return Arrival(self.data, self.position, envelope, InboxState.RECEIVED, envelope.workspace or "", open=True)


def drop_overtaking(inbox: SqlInbox, deliveries: Sequence[Delivery]) -> list[Delivery]:
    """Return the deliveries without the requests whose predecessor, named in `after`, has not been received.

    A predecessor can be lost when the database is restored. The sender then repeats both requests in order.
    """
    envelopes = [delivery.frame.envelope for delivery in deliveries]
    known = set(inbox.find_targets({each.after for each in envelopes if each.after}))
    kept = []
    for delivery, envelope in zip(deliveries, envelopes, strict=True):
        if envelope.after is None or envelope.after in known:
            kept.append(delivery)
            if envelope.kind is MessageKind.REQUEST:
                known.add(envelope.correlation_id)
    return kept


class Subscription(NamedTuple):
    """The inbox of a stream, and the function that decides what each delivery causes."""

    inbox: SqlInbox
    admit: Callable[[Sequence[Delivery]], list[Arrival]]


class Consumer:
    """Reads several streams with one blocking call."""

    def __init__(
        self,
        transport: BusTransport,
        subscriptions: Mapping[str, Subscription],
        telemetry: Telemetry,
        on_received: Callable[[], None],
    ) -> None:
        self._transport = transport
        self._subscriptions = subscriptions
        self._telemetry = telemetry
        self._on_received = on_received

    def step(self, timeout: timedelta = READ_TIMEOUT) -> None:
        """Wait for entries, store their messages and acknowledge them."""
        found = self._transport.read(list(self._subscriptions), timeout)
        for stream, group in groupby(found, key=lambda entry: entry.stream):
            entries = list(group)
            frames = [(data, entry.position) for entry in entries for data in split_entry(entry.data)]
            for batch in batched(frames, BATCH_SIZE):
                self._receive(self._subscriptions[stream], batch)
                self._on_received()
            self._transport.acknowledge(entries[-1])

    def _receive(self, subscription: Subscription, frames: Sequence[tuple[bytes, int]]) -> None:
        deliveries, malformed = [], []
        for data, position in frames:
            try:
                deliveries.append(Delivery(data, position, decode_frame(data)))
            except RequestError as error:
                malformed.append(Arrival(data, position, None, InboxState.REJECTED, error=error, poison=True))
        states = subscription.inbox.receive([*subscription.admit(deliveries), *malformed])
        for state, count in Counter(states).items():
            self._telemetry.count("oah_bus_received_total", count, state=state.lower())
