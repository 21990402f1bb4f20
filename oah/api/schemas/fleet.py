"""Serialize queue, pool and scaling state for HTTP responses."""

from collections.abc import Iterable
from dataclasses import asdict
from datetime import timedelta

from oah.api.schemas.responses import format_timestamp, to_seconds
from oah.core import documents
from oah.core.model.runs.run import RunClass
from oah.ports.store.fleet.scaling import ScaleDecision
from oah.services.monitoring.pool_load import PoolView
from oah.services.monitoring.pools import PoolSnapshot
from oah.services.monitoring.snapshots import WAIT_STATS_WINDOW, ClassWaits, QueueSnapshot


def queue_document(snapshot: QueueSnapshot, pools: Iterable[PoolSnapshot]) -> documents.QueueHealth:
    """Serialize the queue health snapshot. The camelCase names are part of the public API."""
    stats, counts = snapshot.stats, snapshot.counts
    return {
        "readySessionCount": snapshot.ready_session_count,
        "readyQueueDepth": snapshot.ready_queue_depth,
        "uniqueReadySessionCount": snapshot.unique_ready_session_count,
        "subagentReadySessionCount": snapshot.subagent_ready_session_count,
        "subagentReadyQueueDepth": snapshot.subagent_ready_queue_depth,
        "lockedReadySessionCount": snapshot.locked_ready_session_count,
        "staleReadySessionCount": snapshot.stale_ready_session_count,
        "cappedReadySessionCount": snapshot.capped_ready_session_count,
        "oldestSchedulableReadyAgeMs": _to_milliseconds(snapshot.oldest_schedulable_ready_age),
        "busyWorkers": snapshot.busy_workers,
        "idleWorkers": snapshot.idle_workers,
        "slotCapacity": snapshot.slot_capacity,
        "busySlots": snapshot.busy_slots,
        "idleSlots": snapshot.idle_slots,
        "globalActiveWorkers": snapshot.global_active_workers,
        "globalBusyWorkers": snapshot.global_busy_workers,
        "remoteActiveWorkers": snapshot.remote_active_workers,
        "remoteBusyWorkers": snapshot.remote_busy_workers,
        "globalSlotCapacity": snapshot.global_slot_capacity,
        "globalBusySlots": snapshot.global_busy_slots,
        "availableIdleCapacity": snapshot.available_idle_capacity,
        "readySessionsPerActiveWorker": snapshot.ready_sessions_per_active_worker,
        "subagentReserveTarget": snapshot.subagent_reserve_target,
        "subagentReserveDeficit": snapshot.subagent_reserve_deficit,
        "leasedSessionCount": stats.leased,
        "dueRunCount": stats.due,
        "heldSessionCount": stats.held,
        "activeSessionCount": counts.active_sessions,
        "staleOwnerCount": counts.stale_owners,
        "runs": {str(status): count for status, count in counts.runs.items()},
        "queueWaitWindowSeconds": WAIT_STATS_WINDOW.total_seconds(),
        "queueWait": {str(run_class): _class_waits_document(snapshot.waits[run_class]) for run_class in RunClass},
        "lanes": [
            {
                "lane": str(depth.lane),
                "class": depth.ready_class,
                "sessions": depth.sessions,
                "capped": depth.capped,
                "oldest_seconds": to_seconds(depth.oldest),
            }
            for depth in stats.ready
            if depth.sessions
        ],
        "pools": [pool_document(pool) for pool in pools],
    }


def _class_waits_document(waits: ClassWaits) -> documents.QueueWait:
    return {
        "startedCount": waits.started,
        "p50Ms": _to_milliseconds(waits.p50),
        "p95Ms": _to_milliseconds(waits.p95),
        "readySessionCount": waits.ready_sessions,
        "oldestReadyMs": _to_milliseconds(waits.oldest),
    }


def _to_milliseconds(value: timedelta | None) -> int | None:
    return None if value is None else round(value.total_seconds() * 1000)


def pool_document(snapshot: PoolSnapshot) -> documents.Pool:
    """Serialize a pool without its workers and decisions. Load is measured in slots."""
    view, workers = snapshot.view, snapshot.workers
    signals = view.signals
    return {
        "pool": view.pool,
        "load": view.load,
        "ready": signals.ready,
        "subagent_ready": signals.subagent_ready,
        "capped": view.capped,
        "unserved": view.unserved,
        "bound": sum(view.bound.values()),
        "running": signals.running,
        "waiting": signals.waiting,
        "workers": len(workers),
        "cordoned": sum(1 for worker in workers if worker.cordoned or worker.draining),
        "pressed": sum(1 for worker in workers if worker.pressure),
        "slots": signals.slots,
        "idle_slots": signals.idle_slots,
        "blocked": signals.blocked,
        "desired": snapshot.desired,
        "oldest_wait_seconds": signals.oldest_wait.total_seconds(),
        "wait_p50_seconds": to_seconds(snapshot.wait_p50),
        "wait_p95_seconds": to_seconds(snapshot.wait_p95),
        "sure": signals.sure,
        "doubts": list(view.doubts),
    }


def pool_metric_document(view: PoolView) -> documents.PoolMetric:
    """Serialize the pool metric for an autoscaler, which scales on `value`."""
    signals = view.signals
    return {
        "pool": view.pool,
        "value": view.load,
        "ready": signals.ready,
        "running": signals.running,
        "waiting": signals.waiting,
        "slots": signals.slots,
    }


def scale_decision_document(decision: ScaleDecision) -> documents.ScaleDecision:
    """Serialize a scaling decision with its inputs and outcome."""
    return {
        "id": decision.id,
        "at": format_timestamp(decision.at),
        "pool": decision.pool,
        "target": decision.target,
        "holder": decision.holder,
        "current": decision.current,
        "desired": decision.desired,
        "reason": decision.reason,
        "outcome": decision.outcome,
        "inputs": dict(decision.inputs),
        "detail": dict(decision.detail),
        "going": {name: asdict(going) for name, going in decision.going.items()},
    }
