"""Tests for `Client.wait_drained`."""

from types import SimpleNamespace
from typing import Any

import pytest

from oah.client import workers as governance
from oah.client.workers import MISSING_WORKER_SECONDS, WorkerCalls


class ScriptedRegistryClient(WorkerCalls):
    """Client that returns one registry snapshot per poll and repeats the last. Polls are a second apart."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *responses: list[dict[str, Any]]) -> None:
        self.now, self._responses = 0.0, list(responses)
        monkeypatch.setattr(governance, "time", SimpleNamespace(monotonic=lambda: self.now))
        self._api = SimpleNamespace(sleep=self._sleep)

    def _sleep(self, seconds: float) -> None:
        self.now += 1

    def workers(self) -> list[dict[str, Any]]:
        return self._responses.pop(0) if len(self._responses) > 1 else self._responses[0]


def worker(busy: int = 0, parked: int = 0) -> dict[str, Any]:
    return {"id": "w.1", "state": "busy", "draining": True, "busy": busy, "parked": parked}


@pytest.mark.parametrize("at_work", [{"busy": 1}, {"parked": 1}])
def test_briefly_empty_registry_does_not_count_as_drained(
    monkeypatch: pytest.MonkeyPatch, at_work: dict[str, int]
) -> None:
    """A broker restart empties the registry. Trusting it could remove a machine with running agents."""
    client = ScriptedRegistryClient(monkeypatch, [worker(**at_work)], [], [], [], [worker(**at_work)], [worker()])
    client.wait_drained(["w.1"])
    assert client.now == 5


@pytest.mark.parametrize(("last", "after"), [(worker(), 0), (worker(busy=1), MISSING_WORKER_SECONDS)])
def test_missing_worker_eventually_counts_as_drained(
    monkeypatch: pytest.MonkeyPatch, last: dict[str, Any], after: float
) -> None:
    client = ScriptedRegistryClient(monkeypatch, [last], [])
    client.wait_drained(["w.1"], timeout=60)
    assert client.now == after


def test_timeout_names_workers_still_draining(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TimeoutError, match=r"1 worker\(s\) still draining: w\.1"):
        ScriptedRegistryClient(monkeypatch, [worker(busy=1)]).wait_drained(["w.1"], timeout=3)
