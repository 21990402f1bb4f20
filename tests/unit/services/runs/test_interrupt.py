"""Check that an interrupting submit does not wait for Redis after its commit."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from oah.core.model.ids import RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import OnBusy
from oah.errors import Unavailable
from oah.ports.store.protocol import InterruptedRun, NewRun
from oah.services.runs.interrupt import interrupt_current_run
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore

OWNER = WorkerId("w.1")


@pytest.mark.parametrize("notify", [None, Unavailable("no answer")])
def test_owner_notification_is_quick_and_best_effort(notify: Any) -> None:
    new = NewRun(RunId("new"), SessionId("s"), WorkspaceId("w"), input="x", on_busy=OnBusy.INTERRUPT)
    accepted: Any = SimpleNamespace(replayed=False, stopped=InterruptedRun(RunId("old"), OWNER))
    store: Any = ScriptedStore(cancel_descendants=[[]])
    broker: Any = Scripted(notify_workers=[notify])
    interrupt_current_run(store, broker, None, new, accepted)
    assert broker.calls == [("notify_workers", ([OWNER],), {"fail_fast": True})]
    assert store.called("cancel_descendants") == 1
