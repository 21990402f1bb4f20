"""Tests for delaying component startup until dependencies are available."""

from datetime import timedelta

import pytest

from oah.adapters.system.clock import SystemClock
from oah.errors import Broken, InvalidRequest, Unavailable
from oah.runtime.component import Component, ThreadComponent
from oah.runtime.startup_gate import StartupGate
from tests.support import eventually

TEN = timedelta(seconds=10)


class Part(ThreadComponent):
    def __init__(self, journal: list[str], *, fails: bool = False) -> None:
        super().__init__("part")
        self.journal, self.fails = journal, fails

    def run(self) -> None:
        self.journal.append("+")
        self.mark_started()
        if self.fails:
            raise Broken("bug")
        self.stopping.wait(60)
        self.journal.append("-")


def _prelude(prepare, journal: list[str], **options: bool) -> StartupGate:
    def parts() -> list[Component]:
        return [Part(journal, **options)]

    return StartupGate("prelude", prepare, parts, clock=SystemClock())


def test_preparation_retries_until_store_is_available() -> None:
    journal: list[str] = []
    answers = iter([Unavailable("away"), Unavailable("away"), None])

    def prepare() -> None:
        journal.append("?")
        if error := next(answers):
            raise error

    prelude = _prelude(prepare, journal)
    prelude.start()
    assert prelude.started.wait(60)
    eventually(lambda: prelude.prepared)
    assert journal == ["?", "?", "?", "+"]
    prelude.stop(TEN)
    assert prelude.join(TEN)
    assert prelude.failure is None
    assert journal[-1] == "-"
    assert not prelude.prepared


def test_stop_works_during_store_outage() -> None:
    def prepare() -> None:
        raise Unavailable("away")

    journal: list[str] = []
    prelude = _prelude(prepare, journal)
    prelude.start()
    assert prelude.started.wait(60)
    prelude.stop(timedelta(0))
    assert prelude.join(TEN)
    assert prelude.failure is None
    assert journal == []


def test_permanent_error_aborts_startup() -> None:
    def prepare() -> None:
        raise InvalidRequest("no such database")

    prelude = _prelude(prepare, [])
    prelude.start()
    assert prelude.join(TEN)
    assert isinstance(prelude.failure, InvalidRequest)


@pytest.mark.parametrize("grace", [TEN, timedelta(0)])
def test_component_failure_propagates(grace: timedelta) -> None:
    prelude = _prelude(lambda: None, [], fails=True)
    prelude.start()
    assert prelude.join(TEN)
    assert isinstance(prelude.failure, Broken)
    prelude.stop(grace)
