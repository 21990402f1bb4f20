"""/v1/queue, /v1/pools, /v1/controller/decisions"""

from __future__ import annotations

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.render import json_response, page_response, worker_document
from oah.api.render_fleet import pool_document, pool_metric_document, queue_document, scale_decision_document
from oah.api.schemas import Cursor, Filter, Limit, PathId
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.workspace import Scope
from oah.ports.scaling import DecisionFilter
from oah.services import inspect
from oah.services.pools import PoolQueries
from oah.services.signals import BrokerSnapshot

router = APIRouter(prefix="/v1", tags=["fleet"])


def _build_pool_service(state: ApiState) -> PoolQueries:
    context = state.context
    return PoolQueries(context.store, context.broker, context.clock, context.lease, context.weigh)


@router.get("/queue", **needs_scope(Scope.OPERATE))
def queue(state: ApiStateDep, caller: Caller) -> Response:
    """The health snapshot of queue and fleet, with the pools. What is counted in SQL (depths, runs) is anew each time
    while counting is quick; else it is at most twenty times as old as counting takes."""
    context = state.context
    counts = state.counts()
    broker_state = BrokerSnapshot(context.broker.queue_stats(), context.broker.list_workers())
    snapshot = inspect.build_queue_snapshot(
        counts,
        broker_state.figures,
        broker_state.workers,
        local=context.local_workers(),
        subagent_reserve=context.subagent_reserve,
    )
    return json_response(
        {
            **queue_document(snapshot),
            "pools": [pool_document(pool) for pool in _build_pool_service(state).all(broker_state)],
        }
    )


@router.get("/pools", **needs_scope(Scope.OPERATE))
def pools(state: ApiStateDep, caller: Caller) -> Response:
    """Pools in which anything waits, runs or serves: load, slots, and what was wanted last. The cost is that of lanes,
    workers and active runs, whatever the backlog."""
    return page_response(pool_document(pool) for pool in _build_pool_service(state).all())


@router.get("/pools/{pool}", **needs_scope(Scope.OPERATE))
def pool(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """One pool, with its workers and the last decisions about its size, newest first."""
    found = _build_pool_service(state).get(pool)
    return json_response(
        {
            **pool_document(found),
            "members": [worker_document(worker, sessions=caller.admin) for worker in found.workers],
            "decisions": [scale_decision_document(decision) for decision in found.decisions],
        }
    )


@router.get("/pools/{pool}/metric", **needs_scope(Scope.OPERATE))
def pool_metric(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """For an autoscaler: `value` is what waits for a slot plus what runs in one, at least 1 while an agent waits for an
    answer, and 0 only when nothing would be interrupted. 503 while it could be too little: an autoscaler then holds."""
    return json_response(pool_metric_document(_build_pool_service(state).get_reliable_view(pool)))


@router.get("/controller/decisions", **needs_scope(Scope.OPERATE))
def decisions(
    state: ApiStateDep, caller: Caller, pool: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """What was decided about the sizes of pools, newest first: what the policy was shown, why it decided so, and what
    came of it. One row per decision that changes something; they age out."""
    found = state.context.store.scaling.list_scale_decisions(DecisionFilter(pool=pool, cursor=cursor, limit=limit))
    return page_response(map(scale_decision_document, found.items), found.next_cursor)
