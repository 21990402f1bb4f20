"""Routes for queue health, pools and scaling decisions."""

from fastapi import APIRouter
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.fleet import pool_document, pool_metric_document, queue_document, scale_decision_document
from oah.api.schemas.requests import Cursor, Filter, Limit, PathId
from oah.api.schemas.responses import json_response, page_response, worker_document
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.ports.store.fleet.scaling import DecisionFilter
from oah.services.monitoring import snapshots
from oah.services.monitoring.pool_load import BrokerSnapshot
from oah.services.monitoring.pools import PoolQueries

router = APIRouter(prefix="/v1", tags=["fleet"])


def _build_pool_service(state: ApiState) -> PoolQueries:
    context = state.context
    return PoolQueries(context.store, context.broker, context.clock, context.lease, context.profile_weight)


def _read_broker(state: ApiState) -> BrokerSnapshot:
    return BrokerSnapshot(state.context.broker.queue_stats(), state.context.broker.list_recent_workers())


@router.get("/queue", **returns(documents.QueueHealth), **needs_scope(Scope.OPERATE))
def get_queue_health(state: ApiStateDep, caller: Caller) -> Response:
    """Get a health snapshot of the queue, workers and pools.

    SQL counts are fresh while counting is fast. A slow count is cached for up to 20 times as long as it took.
    """
    context = state.context
    counts = state.counts()
    broker_state = _read_broker(state)
    snapshot = snapshots.build_queue_snapshot(
        counts,
        broker_state.stats,
        broker_state.workers,
        local=context.local_workers(),
        subagent_reserve=context.subagent_reserve,
    )
    return json_response(queue_document(snapshot, _build_pool_service(state).all(broker_state)))


@router.get("/pools", **returns_page(documents.Pool), **needs_scope(Scope.OPERATE))
def list_pools(state: ApiStateDep, caller: Caller) -> Response:
    """List pools that have work or workers, with their load, slots and desired size.

    The cost depends on the number of lanes, workers and active runs, not on the backlog.
    """
    return page_response(pool_document(pool) for pool in _build_pool_service(state).all(_read_broker(state)))


@router.get("/pools/{pool}", **returns(documents.PoolDetail), **needs_scope(Scope.OPERATE))
def get_pool(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a pool with its workers and recent scaling decisions, newest first."""
    found = _build_pool_service(state).get(pool)
    return json_response(
        {
            **pool_document(found),
            "members": [worker_document(worker, sessions=caller.admin) for worker in found.workers],
            "decisions": [scale_decision_document(decision) for decision in found.decisions],
        }
    )


@router.get("/pools/{pool}/metric", **returns(documents.PoolMetric), **needs_scope(Scope.OPERATE))
def get_pool_metric(pool: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a pool's load for an autoscaler.

    `value` is the number of slots that ready and running work needs, plus idle slots that their workers cannot fill. It
    is at least 1 while an agent waits for input, and 0 only if stopping the pool would interrupt nothing. Returns 503
    if the value might be too low, so that the autoscaler keeps the current size.
    """
    return json_response(pool_metric_document(_build_pool_service(state).get_reliable_view(pool)))


@router.get("/controller/decisions", **returns_page(documents.ScaleDecision), **needs_scope(Scope.OPERATE))
def list_scale_decisions(
    state: ApiStateDep, caller: Caller, pool: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List scaling decisions with their inputs, reasons and outcomes, newest first.

    Only decisions that change something are recorded. Old records are pruned.
    """
    found = state.context.store.scaling.list_scale_decisions(DecisionFilter(pool=pool, cursor=cursor, limit=limit))
    return page_response(map(scale_decision_document, found.items), found.next_cursor)
