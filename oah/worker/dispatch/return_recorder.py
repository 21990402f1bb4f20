"""Record the attempts that a worker gives up without an outcome, as their recovery strategies allow."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import NamedTuple

from oah.core.model.ids import ClaimToken, SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.policy.recovery import repeats
from oah.core.policy.recovery.lost_runs import Fail, Quarantine, Requeue
from oah.ports.store.protocol import OwnerRow, RunFence, RunTransitionResult
from oah.ports.store.store import Store
from oah.services.dispatch.settle import SettleRuns
from oah.services.recovery.recover import RecoverOwners
from oah.worker.state.assignments import (
    ExecutionResult,
    OrphanedAttempt,
    ReleasedAttempt,
)
from oah.worker.state.lease_table import LeaseTable


class Returns(NamedTuple):
    """The results of the runs that are queued again, and the attempts for which the write must be repeated."""

    released: Mapping[RunFence, RunTransitionResult]
    unrecorded: Sequence[ExecutionResult]


@dataclass(frozen=True, slots=True)
class ReturnRecorder:
    """Writes released and orphaned attempts on the settler's thread. Methods raise `Unavailable`."""

    table: LeaseTable
    service: SettleRuns
    _: KW_ONLY
    recover: RecoverOwners
    store: Store
    worker_id: WorkerId
    drains_for_rollout: Callable[[], bool]

    def release(self, items: Sequence[ReleasedAttempt]) -> Returns:
        """Return runs to the queue, or end those whose strategy forbids another attempt. Every release passes here."""
        rows = self._load_owned_rows({item.fence.session_id: item.fence.token for item in items})
        owners = {row.session_id: row for row in rows}
        causes = {}
        unsent = set()
        unrecorded: list[ExecutionResult] = []
        for item in items:
            owner = owners.get(item.fence.session_id)
            if owner is not None and repeats.limits_repeats(strategy := self.recover.find_strategy(owner)):
                decision = repeats.decide(strategy, item.progress)
                if not isinstance(decision, Requeue):
                    if not self._refuse_release(item, owner, decision):
                        unrecorded.append(item)
                    continue
                if item.progress.permits_input:
                    unsent.add(item.fence)
            causes[item.fence] = item.cause
        replies = self.service.release(list(causes), causes, unsent) if causes else []
        released = dict(zip(causes, map(self._route_released, replies), strict=True))
        return Returns(released, unrecorded)

    def _refuse_release(self, item: ReleasedAttempt, owner: OwnerRow, decision: Fail | Quarantine) -> bool:
        """End the run. Return False if a concurrent liveness mark has changed the owner row."""
        done = self.recover.refuse_repeat(
            owner, decision, cause=item.cause, refused_calls=item.refused_calls, by=self.worker_id
        )
        if not done.applied and done.error is None:
            return False
        self.table.drop(item.fence.session_id, item.fence.token)
        return True

    def _route_released(self, after: RunTransitionResult) -> RunTransitionResult:
        """Reserve a run that a rollout interrupted for restarted workers. A suspect keeps its class."""
        requeued = after.status is RunStatus.QUEUED and after.waiting not in (None, ReadyClass.SUSPECT)
        return replace(after, waiting=ReadyClass.RESUME) if requeued and self.drains_for_rollout() else after

    def recover_orphans(self, items: Sequence[OrphanedAttempt]) -> Returns:
        """Recover this worker's orphaned runs immediately, since their process trees are verified empty.

        A concurrent liveness mark makes the compare-and-set fail, which leaves the item unrecorded.
        """
        tokens = {item.fence.session_id: item.fence.token for item in items}
        rows = self._load_owned_rows(tokens)
        refused: set[SessionId] = set()
        for reason in sorted({item.reason for item in items}):
            sessions = {item.fence.session_id for item in items if item.reason == reason}
            chosen = [row for row in rows if row.session_id in sessions]
            done = self.recover(chosen, cause=reason, by=self.worker_id)
            refused |= {each.owner.session_id for each in done if not each.applied and each.error is None}
        again = {row.session_id for row in self._load_owned_rows({s: tokens[s] for s in refused})} if refused else set()
        for item in items:
            if item.fence.session_id not in again:
                self.table.drop(item.fence.session_id, item.fence.token)
        return Returns({}, [item for item in items if item.fence.session_id in again])

    def _load_owned_rows(self, tokens: Mapping[SessionId, ClaimToken]) -> list[OwnerRow]:
        """Return the owner rows that still have these claim tokens."""
        return [row for row in self.store.owners.get_owners(list(tokens)) if row.token == tokens[row.session_id]]
