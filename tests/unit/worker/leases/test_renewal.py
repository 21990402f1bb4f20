"""Tests for lease renewal frequency and SQL liveness marks."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.runs.run import ReadyClass
from oah.errors import EpochMismatch, Unavailable
from oah.ports.broker.protocol import ClaimedSession, RenewalStatus, RenewReply
from oah.ports.store.protocol import MarkReply, StopRequest
from oah.worker.leases.loss_handler import LeaseLossHandler
from oah.worker.leases.renewal import HealthMonitor, LeaseRenewer, LivenessMarker
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseTable
from tests.support import eventually
from tests.support.clock import ManualClock
from tests.support.harnesses.worker_components import build
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, started

S, T = SessionId("ses_1"), ClaimToken("a" * 32)


def renew(*answers: Any) -> tuple[LeaseRenewer, LeaseTable, Scripted]:
    """Build a renewal loop with no leases. The broker returns `answers`, then empty replies."""
    redis = Scripted(renew=[*answers, RenewReply((), ())])
    of = context(None, redis, clock=ManualClock())
    table = LeaseTable(lease=of.rules.lease, margin=of.rules.margin)
    return build(LeaseRenewer, of, table, build(HealthMonitor, of), refresh_deadlines=lambda: None), table, redis


def test_idle_worker_renews_rarely() -> None:
    loop, _, redis = renew()
    for _ in range(60):
        loop()
    assert redis.called("renew") == 4


def test_abandoned_claim_triggers_one_renewal() -> None:
    loop, table, redis = renew()
    table.register_claim(T)
    table.abandon_claim(T)
    for _ in range(5):
        loop()
    assert redis.called("renew") == 1


def test_renewal_after_drop_is_retried_until_success() -> None:
    loop, table, redis = renew(Unavailable("away"))
    table.register_claim(T)
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=1.0)
    table.drop(S, T)
    for attempt in range(6):
        try:
            loop()
        except Unavailable:
            assert attempt == 0
    assert redis.called("renew") == 2


def test_locked_owner_row_is_not_treated_as_lost() -> None:
    """A locked row proves nothing about ownership, so the lease deadline decides."""
    notifications: list[Any] = []
    store = ScriptedStore(mark=[MarkReply(frozenset(), (), frozenset({S})), MarkReply(frozenset())])
    of = context(store, None, clock=ManualClock())
    table = LeaseTable(lease=of.rules.lease, margin=of.rules.margin)
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=1.0)
    table.record_start(started(S, T), T, begun_at=1.0)
    watch = build(HealthMonitor, of)
    losses = SimpleNamespace(lost=notifications.append, cancel=notifications.append)
    loop = build(
        LivenessMarker, of, table, watch, build(LeaseRenewer, of, table, watch, refresh_deadlines=lambda: None), losses
    )
    loop()
    assert notifications == []
    loop()
    assert len(notifications) == 1


def test_witness_age_grows_while_renewals_fail() -> None:
    clock, telemetry = ManualClock(), PrometheusTelemetry(process="test", version="0")
    redis = Scripted(renew=[Unavailable("down"), Unavailable("down"), RenewReply((), ())])
    worker = context(None, redis, clock=clock, telemetry=telemetry)
    table, health = LeaseTable(lease=worker.rules.lease, margin=worker.rules.margin), build(HealthMonitor, worker)
    table.register_claim(T)
    loop = build(LeaseRenewer, worker, table, health, refresh_deadlines=lambda: None)
    for age in (0, 40):
        with pytest.raises(Unavailable):
            loop()
        assert telemetry.value("oah_witness_age_seconds", witness="renew") == age
        clock.seconds += 40
        health.report_progress()
    loop()
    assert telemetry.value("oah_witness_age_seconds", witness="renew") == 0


@pytest.mark.parametrize("witness", ["redis", "sql"])
def test_lease_counts_from_the_request_and_not_from_a_slow_reply(witness: str) -> None:
    """The store may have renewed the lease at once, so a later deadline would let the agent outlive it."""
    clock = ManualClock()

    def slowly(reply: Any) -> Any:
        def answer(*_: Any, **__: Any) -> Any:
            clock.seconds += 2
            return reply

        return [answer]

    redis = Scripted(renew=slowly(RenewReply((RenewalStatus.EXTENDED,), ())))
    worker = context(ScriptedStore(mark=slowly(MarkReply(frozenset({S})))), redis, clock=clock)
    table, health = LeaseTable(lease=worker.rules.lease, margin=worker.rules.margin), build(HealthMonitor, worker)
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=clock.boottime())
    table.record_start(started(S, T), T, begun_at=clock.boottime())
    before = table.deadline(S, T)
    renewer = build(LeaseRenewer, worker, table, health, refresh_deadlines=lambda: None)
    clock.seconds += 1
    (renewer if witness == "redis" else build(LivenessMarker, worker, table, health, renewer, Scripted()))()
    assert table.deadline(S, T) == before + 1


EXTENDED, EXPIRED, LOST = (RenewReply((RenewalStatus(each),), ()) for each in ("extended", "expired", "lost"))
KEPT, GONE = MarkReply(frozenset({S})), MarkReply(frozenset())


class Owner:
    """A worker whose agent started a second ago. The arguments are the replies of Redis and SQL."""

    def __init__(self, *renewals, mark=KEPT):
        self.clock = ManualClock()
        self.redis = Scripted(renew=renewals, restore=[[True]])
        self.store = ScriptedStore(mark=[mark])
        epochs = Scripted(current=["old"], refresh_for_renewal=["new"])
        self.worker = context(self.store, self.redis, clock=self.clock, epochs=epochs)
        self.table = LeaseTable(lease=self.worker.rules.lease, margin=self.worker.rules.margin)
        self.entry = self.table.record_start(started(S, T), T, begun_at=self.clock.boottime())
        self.table.set_agent(S, T, "agent")
        self._first_deadline = self.table.deadline(S, T)
        self.working, self.waiting = [], []
        self.others = Scripted(all=[self.waiting], end=[None], evict=[None], on_cancel=[None], poll=[None])
        slots = SimpleNamespace(working=self.working)
        losses = build(
            LeaseLossHandler, self.worker, self.table, slots, *[self.others] * 3, poll_waiting=self.others.poll
        )
        health = build(HealthMonitor, self.worker)
        self.renew = build(LeaseRenewer, self.worker, self.table, health, refresh_deadlines=lambda: None)
        self.mark = build(LivenessMarker, self.worker, self.table, health, self.renew, losses)
        self.clock.seconds += 1

    def assign(self, token=T):
        return Assignment(started(S, token), replace(self.entry.fence, token=token), ReadyClass.INTERACTIVE)

    @property
    def extension(self):
        """The seconds that the PTY host has added to the agent's life."""
        sent = [args[0]["agent"] for name, args, _ in self.worker.agent_host.calls if name == "extend" and args[0]]
        return sent[-1] - self._first_deadline if sent else 0


@pytest.mark.parametrize(
    ("replies", "extension"),
    [([EXTENDED], 1), ([EXPIRED], 0), ([LOST], 0), ([EpochMismatch("x")], 0), ([EpochMismatch("x"), EXTENDED], 1)],
)
def test_only_an_extended_lease_prolongs_the_agent(replies, extension):
    owner = Owner(*replies)
    owner.renew()
    assert owner.extension == extension


@pytest.mark.parametrize(("reply", "extension"), [(KEPT, 1), (GONE, 0), (replace(GONE, unread=frozenset({S})), 0)])
def test_only_a_confirming_mark_prolongs_the_agent_and_restores_its_lease(reply, extension):
    owner = Owner(LOST, mark=reply)
    owner.renew()
    owner.mark()
    assert owner.extension == extension
    owner.renew()
    assert owner.redis.called("restore") == extension


@pytest.mark.parametrize("witness", ["renew", "mark"])
def test_hung_worker_confirms_no_lease_after_half_its_period(witness):
    owner = Owner(EXTENDED)
    for _ in range(20):
        getattr(owner, witness)()
        owner.clock.seconds += 1
    assert owner.extension == len(owner.redis.calls + owner.store.calls) == 15


def test_renewal_gives_up_neither_a_pending_claim_nor_a_session_in_use():
    owner = Owner(replace(EXTENDED, unknown_sessions=(S, "forgotten")))
    owner.renew()
    counter = owner.table.register_claim("request")
    owner.renew()
    sent = owner.redis.calls[-1][2]
    assert (sent["agentless"], sent["pending"], sent["counter"]) == (["forgotten"], ["request"], counter)


@pytest.mark.parametrize("state", ["working", "waiting"])
def test_lost_lease_stops_its_attempt_but_not_one_with_another_token(state):
    owner = Owner(mark=GONE)
    attempts = getattr(owner, state)
    attempts += [owner.assign(), owner.assign("newer")]
    owner.mark()
    assert [each.is_lost() for each in attempts] == [True, False]
    assert owner.others.called("end") == (state == "waiting")


def test_lost_lease_closes_a_warm_agent():
    owner = Owner(mark=GONE)
    owner.table.set_parked(S, T)
    owner.mark()
    eventually(lambda: ("evict", ([S],), {}) in owner.others.calls)


def test_stop_request_in_every_mark_calls_the_hook_once():
    owner = Owner(mark=lambda *_, **__: replace(KEPT, stops=(StopRequest(owner.entry.fence),)))
    owner.working.append(owner.assign())
    owner.mark()
    owner.mark()
    assert (owner.entry.cancel_requested, owner.others.called("on_cancel")) == (True, 1)
