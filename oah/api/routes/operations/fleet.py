"""Routes for workers, cordons, recovery, diagnosis, the controller and agent profiles."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import CordonBody, DrainBody, Filter, Limit, PathId
from oah.api.schemas.responses import (
    cordon_document,
    json_response,
    page_response,
    recovery_overview_document,
    to_seconds,
    worker_document,
)
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.fleet.drain import DrainOptions
from oah.core.model.fleet.worker import WorkerFilter, WorkerState
from oah.core.policy.sessions.agent_choice import list_best
from oah.ports.store.fleet.commands import CommandKind
from oah.services.fleet import commands, cordons
from oah.services.monitoring import snapshots, wait_reasons
from oah.services.monitoring.work_health import serialize_work_health

router = APIRouter(prefix="/v1", tags=["fleet"])


@router.get("/workers", **returns_page(documents.Worker), **needs_scope(Scope.OPERATE))
def list_workers(
    state: ApiStateDep,
    caller: Caller,
    pool: Filter = None,
    host: Filter = None,
    worker_state: Annotated[WorkerState | None, Query(alias="state")] = None,
    cursor: Filter = None,
    limit: Annotated[int | None, Query(ge=1)] = None,
) -> Response:
    """List workers with a recent heartbeat, by ID. Without `limit`, one page has all of them."""
    matching = WorkerFilter(pool=pool, host=host, state=worker_state, after=cursor or "")
    found = state.context.broker.select_workers(matching, limit=None if limit is None else limit + 1)
    page = found[:limit]
    next_cursor = page[-1].id if len(found) > len(page) else None
    return page_response((worker_document(worker, sessions=caller.admin) for worker in page), next_cursor)


@router.get("/workers/{worker_id}", **returns(documents.Worker), **needs_scope(Scope.OPERATE))
def get_worker(worker_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a worker by ID or name."""
    return json_response(worker_document(commands.find_worker(state.context.broker, worker_id), sessions=caller.admin))


@router.get("/cordons", **returns_page(documents.WorkerCordon), **needs_scope(Scope.OPERATE))
def list_cordons(state: ApiStateDep, caller: Caller) -> Response:
    """List operator cordons by worker name and host. `alive` is false if the worker has exited."""
    context = state.context
    return page_response(
        {
            "name": each.name,
            "host": each.host,
            "pool": each.pool,
            "worker_id": each.worker_id,
            "alive": alive,
            **cordon_document(each),
        }
        for each, alive in cordons.list_cordons_with_liveness(context.store.cordons, context.broker)
    )


def _get_cordon_duration(body: CordonBody | None) -> timedelta | None:
    return None if body is None or body.for_seconds is None else timedelta(seconds=body.for_seconds)


def _cordon_response(outcome: cordons.CordonResult, kind: CommandKind) -> Response:
    return json_response({"id": outcome.worker_id, "name": outcome.name, "command": kind, "alive": outcome.alive}, 202)


def _pool_cordon_response(pool: str, outcome: Sequence[cordons.CordonResult], kind: CommandKind) -> Response:
    alive, gone = ([each for each in outcome if each.alive is is_alive] for is_alive in (True, False))
    return json_response(
        {
            "pool": pool,
            "workers": [each.worker_id for each in alive],
            "gone": [each.name for each in gone],
            "command": kind,
        },
        202,
    )


def _send_command(
    state: ApiState, caller: Principal, named: str, kind: CommandKind, drain: DrainOptions = commands.DEFAULT_DRAIN
) -> Response:
    context = state.context
    report = commands.send_command(context.store.commands, context.broker, named, kind, by=caller.actor, drain=drain)
    return json_response({"id": report.id, "name": report.name, "command": kind}, 202)


def _send_pool_command(
    state: ApiState, caller: Principal, pool: str, kind: CommandKind, drain: DrainOptions = commands.DEFAULT_DRAIN
) -> Response:
    context = state.context
    reports = commands.send_pool_command(
        context.store.commands, context.broker, pool, kind, by=caller.actor, drain=drain
    )
    return json_response({"pool": pool, "workers": [report.id for report in reports], "command": kind}, 202)


@router.post("/workers/{worker_id}/cordon", **returns(documents.WorkerCommand, 202), **needs_scope(Scope.ADMIN))
def cordon_worker(worker_id: PathId, state: ApiStateDep, caller: Caller, body: CordonBody | None = None) -> Response:
    """Stop a worker from taking new runs.

    The cordon survives restarts under the same name. It lasts until it is removed or `for_seconds` has elapsed.
    """
    context = state.context
    result = cordons.cordon(
        context.store.cordons, context.broker, worker_id, duration=_get_cordon_duration(body), by=caller.actor
    )
    return _cordon_response(result, CommandKind.CORDON)


@router.post("/workers/{worker_id}/uncordon", **returns(documents.WorkerCommand, 202), **needs_scope(Scope.ADMIN))
def uncordon_worker(worker_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Let a worker take new runs again. If it has exited, remove the cordon kept for its successor."""
    context = state.context
    return _cordon_response(
        cordons.uncordon(context.store.cordons, context.broker, worker_id, by=caller.actor), CommandKind.UNCORDON
    )


@router.post("/workers/{worker_id}/drain", **returns(documents.WorkerCommand, 202), **needs_scope(Scope.ADMIN))
def drain_worker(worker_id: PathId, state: ApiStateDep, caller: Caller, body: DrainBody | None = None) -> Response:
    """Let a worker finish its current runs and then stop.

    At the deadline, unfinished runs continue (`wait`), return to the head of their queue without counting against their
    limits (`requeue`), or fail (`fail`). With `stay`, the drained worker keeps running but takes no runs.
    """
    return _send_command(
        state, caller, worker_id, CommandKind.DRAIN, commands.DEFAULT_DRAIN if body is None else body.drain
    )


@router.post("/pools/{pool}/cordon", **returns(documents.PoolCommand, 202), **needs_scope(Scope.ADMIN))
def cordon_pool(pool: PathId, state: ApiStateDep, caller: Caller, body: CordonBody | None = None) -> Response:
    """Cordon every live worker in a pool. The cordons survive restarts under the same names."""
    context = state.context
    result = cordons.cordon_pool(
        context.store.cordons, context.broker, pool, duration=_get_cordon_duration(body), by=caller.actor
    )
    return _pool_cordon_response(pool, result, CommandKind.CORDON)


@router.post("/pools/{pool}/uncordon", **returns(documents.PoolCommand, 202), **needs_scope(Scope.ADMIN))
def uncordon_pool(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Remove the cordons of all workers in a pool, including those that have exited."""
    context = state.context
    return _pool_cordon_response(
        pool, cordons.uncordon_pool(context.store.cordons, context.broker, pool, by=caller.actor), CommandKind.UNCORDON
    )


@router.post("/pools/{pool}/drain", **returns(documents.PoolCommand, 202), **needs_scope(Scope.ADMIN))
def drain_pool(pool: PathId, state: ApiStateDep, caller: Caller, body: DrainBody | None = None) -> Response:
    """Drain all workers in a pool at once. Use a rollout to drain them in batches."""
    return _send_pool_command(
        state, caller, pool, CommandKind.DRAIN, commands.DEFAULT_DRAIN if body is None else body.drain
    )


@router.get("/recovery", **returns(documents.RecoveryOverview), **needs_scope(Scope.READ))
def get_recovery(state: ApiStateDep, caller: Caller) -> Response:
    """Get recovery statistics for the workspaces that the caller can access."""
    context = state.context
    return json_response(
        recovery_overview_document(
            snapshots.load_recovery_overview(
                context.store.stats, context.store.runs, caller.workspace_id, lease=context.lease
            )
        )
    )


@router.get("/diagnosis", **returns(documents.Diagnosis), **needs_scope(Scope.READ))
def get_diagnosis(
    state: ApiStateDep,
    caller: Caller,
    waiting_seconds: Annotated[
        float, Query(ge=0, le=2_592_000, description="Shortest wait to report.")
    ] = wait_reasons.LONG_WAIT.total_seconds(),
    limit: Limit = 20,
) -> Response:
    """Report stalled work in the workspaces that the caller can access.

    The report covers unresponsive owners, overdue cancellations, sessions held for an unkillable process, and
    long-waiting eligible runs with their wait reasons. It also counts recent failures.
    """
    context = state.context
    found = wait_reasons.diagnose(
        context.store.wait_reasons,
        context.store.recovery,
        context.broker,
        caller.workspace_id,
        lease=context.lease,
        waiting_for=timedelta(seconds=waiting_seconds),
        limit=limit,
    )
    document = wait_reasons.serialize_diagnosis(found)
    document["health"] = serialize_work_health(context.store.activity.get_work_health(caller.workspace_id))
    if not caller.admin:
        document["unserved_lanes"] = []  # This list aggregates all workspaces.
    return json_response(document)


@router.get("/controller", **returns(documents.Controller), **needs_scope(Scope.OPERATE))
def get_controller(state: ApiStateDep, caller: Caller) -> Response:
    """Get the current leader and the epoch recorded in SQL and in Redis."""
    view = snapshots.load_controller_view(state.context.store.recovery, state.context.broker)
    return json_response(
        {
            "leader": view.leader,
            "workers": view.workers,
            "epoch": {
                "id": view.epoch,
                "broker_id": view.broker.id,
                "state": view.broker.state,
                "schema": view.broker.schema,
                "open_for_seconds": to_seconds(view.broker.open_for),
            },
        }
    )


@router.get("/agents", **returns_page(documents.Agent), **needs_scope(Scope.READ))
def list_agents(state: ApiStateDep, caller: Caller, pool: Filter = None) -> Response:
    """List available agent profiles and the number of live workers that serve each, in one pool or in all."""
    known = snapshots.count_workers_by_agent(state.context.profiles(), state.context.broker, pool)
    rules = state.context.rules
    recommended = list_best(state.context.recommended_agents, [name for name, count in known.items() if count])
    return page_response(
        {
            "name": name,
            "workers": count,
            "options": sorted(rules.agent_options.get(name, ())),
            "recommended": name in recommended,
            "has_model": rules.has_model(name),
            "steers": name in rules.steered_agents if name in rules.agent_options else None,
        }
        for name, count in known.items()
    )
