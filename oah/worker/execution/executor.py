"""Build the collaborators of a worker's attempts, and advance an attempt for each assignment."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from functools import partial

from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import Session, SessionState
from oah.errors import Unavailable
from oah.ports.store.access.audit import AuditFilter, AuditStore
from oah.runtime.exec_records import ExecRecords
from oah.worker.capacity.container_guard import ContainerGuard
from oah.worker.capacity.disk_eviction import must_free_directories
from oah.worker.capacity.spare_keeper import SpareKeeper
from oah.worker.context import WorkerContext
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.access import SessionAccess
from oah.worker.execution.agent_launcher import AgentLauncher
from oah.worker.execution.attempt import Attempt, AttemptServices
from oah.worker.execution.breakers import Breakers
from oah.worker.execution.callers import Callers
from oah.worker.execution.continuation import Continuations
from oah.worker.execution.delegation import DelegationServices
from oah.worker.execution.endings import Endings
from oah.worker.execution.hooks import HookRunner
from oah.worker.execution.message_delivery import MessageDeliverer
from oah.worker.execution.network_access import NetworkAccess
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.execution.reporter import AttemptReporter
from oah.worker.execution.repository_steps import Repositories
from oah.worker.execution.retries import RetryPlanner
from oah.worker.execution.session_files import SessionHomes
from oah.worker.execution.turn_control import AttemptControl
from oah.worker.execution.turns import TurnRunner
from oah.worker.state.assignments import Assignment, ExecutionResult, ReleasedAttempt
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.warm_agents import WarmAgents


class AttemptExecutor:
    """Executes assignments. Called concurrently from slot threads."""

    def __init__(
        self,
        context: WorkerContext,
        leases: LeaseTable,
        warm_agents: WarmAgents,
        settler: Settler,
        *,
        providers: ProviderAccess,
        breakers: Breakers,
        hooks: HookRunner,
        guard: ContainerGuard | None,
        spares: SpareKeeper | None,
        free_disk_space: Callable[[], None],
        on_unsaved: Callable[[SessionId], None],
        cordon: Callable[[str], None],
        draining: Callable[[], bool],
        refresh_deadlines: Callable[[], None],
        on_events: Callable[[Sequence[tuple[SessionId, int]]], None],
    ) -> None:
        self._context = context
        self._leases = leases
        self._settler = settler
        self._refresh_deadlines = refresh_deadlines
        store = context.store
        rules = context.rules
        records = ExecRecords(context.data_dir)
        launcher = AgentLauncher(
            agents=context.agents,
            warm_agents=warm_agents,
            leases=leases,
            runs=store.runs,
            conversations=store.conversations,
            telemetry=context.telemetry,
            worker_id=context.worker_id,
            uid=rules.agent_uid,
            gid=rules.agent_gid,
            numbers=itertools.count(int(context.ids.nonce()[:11], 16)),
        )
        self._services = AttemptServices(
            hooks=hooks,
            access=SessionAccess(
                callers=Callers(store, records, context.find_caller_keys),
                secrets=context.secrets,
                providers=providers,
                networks=NetworkAccess(context, providers.start_proxy),
                answer_rules=context.answer_rules,
            ),
            homes=SessionHomes(
                homes=context.homes,
                conversations=store.conversations,
                clock=context.clock,
                telemetry=context.telemetry,
                free_disk_space=free_disk_space,
                on_unsaved=on_unsaved,
                sole_session=context.sole_session,
            ),
            repositories=Repositories(
                adapters=context.repositories,
                spares=spares,
                launcher=launcher,
                telemetry=context.telemetry,
            ),
            launcher=launcher,
            continuations=Continuations(store.conversations),
            messages=MessageDeliverer(store.agent_messages, context.telemetry, context.message_attempts, on_events),
            delegation=DelegationServices(
                store=store.delegation,
                runs=store.runs,
                broker=context.broker,
                clock=context.clock,
                ids=context.ids,
                exchanges=context.exchanges,
                directories=context.directories,
                answer_rules=context.answer_rules,
                telemetry=context.telemetry,
            ),
            turns=TurnRunner(
                answer_rules=context.answer_rules,
                records=records,
                replies=context.replies,
                ladder=rules.ladder,
                api_url=context.api_url,
                nats_url=context.nats_url,
                is_bystander=lambda meter, result: guard is not None and guard.is_bystander(meter, result),
            ),
            reporter=AttemptReporter(
                uploads=store.uploads,
                directories=context.directories,
                changes=context.diffs,
                resources=context.resources,
                protection_warnings=context.protection_warnings,
                read_blob=context.read_blob,
                telemetry=context.telemetry,
            ),
            endings=Endings(store.questions, context.preflight, context.telemetry, cordon),
            breakers=breakers,
            retries=RetryPlanner(lambda name: context.profile(name).retry, context.ids.random_fraction),
            leases=leases,
            clock=context.clock,
            ids=context.ids,
            telemetry=context.telemetry,
            checkpoint_interval=rules.checkpoint,
            keeps_warm_agents=rules.parked > 0,
            is_draining=draining,
            is_last_run=partial(_was_made_for_one_run, store.audit_log),
            needs_disk_space=partial(must_free_directories, context),
        )

    def __call__(self, assignment: Assignment) -> None:
        """Start or resume an attempt, and pass its result to the settler unless the lease was lost."""
        suspended = assignment.suspended
        result = self._start(assignment) if suspended is None else suspended.resume()
        if isinstance(result, ReleasedAttempt):
            self._services.breakers.finish_return(assignment.started)
        if result is not None:
            self._settler.queue_results(result)

    def _start(self, assignment: Assignment) -> ExecutionResult | None:
        context = self._context
        fence = assignment.fence
        lease = self._leases.get_by_fence(fence)
        if lease is None:
            self._leases.drop(fence.session_id, fence.token)
            return None
        control = AttemptControl(
            assignment,
            lease,
            self._settler,
            context.clock,
            store=context.store,
            secrets=context.secrets,
            output_limit=context.rules.output_bytes,
            refresh_deadlines=self._refresh_deadlines,
        )
        return Attempt(self._services, control, context.profile(assignment.started.session.lane.profile)).advance()


def _was_made_for_one_run(audit: AuditStore, session: Session) -> bool:
    """Return whether a session was closed as it was created, as by a schedule.

    A user who closes a session leaves a record, and chooses whether its agent stays.
    """
    if session.state is not SessionState.CLOSING:
        return False
    try:
        return not audit.list_audit_entries(AuditFilter(subject=session.id, action="session.closed", limit=1)).items
    except Unavailable:
        return False
