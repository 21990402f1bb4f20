"""Test per-workspace submit rate limits on every database."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import OnBusy
from oah.errors import LimitReached, RequestError
from oah.ports.store.protocol import AcceptedRun
from tests.support.clock import Countdown
from tests.support.harnesses.store_driver import StoreDriver

WS = WorkspaceId("ws_rate")


def limited(store_driver: StoreDriver, *, per_minute: int = 1, burst: int = 3) -> None:
    store_driver.store.access.create_workspace(
        WS, "limited", weight=1, max_active_runs=None, max_queued_runs=None, runs_per_minute=per_minute,
        runs_burst=burst,
    )  # fmt: skip
    for name in ("a", "b", "c", "d"):
        store_driver.session(name, workspace=WS)


def send(store_driver: StoreDriver, *sessions: str, **more: Any) -> list[AcceptedRun | RequestError]:
    return store_driver.send(*(store_driver.new(session, workspace_id=WS, **more) for session in sessions))


def accepted(answers: list[AcceptedRun | RequestError]) -> list[bool]:
    return [isinstance(answer, AcceptedRun) for answer in answers]


def test_submit_over_burst_gets_retry_after(store_driver: StoreDriver) -> None:
    countdown = Countdown(timedelta(minutes=1))
    limited(store_driver)
    assert accepted(send(store_driver, "a", "b")) == [True, True]
    answers = send(store_driver, "a", "a", "b")
    assert accepted(answers) == [True, False, False]
    refused = answers[1]
    assert isinstance(refused, LimitReached) and refused.code == "rate_limited"
    assert refused.retry_after is not None
    assert countdown.may_have(refused.retry_after)
    store_driver.audit()


def test_rate_excludes_other_workspaces_and_rejections(store_driver: StoreDriver) -> None:
    limited(store_driver, burst=1)
    assert accepted(store_driver.send(*(store_driver.new() for _ in range(5)))) == [True] * 5
    store_driver.store.sessions.close_session(store_driver.session("closed", workspace=WS), None)
    assert accepted(send(store_driver, "closed")) == [False]
    assert accepted(send(store_driver, "a")) == [True]
    assert accepted(send(store_driver, "b")) == [False]


def test_replay_is_not_rate_limited(store_driver: StoreDriver) -> None:
    limited(store_driver, burst=2)
    for _ in range(5):
        [answer] = send(store_driver, "a", idempotency_key="k", request_hash="h")
        assert isinstance(answer, AcceptedRun)
    assert accepted(send(store_driver, "b")) == [True]
    assert accepted(send(store_driver, "b")) == [False]


def test_a_refused_key_can_be_used_again(store_driver: StoreDriver) -> None:
    limited(store_driver, burst=1)
    assert accepted(send(store_driver, "a")) == [True]
    assert accepted(send(store_driver, "a", idempotency_key="k", request_hash="h")) == [False]
    store_driver.store.access.update_workspace(WS, {"runs_burst": 2})
    assert accepted(send(store_driver, "a", idempotency_key="k", request_hash="h")) == [True]


def test_steer_is_not_rate_limited(store_driver: StoreDriver) -> None:
    limited(store_driver, burst=1)
    assert accepted(send(store_driver, "a")) == [True]
    store_driver.start("a")
    for _ in range(3):
        assert accepted(send(store_driver, "a", on_busy=OnBusy.STEER)) == [True]


def test_rate_change_applies_immediately(store_driver: StoreDriver) -> None:
    limited(store_driver, burst=1)
    assert accepted(send(store_driver, "a", "a")) == [True, False]
    store_driver.store.access.update_workspace(WS, {"runs_per_minute": None})
    assert accepted(send(store_driver, "a", "b", "c")) == [True] * 3
    store_driver.store.access.update_workspace(WS, {"runs_per_minute": 600, "runs_burst": None})
    assert accepted(send(store_driver, *["a"] * 50)) == [True] * 50


def test_concurrent_submits_respect_burst(store_driver: StoreDriver) -> None:
    """All sessions of a workspace share one counter under one lock."""
    limited(store_driver, burst=20)
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda name: [accepted(send(store_driver, name, name)) for _ in range(8)], "abcd"))
    assert sum(sum(pair) for each in answers for pair in each) == 20
    store_driver.audit()
