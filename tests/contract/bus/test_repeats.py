"""A caller's repeats never flood a broker whose relay is down."""

from itertools import pairwise

import pytest

from oah.bus import Caller, ResponseStatus, RetryPolicy
from oah.bus.brokers.transport import StreamState
from oah.bus.consumer import Delivery
from oah.bus.dispatcher import Dispatcher
from oah.bus.follow_up import FollowUp
from oah.bus.frames import build_response, decode_frame, encode_frame
from oah.bus.sql.application import ApplicationDatabase
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.outbox import SqlOutbox
from oah.bus.sql.unanswered import UnansweredMessages
from oah.ports.telemetry import NullTelemetry
from tests.support.clock import ManualClock
from tests.support.harnesses.bus import make_envelope, open_engine, send

OWNER = "caller:default"


class Broker:
    """Records the time of each entry, and always reports the same consumed position."""

    def __init__(self, clock, consumed):
        self.times = []
        self._clock = clock
        self._consumed = consumed

    def inspect(self, stream):
        return StreamState("generation", self._consumed, full=False)

    def publish(self, stream, generation, data):
        self.times.append(self._clock.seconds)
        return len(self.times)


@pytest.mark.parametrize(
    ("consumed", "pauses"),
    [
        pytest.param(1000, [25] * 9, id="read"),
        pytest.param(1, [], id="unread"),
        pytest.param(None, [25, 45, 85, 165, 305, 305, 25, 45, 85], id="unreported"),
    ],
)
def test_pause_depends_on_the_reads_that_the_broker_reports(tmp_path, consumed, pauses):
    clock = ManualClock()
    broker = Broker(clock, consumed)
    with open_engine(f"sqlite:///{tmp_path / 'app.db'}") as engine:
        caller = Caller(engine, "unix:///absent.sock")
        caller.create_tables()
        answered, _ = send(caller, engine), send(caller, engine)
        database = ApplicationDatabase(engine)
        outbox = SqlOutbox(database, OWNER, NullTelemetry(), awaits_responses=True)
        inbox = SqlInbox(database, OWNER, outbox)
        for _ in ("publish", "confirm"):
            Dispatcher(outbox, broker, clock, RetryPolicy().to_rules()).step()
        assert caller.status().undelivered == 0
        with engine.begin() as connection:
            connection.exec_driver_sql("UPDATE oah_bus_outbox SET finished_at = 1")

        follow_up = FollowUp(UnansweredMessages(database, OWNER), inbox, None, clock)
        response = encode_frame(build_response(make_envelope(answered.id), ResponseStatus.COMPLETED, source="agents"))
        for second in range(0, 1100, 5):
            if second == 700:
                inbox.receive([Delivery(response, 1, decode_frame(response)).as_work()])
            follow_up.repeat(broker)
            clock.seconds += 5
    assert [later - earlier for earlier, later in pairwise(broker.times[1:11])] == pauses
