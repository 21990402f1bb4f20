"""Test which claims a worker starts, and what it does with them if the database fails."""

import pytest

from oah.core.model.runs.run import ReadyClass
from oah.errors import InDoubt, Unavailable
from oah.ports.broker.protocol import ClaimedSession
from oah.ports.store.protocol import SessionSuspect
from oah.worker.dispatch.run_starter import RunStarter
from oah.worker.state.lease_table import LeaseTable
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, started

CLAIM = ClaimedSession("ses_1", "token", False, ReadyClass.INTERACTIVE)
STARTED = [started(CLAIM.session_id, CLAIM.token)]


class Worker:
    def __init__(self, *, is_stopped=False, **replies):
        self.store = ScriptedStore(**{"start": [STARTED]} | replies)
        self.redis = Scripted(release=[[]])
        self.slots = Scripted(assign=[None])
        self.context = context(self.store, self.redis)
        self.table = LeaseTable(lease=self.context.rules.lease, margin=self.context.rules.margin)
        self.starter = build(RunStarter, self.context, self.table, self.slots, None, stopped=lambda: is_stopped)

    def start(self, *claims, age=0):
        sent_at = self.context.clock.boottime() - age
        self.starter(self.table.apply_claim("token", claims, sent_at=sent_at), sent_at)

    @property
    def outcome(self):
        counts = (self.slots.called("assign"), len(self.table), self.redis.called("release"))
        return {(1, 1, 0): "started", (0, 0, 1): "released"}[counts]


@pytest.mark.parametrize(
    ("age", "is_stopped", "outcome"), [(19, False, "started"), (20, False, "released"), (0, True, "released")]
)
def test_claim_is_released_near_the_end_of_its_lease_or_after_a_stop(age, is_stopped, outcome):
    worker = Worker(is_stopped=is_stopped)
    worker.start(CLAIM, age=age)
    assert worker.outcome == outcome


def test_database_outage_releases_the_claim_and_blocks_the_next():
    worker = Worker(start=[Unavailable("down")], check=[Unavailable("down")])
    with pytest.raises(Unavailable):
        worker.start(CLAIM)
    assert worker.outcome == "released"
    with pytest.raises(Unavailable):
        worker.starter.check()


def test_start_in_doubt_keeps_its_claim_and_counts_its_lease_from_the_request():
    def answer_late(*_):
        worker.context.clock.seconds += 10
        return STARTED

    worker = Worker(start=[InDoubt("cut")], resolve_in_doubt_start=[Unavailable("down"), answer_late])
    worker.start(CLAIM)
    assert worker.outcome == "started"
    assert worker.table.deadline(CLAIM.session_id, CLAIM.token) == worker.context.clock.boottime() + 15


@pytest.mark.parametrize("has_suspect", [False, True])
def test_worker_starts_at_most_one_suspect(has_suspect):
    worker = Worker(start=[[SessionSuspect("ses_1"), SessionSuspect("ses_2")]])
    worker.table.record_start(started("ses_0", "old"), "old", begun_at=0).suspect = has_suspect
    worker.start(CLAIM, ClaimedSession("ses_2", "token", False, ReadyClass.SUSPECT))
    [(_, (_, _, claims), _)] = worker.store.calls
    assert [each.suspect_place for each in claims] == [False, not has_suspect]
    [(_, (_, releases), _)] = worker.redis.calls
    assert {each.ready_class for each in releases} == {ReadyClass.SUSPECT}


@pytest.mark.parametrize("is_in_same_claim", [True, False])
def test_worker_starts_no_suspect_beside_a_cleared_run(is_in_same_claim):
    worker = Worker(start=[[SessionSuspect("ses_1"), SessionSuspect("ses_2")]])
    worker.table.record_start(started("ses_0", "old"), "old", begun_at=0).is_lost_repeatedly = not is_in_same_claim
    other = ClaimedSession("ses_1", "token", False, ReadyClass.RESUME) if is_in_same_claim else CLAIM
    worker.start(other, ClaimedSession("ses_2", "token", False, ReadyClass.SUSPECT))
    [(_, (_, _, claims), _)] = worker.store.calls
    assert [each.suspect_place for each in claims] == [False, False]
