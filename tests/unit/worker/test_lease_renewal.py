"""Tests for lease renewal frequency and SQL liveness marks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.core.model.ids import ClaimToken, SessionId
from oah.core.model.runs.run import ReadyClass
from oah.errors import Unavailable
from oah.ports.broker.protocol import ClaimedSession, RenewalStatus, RenewReply
from oah.ports.store.protocol import MarkReply
from oah.worker.leases.renewal import HealthMonitor, LeaseRenewer, LivenessMarker
from oah.worker.state.lease_table import LeaseTable
from tests.support.clock import ManualClock
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, context, started

S, T = SessionId("ses_1"), ClaimToken("a" * 32)


def renew(*answers: Any) -> tuple[LeaseRenewer, LeaseTable, Scripted]:
    """Build a renewal loop with no leases. The broker returns `answers`, then empty replies."""
    redis = Scripted(renew=[*answers, RenewReply((), ())])
    of = context(None, redis, clock=ManualClock())
    table = LeaseTable(lease=of.rules.lease, margin=of.rules.margin)
    return LeaseRenewer(of, table, HealthMonitor(of), refresh_deadlines=lambda: None), table, redis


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
    watch = HealthMonitor(of)
    losses = SimpleNamespace(lost=notifications.append, cancel=notifications.append)
    loop = LivenessMarker(of, table, watch, LeaseRenewer(of, table, watch, refresh_deadlines=lambda: None), losses)
    loop()
    assert notifications == []
    loop()
    assert len(notifications) == 1


def test_witness_age_grows_while_renewals_fail() -> None:
    clock, telemetry = ManualClock(), PrometheusTelemetry(process="test", version="0")
    redis = Scripted(renew=[Unavailable("down"), Unavailable("down"), RenewReply((), ())])
    worker = context(None, redis, clock=clock, telemetry=telemetry)
    table, health = LeaseTable(lease=worker.rules.lease, margin=worker.rules.margin), HealthMonitor(worker)
    table.register_claim(T)
    loop = LeaseRenewer(worker, table, health, refresh_deadlines=lambda: None)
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
    table, health = LeaseTable(lease=worker.rules.lease, margin=worker.rules.margin), HealthMonitor(worker)
    table.apply_claim(T, [ClaimedSession(S, T, False, ReadyClass.INTERACTIVE)], sent_at=clock.boottime())
    table.record_start(started(S, T), T, begun_at=clock.boottime())
    before = table.deadline(S, T)
    renewer = LeaseRenewer(worker, table, health, refresh_deadlines=lambda: None)
    clock.seconds += 1
    (renewer if witness == "redis" else LivenessMarker(worker, table, health, renewer, Scripted()))()
    assert table.deadline(S, T) == before + 1
