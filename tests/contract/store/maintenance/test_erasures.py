"""An erasure deletes a run's request from the event bus, but only if that request has started the run."""

import pytest

from oah.core.model.messaging.bus import RELAY, InboxState
from oah.core.policy.messaging.bus import encode_frame
from oah.ports.store.messaging.bus import Arrival
from tests.support.harnesses.bus import make_envelope


@pytest.mark.parametrize(("target", "left"), [("r1", 0), ("another", 1)])
def test_bus_request_goes_with_its_own_run(store, store_driver, target, left):
    envelope = make_envelope(payload="secret words")
    store.bus.inbox(RELAY).receive([Arrival(encode_frame(envelope), 1, envelope, InboxState.CONSUMED, "default")])
    store_driver.behind.query("UPDATE bus_inbox SET target = ?", target)
    store_driver.submit("s1", "r1", metadata={"bus_request_id": envelope.correlation_id})
    store_driver.settle(store_driver.start())
    assert store.erasures.take_runs("era_1", "s1", limit=10) is None
    store.sessions.close_session("s1", None)
    store.erasures.delete_runs("s1", store.erasures.take_runs("era_1", "s1", limit=10))
    counts = [store_driver.behind.query(f"SELECT count(*) FROM {table}")[0][0] for table in ("runs", "bus_inbox")]
    assert counts == [0, left]
