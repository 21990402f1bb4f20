"""Test checking the ready queue against SQL. Faults seen in two consecutive checks are repaired."""

from collections.abc import Callable
from datetime import timedelta

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.policy.recovery.ready_faults import Fault
from oah.errors import InvalidRequest, NotFound
from oah.ports.broker.protocol import TargetPlacement
from oah.services.decision_log import DecisionLog
from oah.services.recovery.queue_repair import QueueRepair, ScanPage
from oah.services.recovery.ready_set_cleanup import ReadySetCleanup
from tests.support.clock import ManualClock
from tests.support.harnesses.broker_driver import LANE, BrokerDriver
from tests.support.harnesses.store_driver import StoreDriver

LEASE = timedelta(seconds=6)
SINCE = "oah:{0}:ready:since:pool/shell:interactive"


class QueueHarness:
    """A store and a broker that share an epoch."""

    def __init__(self, store_driver: StoreDriver, broker_driver: BrokerDriver) -> None:
        self.store_driver, self.broker_driver = store_driver, broker_driver
        self.meanwhile: Callable[[], object] = lambda: None
        self.pauses = 0
        self.queue = QueueRepair(store_driver.store, broker_driver.broker, lease=LEASE, pause=self._pause)
        assert store_driver.store.recovery.mint_epoch(broker_driver.epoch, over=None)

    def _pause(self, seconds: float) -> None:
        self.pauses += 1
        self.meanwhile()

    def session(self, name: str, *, runs: int = 1, enqueued: bool = True) -> SessionId:
        self.store_driver.session(name, lane=LANE)
        for _ in range(runs):
            self.store_driver.submit(name)
        if enqueued:
            self.enqueue_run(name)
        return SessionId(name)

    def enqueue_run(self, name: str) -> None:
        self.broker_driver.enqueue_run(name, ws=DEFAULT_WORKSPACE)

    def scan_pages(self, **more: int) -> list[ScanPage]:
        return list(self.queue.scan_all(**more))

    def faults(self, **more: int) -> dict[Fault, list[str]]:
        found: dict[Fault, list[str]] = {}
        for scan_page in self.scan_pages(**more):
            for fault, names in scan_page.faults.items():
                found[fault] = sorted({*found.get(fault, []), *names})
        return found

    def mend(self) -> list[str]:
        return sorted({name for scan_page in self.scan_pages() for name in self.queue.repair(scan_page)})


@pytest.fixture
def scene(store_driver: StoreDriver, broker_driver: BrokerDriver) -> QueueHarness:
    return QueueHarness(store_driver, broker_driver)


def test_consistent_queue_has_no_faults(scene: QueueHarness) -> None:
    for n in range(7):
        scene.session(f"n{n}", runs=2)
    (claimed,) = scene.broker_driver.claim().sessions
    scene.store_driver.start(claimed.session_id, claimed.token)
    (parked,) = scene.broker_driver.claim().sessions
    scene.store_driver.settle(scene.store_driver.start(parked.session_id, parked.token), keep=True)
    scene.broker_driver.free(parked.session_id, parked.token, TargetPlacement.PARKED)
    scan_pages = scene.scan_pages(limit=2)
    assert scene.pauses == 0
    assert [scan_page.faults for scan_page in scan_pages] == [{}] * len(scan_pages)
    inspected = {
        part: sum(scan_page.looked for scan_page in scan_pages if scan_page.part == part)
        for part in ("sessions", "owners", "ready")
    }
    assert inspected == {"sessions": 7, "owners": 2, "ready": 10}
    assert scene.mend() == []


def test_repair_enqueues_missing_and_holds_paused_sessions(scene: QueueHarness) -> None:
    scene.session("lost", enqueued=False)
    held = scene.session("held")
    scene.store_driver.store.sessions.hold_session(held, None, HoldReason.PAUSED, until_in=None)
    assert scene.faults() == {Fault.NO_PLACE: ["lost"], Fault.READY_WHILE_HELD: ["held"]}
    assert scene.mend() == ["held", "lost"]
    assert (scene.broker_driver.place("lost"), scene.broker_driver.place("held")) == (Placement.READY, Placement.HELD)
    assert scene.faults() == {}


def test_repair_removes_empty_and_unknown_sessions(scene: QueueHarness) -> None:
    scene.session("good")
    scene.session("empty", runs=0)
    scene.enqueue_run("nobodys")
    assert scene.faults() == {Fault.STALE: ["empty"], Fault.FOREIGN: ["nobodys"]}
    assert scene.mend() == ["empty", "nobodys"]
    assert {name: scene.broker_driver.place(name) for name in ("good", "empty", "nobodys")} == {
        "good": Placement.READY,
        "empty": Placement.IDLE,
        "nobodys": Placement.IDLE,
    }
    assert scene.faults() == {}


def test_repair_fixes_stray_and_partial_entries(scene: QueueHarness) -> None:
    scene.session("torn")
    key = scene.broker_driver.client.keys("oah:{0}:ready:pool/shell:interactive:*")[0]
    scene.broker_driver.client.delete(key)
    scene.broker_driver.client.zadd(SINCE, {"stray": 1})
    assert scene.faults() == {Fault.TORN: ["torn"], Fault.STRAY: ["stray"]}
    assert scene.mend() == ["stray", "torn"]
    assert scene.faults() == {}
    assert [claimed.session_id for claimed in scene.broker_driver.claim(want=5).sessions] == ["torn"]
    scene.broker_driver.client.flushall()


def test_transient_mismatch_is_not_a_fault(scene: QueueHarness) -> None:
    scene.session("late", enqueued=False)
    scene.session("empty", runs=0)
    happens = [lambda: scene.store_driver.submit("empty"), lambda: scene.enqueue_run("late")]
    scene.meanwhile = lambda: happens.pop()()
    assert scene.faults() == {}
    assert scene.pauses == 2


def test_submit_during_repair_is_not_lost(scene: QueueHarness) -> None:
    empty = scene.session("empty", runs=0)
    scan_pages = scene.scan_pages()
    scene.store_driver.submit("empty")
    for scan_page in scan_pages:
        scene.queue.repair(scan_page)
    assert scene.broker_driver.place(empty) is Placement.READY


def test_owner_faults_are_reported_but_not_repaired(scene: QueueHarness) -> None:
    scene.session("owned")
    (claimed,) = scene.broker_driver.claim().sessions
    scene.store_driver.start("owned", claimed.token)
    scene.broker_driver.free("owned", claimed.token, TargetPlacement.IDLE)
    scene.session("leased")
    scene.broker_driver.claim()
    assert scene.faults() == {Fault.OWNER_WITHOUT_LEASE: ["owned"], Fault.LEASE_WITHOUT_OWNER: ["leased"]}
    assert scene.mend() == []
    scene.store_driver.behind.age_owner("owned", timedelta(minutes=1))
    assert scene.faults()[Fault.STALE_OWNER] == ["owned"]


def test_reconcile_enqueues_all_queued_sessions(scene: QueueHarness) -> None:
    for n in range(5):
        scene.session(f"n{n}", enqueued=False)
    cursor, reconciled = None, 0
    while True:
        reconciled += scene.queue.reconcile(cursor, limit=2)
        cursor = scene.queue.check_page(cursor, limit=2).next_cursor
        if cursor is None:
            break
    assert reconciled == 5
    assert scene.faults() == {}


def test_leader_repairs_ready_sets_in_pages(scene: QueueHarness) -> None:
    clock, telemetry = ManualClock(), PrometheusTelemetry(process="test", version="1")
    tend = ReadySetCleanup(
        scene.store_driver.store, scene.broker_driver.broker, clock, telemetry, DecisionLog(clock), LEASE, page=2
    )
    scene.session("good")
    scene.session("lost", enqueued=False)
    scene.session("empty", runs=0)
    scene.enqueue_run("nobodys")
    scene.broker_driver.client.zadd(SINCE, {"stray": 1})
    mended = 0
    for _ in range(12):
        tend.scan()
        assert tend.recheck() == 0, "two seconds have not passed"
        clock.seconds += 2
        mended += tend.recheck()
    assert mended == 3
    assert scene.faults() == {Fault.NO_PLACE: ["lost"]}, "reconciliation repairs this session"
    assert telemetry.value("oah_queue_repairs_total", by="leader") == 3


def test_invalid_cursor_is_rejected(scene: QueueHarness) -> None:
    for cursor in ("", "nowhere", "ready,x", "ready,pool/shell,interactive,zz,0", "ready,a,b,c,d,e"):
        with pytest.raises(InvalidRequest):
            scene.queue.check_page(cursor)


def test_check_without_epoch_raises_not_found(store_driver: StoreDriver, broker_driver: BrokerDriver) -> None:
    with pytest.raises(NotFound):
        QueueRepair(store_driver.store, broker_driver.broker, lease=LEASE, pause=lambda _: None).check_page()
