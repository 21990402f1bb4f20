"""Tests for leader election with a fake broker and a manual clock."""

from datetime import timedelta

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.errors import Unavailable
from oah.runtime.leadership import CAMPAIGN_INTERVAL, Leadership
from tests.support import eventually
from tests.support.clock import ManualClock

LEASE = timedelta(seconds=15)


class FakeElection:
    """In-memory leader lease driven by the test clock."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock, self.holder, self.until, self.unavailable = clock, "", 0.0, False

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        if self.unavailable:
            raise Unavailable("away")
        if self.clock.seconds >= self.until or self.holder == holder:
            self.holder, self.until = holder, self.clock.seconds + lease.total_seconds()
        return self.holder == holder

    def resign(self, holder: str) -> None:
        if self.unavailable:
            raise Unavailable("away")
        if self.holder == holder:
            self.holder, self.until = "", 0.0


class Candidate(Leadership):
    def __init__(self, keeper: FakeElection, holder: str, telemetry: PrometheusTelemetry | None = None) -> None:
        self.journal: list[str] = []
        super().__init__(
            keeper,
            holder,
            clock=keeper.clock,
            lease=LEASE,
            telemetry=telemetry,
            on_gain=lambda: self.journal.append("gain"),
            on_loss=lambda: self.journal.append("loss"),
        )


@pytest.fixture
def keeper() -> FakeElection:
    return FakeElection(ManualClock())


def test_one_leads_the_other_contends(keeper: FakeElection) -> None:
    first, second = Candidate(keeper, "a"), Candidate(keeper, "b")
    assert first.campaign() is None
    assert second.campaign() == CAMPAIGN_INTERVAL
    assert (first.is_leader(), second.is_leader()) == (True, False)
    keeper.clock.seconds += 14
    assert first.campaign() is None
    keeper.clock.seconds += 14
    assert second.campaign() == CAMPAIGN_INTERVAL
    assert first.journal == ["gain"]


def test_leadership_expires_by_local_clock(keeper: FakeElection) -> None:
    first, second = Candidate(keeper, "a"), Candidate(keeper, "b")
    first.campaign()
    keeper.clock.seconds += 15
    assert not first.is_leader()
    second.campaign()
    assert second.is_leader()
    first.campaign()
    assert (first.journal, first.is_leader()) == (["gain", "loss"], False)


def test_validity_counts_from_before_the_call(keeper: FakeElection) -> None:
    class SlowKeeper(FakeElection):
        def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
            answer = super().acquire_leadership(holder, lease=lease)
            self.clock.seconds += 10
            return answer

    slow = SlowKeeper(keeper.clock)
    first = Candidate(slow, "a")
    first.campaign()
    assert first.is_leader()
    slow.clock.seconds += 5
    assert not first.is_leader()


def test_leadership_survives_outage_until_lease_expires(keeper: FakeElection) -> None:
    first = Candidate(keeper, "a")
    first.campaign()
    keeper.unavailable = True
    keeper.clock.seconds += 10
    with pytest.raises(Unavailable):
        first.campaign()
    assert first.is_leader()
    keeper.clock.seconds += 5
    for _ in range(2):
        with pytest.raises(Unavailable):
            first.campaign()
    assert first.journal == ["gain", "loss"]
    keeper.unavailable = False
    first.campaign()
    assert first.journal == ["gain", "loss", "gain"]


def test_hung_pass_gives_up_leadership(keeper: FakeElection) -> None:
    first, second = Candidate(keeper, "a"), Candidate(keeper, "b")
    first.campaign()
    with first.track_pass():
        for _ in range(4):
            keeper.clock.seconds += 5
            first.campaign()
        assert not first.is_leader()
        assert keeper.holder == ""
        second.campaign()
        assert second.is_leader()
        assert first.campaign() == CAMPAIGN_INTERVAL
    second_until = keeper.until
    assert first.campaign() == CAMPAIGN_INTERVAL
    assert (keeper.holder, keeper.until) == ("b", second_until)


@pytest.mark.parametrize("unavailable", [False, True])
def test_leader_resigns_on_stop(keeper: FakeElection, unavailable: bool) -> None:
    telemetry = PrometheusTelemetry(process="test", version="0")
    first = Candidate(keeper, "a", telemetry)
    first.start()
    eventually(first.is_leader)
    eventually(lambda: telemetry.value("oah_leader") == 1)
    keeper.unavailable = unavailable
    first.stop(timedelta(0))
    assert first.join(timedelta(seconds=10))
    assert first.failure is None
    assert keeper.holder == ("a" if unavailable else "")
    assert first.journal == ["gain", "loss"]
    assert telemetry.value("oah_leader") == 0
