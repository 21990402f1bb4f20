"""Start, advance and abort rolling restarts.

All state is in SQL, so a new leader can resume a rollout. Each step is committed together with its worker commands.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Protocol

from oah.core.model.fleet.rollout import Rollout, RolloutRules, RolloutState, Stage
from oah.core.model.fleet.worker import WorkerReport
from oah.core.policy.fleet import rollout as policy
from oah.errors import Conflict, NotFound
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Ids
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.fleet.rollouts import NewWorkerCommand, RolloutStore
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog
from oah.services.fleet.commands import notify_workers

log = logging.getLogger(__name__)

MAX_ABORT_ATTEMPTS = 5
"""Maximum abort attempts when the leader updates the rollout concurrently."""


class RolloutStoreWithClock(Protocol):
    """A rollout store that also exposes the database clock."""

    @property
    def rollouts(self) -> RolloutStore: ...

    def now(self) -> float: ...


def restart(
    store: RolloutStore, broker: Broker, ids: Ids, pool: str, rules: RolloutRules, *, by: str, reason: str | None
) -> Rollout:
    """Create a rollout for a pool's live workers. The leader starts it within seconds.

    Raises `NotFound` if the pool has no workers, `Conflict` (`rollout_open`, or `workers_embedded` if none can be
    restarted) or `Unavailable`.
    """
    members = policy.build_members(report for report in broker.list_workers() if report.pool == pool)
    if not members:
        raise NotFound(f"pool '{pool[:80]}' has no live workers", hint="list live workers with `oah worker list`")
    if all(member.stage is Stage.SKIPPED for member in members):
        raise Conflict(f"nothing to restart: {members[0].reason}", code="workers_embedded")
    return store.create_rollout(ids.new("ro"), pool, members, rules, by=by, reason=reason)


def abort(store: RolloutStoreWithClock, broker: Broker, rollout_id: str, *, by: str) -> Rollout:
    """Abort a rollout, returning draining workers to service and skipping the remaining restarts.

    Raises `NotFound`, `Conflict` (`rollout_ended`, `rollout_moves`) or `Unavailable`.
    """
    for _ in range(MAX_ABORT_ATTEMPTS):
        found = store.rollouts.get_rollout(rollout_id)
        if not found.state.is_active:
            raise Conflict(f"rollout {rollout_id} has ended: {found.state}", code="rollout_ended")
        now = datetime.fromtimestamp(store.now(), UTC)
        step = policy.end(found, RolloutState.ABORTED, f"by {by}", broker.list_workers(), now)
        if _save(store.rollouts, broker, step, by=by):
            return store.rollouts.get_rollout(rollout_id)
    raise Conflict(f"rollout {rollout_id} was modified concurrently", code="rollout_moves", hint="try again")


@dataclass(frozen=True, slots=True)
class RolloutRunner:
    """Leader task that advances open rollouts."""

    store: RolloutStoreWithClock
    broker: Broker
    telemetry: Telemetry
    decisions: DecisionLog

    def __call__(self) -> None:
        """Advance each open rollout by one atomic step. Raises `Unavailable`."""
        found = self.store.rollouts.list_open_rollouts()
        self.telemetry.gauge("oah_rollouts_open", len(found))
        if not found:
            return
        alive = self.broker.list_workers()
        now = datetime.fromtimestamp(self.store.now(), UTC)
        for rollout in found:
            self._advance(rollout, alive, now)

    def clear(self) -> None:
        """Remove the gauge after losing leadership."""
        self.telemetry.remove_gauge("oah_rollouts_open")

    def _advance(self, rollout: Rollout, alive: Sequence[WorkerReport], now: datetime) -> None:
        step = policy.advance(rollout, alive, now)
        if step.rollout == rollout or not _save(self.store.rollouts, self.broker, step, by=f"rollout:{rollout.id}"):
            return
        for before, after in zip(rollout.members, step.rollout.members, strict=True):
            if before.stage is not after.stage:
                log.info("rollout %s: %s on %s is %s", rollout.id, after.name, after.host, after.stage)
                self.decisions.record("rollout", rollout.pool, after.stage.value, after.reason or after.name)
        if not step.rollout.state.is_active:
            log.info("rollout %s of %s %s %s", rollout.id, rollout.pool, step.rollout.state, step.rollout.error or "")
            self.telemetry.count("oah_rollouts_total", state=step.rollout.state.value)


def _save(store: RolloutStore, broker: Broker, step: policy.RolloutStep, *, by: str) -> bool:
    """Save a step and its commands, drains last. Return False after a concurrent update."""
    drain = step.rollout.rules.drain
    commands = [
        *(NewWorkerCommand(worker_id, CommandKind.ROLLOUT) for worker_id in step.announce),
        *(NewWorkerCommand(worker_id, CommandKind.UNCORDON) for worker_id in step.uncordon),
        *(NewWorkerCommand(worker_id, CommandKind.CORDON) for worker_id in step.cordon),
        *(NewWorkerCommand(worker_id, CommandKind.DRAIN, drain) for worker_id in step.drain),
    ]
    if not store.save_rollout(step.rollout, commands, by=by):
        return False
    notify_workers(broker, [order.worker_id for order in commands])
    return True
