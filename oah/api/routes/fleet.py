"""/v1/workers, /v1/cordons, /v1/recovery, /v1/diagnosis, /v1/controller, /v1/agents"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.render import (
    cordon_document,
    json_response,
    page_response,
    recovery_overview_document,
    to_seconds,
    worker_document,
)
from oah.api.schemas import CordonBody, DrainBody, Limit, PathId
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.drain import DrainOptions
from oah.core.model.workspace import Scope
from oah.ports.commands import CommandKind
from oah.services import commands, cordons, explain, inspect

router = APIRouter(prefix="/v1", tags=["fleet"])


@router.get("/workers", **needs_scope(Scope.OPERATE))
def workers(state: ApiStateDep, caller: Caller) -> Response:
    """Workers that are alive by their own report."""
    found = sorted(state.context.broker.list_workers(), key=lambda worker: worker.id)
    return page_response(worker_document(worker, sessions=caller.admin) for worker in found)


@router.get("/workers/{worker_id}", **needs_scope(Scope.OPERATE))
def worker(worker_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """One worker, by id or name."""
    return json_response(worker_document(commands.find_worker(state.context.broker, worker_id), sessions=caller.admin))


@router.get("/cordons", **needs_scope(Scope.OPERATE))
def list_cordons(state: ApiStateDep, caller: Caller) -> Response:
    """Workers that an operator has cordoned, by name and host, also those that are gone (`alive`)."""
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


def _cordon_response(told: cordons.CordonResult, kind: CommandKind) -> Response:
    return json_response({"id": told.worker_id, "name": told.name, "command": kind, "alive": told.alive}, 202)


def _pool_cordon_response(pool: str, told: Sequence[cordons.CordonResult], kind: CommandKind) -> Response:
    alive, gone = ([each for each in told if each.alive is there] for there in (True, False))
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


@router.post("/workers/{worker_id}/cordon", status_code=202, **needs_scope(Scope.ADMIN))
def cordon(worker_id: PathId, state: ApiStateDep, caller: Caller, body: CordonBody | None = None) -> Response:
    """Take no new runs, in this life and the next ones of that name, until it is uncordoned or `for_seconds` are
    over."""
    context = state.context
    result = cordons.cordon(
        context.store.cordons, context.broker, worker_id, lasting=_get_cordon_duration(body), by=caller.actor
    )
    return _cordon_response(result, CommandKind.CORDON)


@router.post("/workers/{worker_id}/uncordon", status_code=202, **needs_scope(Scope.ADMIN))
def uncordon(worker_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Take new runs again; of a worker that is gone, what was kept for its successor."""
    context = state.context
    return _cordon_response(
        cordons.uncordon(context.store.cordons, context.broker, worker_id, by=caller.actor), CommandKind.UNCORDON
    )


@router.post("/workers/{worker_id}/drain", status_code=202, **needs_scope(Scope.ADMIN))
def drain(worker_id: PathId, state: ApiStateDep, caller: Caller, body: DrainBody | None = None) -> Response:
    """Finish current runs, then stop. Runs that still run at the deadline may go on (`wait`), go back to the head of
    their queue with nothing counted (`requeue`), or fail (`fail`). With `stay` the worker takes nothing and does not
    end."""
    return _send_command(
        state, caller, worker_id, CommandKind.DRAIN, commands.DEFAULT_DRAIN if body is None else body.drain
    )


@router.post("/pools/{pool}/cordon", status_code=202, **needs_scope(Scope.ADMIN))
def cordon_pool(pool: PathId, state: ApiStateDep, caller: Caller, body: CordonBody | None = None) -> Response:
    """Every worker of the pool that is alive now takes no new runs, nor do those of their names that follow."""
    context = state.context
    result = cordons.cordon_pool(
        context.store.cordons, context.broker, pool, lasting=_get_cordon_duration(body), by=caller.actor
    )
    return _pool_cordon_response(pool, result, CommandKind.CORDON)


@router.post("/pools/{pool}/uncordon", status_code=202, **needs_scope(Scope.ADMIN))
def uncordon_pool(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Every worker of the pool takes new runs again; what was kept for those that are gone is taken back, too."""
    context = state.context
    return _pool_cordon_response(
        pool, cordons.uncordon_pool(context.store.cordons, context.broker, pool, by=caller.actor), CommandKind.UNCORDON
    )


@router.post("/pools/{pool}/drain", status_code=202, **needs_scope(Scope.ADMIN))
def drain_pool(pool: PathId, state: ApiStateDep, caller: Caller, body: DrainBody | None = None) -> Response:
    """Every worker of the pool finishes its runs, then stops, all at once; one batch after the other: a rollout."""
    return _send_pool_command(
        state, caller, pool, CommandKind.DRAIN, commands.DEFAULT_DRAIN if body is None else body.drain
    )


@router.get("/recovery", **needs_scope(Scope.READ))
def recovery(state: ApiStateDep, caller: Caller) -> Response:
    """What recovery did with the runs of the caller's workspace, or of all."""
    context = state.context
    return json_response(
        recovery_overview_document(
            inspect.load_recovery_overview(
                context.store.stats, context.store.runs, caller.workspace_id, lease=context.lease
            )
        )
    )


@router.get("/diagnosis", **needs_scope(Scope.READ))
def diagnosis(
    state: ApiStateDep,
    caller: Caller,
    waiting_seconds: Annotated[float, Query(ge=0, le=2_592_000)] = explain.LONG_WAIT.total_seconds(),
    limit: Limit = 20,
) -> Response:
    """What has not moved for too long in the caller's workspace, or in all: silent owners, unheeded cancels, sessions
    held for an unkillable process, and runs that are eligible and wait, each with its reason."""
    context = state.context
    found = explain.diagnose(
        context.store.wait_reasons,
        context.store.recovery,
        context.broker,
        caller.workspace_id,
        lease=context.lease,
        waiting_for=timedelta(seconds=waiting_seconds),
        limit=limit,
    )
    document = explain.serialize_diagnosis(found)
    if not caller.admin:
        document["unserved_lanes"] = []  # of all workspaces together
    return json_response(document)


@router.get("/controller", **needs_scope(Scope.OPERATE))
def controller(state: ApiStateDep, caller: Caller) -> Response:
    """Who leads, and the epoch both stores believe in."""
    view = inspect.load_controller_view(state.context.store.recovery, state.context.broker)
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


@router.get("/agents", **needs_scope(Scope.READ))
def agents(state: ApiStateDep, caller: Caller) -> Response:
    """Agents that sessions may be created for, and how many live workers serve each."""
    known = inspect.count_workers_by_agent(state.context.profiles(), state.context.broker)
    return page_response({"name": name, "workers": count} for name, count in known.items())
