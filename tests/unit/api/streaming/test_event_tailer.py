"""A stream learns of events that were announced just before it subscribed."""

from unittest.mock import Mock

from oah.api.streaming.events import EventStreams
from tests.support.clock import ManualClock


def test_subscription_starts_after_the_last_ignored_hint():
    context = Mock(clock=ManualClock())
    streams = EventStreams(context)

    def receive_one_hint(**_):
        streams.tailer.stopping.set()
        return [("ses_1", 5)]

    context.broker.receive_event_hints = receive_one_hint
    streams.tailer.run()

    assert streams.subscribe("ses_1", 3)[1] == 5
    assert streams.subscribe("ses_2", 3)[1] == 3
