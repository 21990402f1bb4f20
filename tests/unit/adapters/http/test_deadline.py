"""Tests for sharing one request deadline across a server's addresses."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import httpcore2
import pytest

from oah.adapters.http.deadline import Deadline, DeadlineBackend
from tests.support.clock import ManualClock

NAME = "api.example"


class FakeNetwork:
    """Fake network with a connection delay per address. None means no response."""

    def __init__(self, clock: ManualClock, answers: dict[str, float | None]) -> None:
        self.clock = clock
        self.answers = answers
        self.tried: list[str] = []

    def connect_tcp(self, host: str, port: int, timeout: float, *_: Any) -> Any:
        self.tried.append(host)
        takes = self.answers[host]
        if takes is None or takes > timeout:
            self.clock.seconds += timeout
            raise httpcore2.ConnectTimeout
        self.clock.seconds += takes
        return SimpleNamespace(host=host)


@pytest.fixture
def connecting(
    monkeypatch: pytest.MonkeyPatch,
) -> Callable[[dict[str, float | None]], tuple[FakeNetwork, Callable[[], Any]]]:
    def make(answers: dict[str, float | None]) -> tuple[FakeNetwork, Callable[[], Any]]:
        clock = ManualClock()
        wires, deadline = FakeNetwork(clock, answers), Deadline(3, clock.monotonic)
        network = DeadlineBackend(deadline, httpcore2)
        monkeypatch.setattr(network, "_inner", wires)
        monkeypatch.setattr("oah.adapters.http.deadline.resolve_host", lambda *_: list(answers))

        def connect() -> Any:
            with deadline.start():
                return network.connect_tcp(NAME, 443)

        return wires, connect

    return make


def test_unresponsive_address_leaves_time_for_next(connecting: Any) -> None:
    """A dead control-plane node can still be listed in DNS."""
    wires, connect = connecting({"10.0.0.1": None, "10.0.0.2": 0.5})
    begun = wires.clock.seconds
    connect()
    assert wires.tried == ["10.0.0.1", "10.0.0.2"] and wires.clock.seconds - begun <= 3


def test_all_addresses_share_one_deadline(connecting: Any) -> None:
    wires, connect = connecting({f"10.0.0.{n}": None for n in range(1, 5)})
    begun = wires.clock.seconds
    with pytest.raises(httpcore2.ConnectTimeout):
        connect()
    assert wires.clock.seconds - begun == pytest.approx(3) and len(wires.tried) == 4


def test_last_address_gets_remaining_time(connecting: Any) -> None:
    wires, connect = connecting({"10.0.0.1": 2.5})
    connect()
    assert wires.tried == ["10.0.0.1"]
