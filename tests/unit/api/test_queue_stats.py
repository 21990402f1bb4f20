"""Tests for dispatch status queries during a broker outage."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest

from oah.api.queue_stats import DispatchStateReader
from oah.core.model.dispatch.epoch import EpochState
from oah.errors import Broken, Unavailable
from oah.services.monitoring.wait_reasons import DispatchState
from tests.support.mocks.worker_doubles import Scripted
from tests.support.waiting import eventually

OPEN = SimpleNamespace(state=EpochState.OPEN)
UNAVAILABLE = DispatchState(unavailable=True)


def broker(*views: Any) -> Any:
    return Scripted(check=[None], read_epoch=list(views), list_recent_workers=[[]], leader=["somebody"])


def test_only_one_thread_probes_unavailable_broker() -> None:
    entered, back = threading.Semaphore(0), threading.Event()

    def silent() -> Any:
        entered.release()
        assert back.wait(20)
        return OPEN

    redis = broker(Unavailable("no answer"), silent)
    read_state = DispatchStateReader(redis)
    assert read_state() == UNAVAILABLE
    with ThreadPoolExecutor(1) as threads:
        tries = threads.submit(read_state)
        assert entered.acquire(timeout=20)
        assert [read_state() for _ in range(50)] == [UNAVAILABLE] * 50
        back.set()
        assert not tries.result(20).unavailable
    assert redis.called("read_epoch") == 2
    assert not read_state().unavailable and redis.called("read_epoch") == 3


def test_healthy_broker_is_queried_concurrently() -> None:
    gate = threading.Barrier(4)

    def together() -> Any:
        gate.wait(20)
        return OPEN

    read_state = DispatchStateReader(broker(together))
    with ThreadPoolExecutor(4) as threads:
        assert not any(found.unavailable for found in threads.map(lambda _: read_state(), range(4)))


def test_unexpected_error_propagates_and_next_query_retries() -> None:
    read_state = DispatchStateReader(broker(Broken("garbage"), OPEN))
    with pytest.raises(Broken):
        read_state()
    eventually(lambda: not read_state().unavailable, within=5, description="another try")
