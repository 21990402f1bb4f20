"""Check that an interrupting submit does not wait for Redis after its commit."""

from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.ids import RunId, WorkerId
from oah.errors import Unavailable
from oah.ports.store.protocol import InterruptedRun
from oah.services.runs.interrupt import announce_interrupt
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore

OWNER = WorkerId("w.1")


@pytest.mark.parametrize("notify", [None, Unavailable("no answer")])
def test_owner_notification_is_quick_and_best_effort(notify: Any) -> None:
    accepted: Any = SimpleNamespace(replayed=False, removed=(), stopped=InterruptedRun(RunId("old"), OWNER))
    store: Any = ScriptedStore(cancel_descendants=[[]])
    broker: Any = Scripted(notify_workers=[notify])
    announce_interrupt(store, broker, None, accepted)
    assert broker.calls == [("notify_workers", ([OWNER],), {"fail_fast": True})]
    assert store.called("cancel_descendants") == 1
