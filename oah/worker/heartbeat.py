"""Report a worker's state and resource usage to the registry."""

from datetime import datetime, timedelta

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.drain import DrainPlan
from oah.core.model.fleet.worker import MAX_UNDELETED, WorkerReport, WorkerState, WorkerUse
from oah.worker.capacity.room_meter import RoomMeter
from oah.worker.capacity.slot_scaler import SlotScaler
from oah.worker.context import WorkerContext
from oah.worker.dispatch.wait_stats import LONG_WINDOW, SHORT_WINDOW, WaitStats


def send_heartbeat(
    context: WorkerContext,
    state: WorkerState,
    scaler: SlotScaler,
    room: RoomMeter,
    *,
    suspects: int,
    cleared: int,
    steady_for: timedelta,
    undeleted: tuple[str, ...],
    parked: int,
    cordoned: bool,
    cordon: Cordon | None,
    draining: bool,
    drain: DrainPlan | None,
    started_at: datetime,
    waits: WaitStats,
) -> None:
    """Update the worker gauges and send one heartbeat. Raises `Unavailable`."""
    slots, usage = scaler.slots, scaler.usage
    working = slots.working
    process_stats, telemetry = context.process_usage(), context.telemetry
    for each in WorkerState:
        telemetry.gauge("oah_worker_state", 1 if each is state else 0, state=str(each))
    telemetry.gauge("oah_worker_info", 1, worker=context.name, pool=context.pool)
    telemetry.gauge("oah_worker_slots", slots.size)
    telemetry.gauge("oah_worker_slots_max", context.rules.slots)
    telemetry.gauge("oah_worker_slots_weight", slots.used)
    telemetry.gauge("oah_worker_slots_busy", slots.busy)
    telemetry.gauge("oah_worker_cordoned", int(cordoned))
    telemetry.gauge("oah_worker_parked", parked)
    telemetry.gauge("oah_worker_holds_unsaved", int(context.serving.use is WorkerUse.UNSAVED))
    if context.protection is not None:
        telemetry.gauge("oah_worker_unisolated", int(context.protection.exposes_sessions))
    for lane in context.lanes:
        # increase() ignores a series' first value, so usage counters must exist before the first run.
        telemetry.count("oah_cost_usd_total", 0, agent=lane.profile)
        for kind in ("input", "output", "cached"):
            telemetry.count("oah_tokens_total", 0, agent=lane.profile, kind=kind)
    pools = context.served_pools
    names = None if pools is None else pools.names
    withdrawn = context.profile_checks.unserved if pools is None else pools.withdrawn
    report = WorkerReport(
        id=context.worker_id,
        name=context.name,
        host=context.host,
        pid=context.pid,
        pool=names[0] if names else context.pool,
        pools=names,
        profiles=tuple(dict.fromkeys(lane.profile for lane in context.serving.served_lanes)),
        state=state,
        slots=slots.size,
        busy=slots.busy,
        parked=parked,
        cordoned=cordoned,
        draining=draining,
        drain=drain,
        version=context.version,
        started_at=started_at,
        address=context.address(),
        token=context.token,
        storage_id=context.place,
        start_stamp=context.read_start_stamp(),
        cpu_percent=process_stats.cpu_percent,
        rss_bytes=process_stats.rss_bytes,
        sessions={a.fence.session_id: a.fence.run_id for a in working},
        session_loads=context.resources.loads(),
        withdrawn={**context.withdrawn, **withdrawn, **context.broken_profiles.withdrawn},
        faults={name: each.fault for name, each in context.broken_profiles.entries.items()},
        embedded=context.embedded,
        waits=waits.within(LONG_WINDOW),
        waits_now=waits.within(SHORT_WINDOW),
        slots_max=context.rules.slots,
        weight=slots.used,
        weights=scaler.shares.weights,
        pressure=(*scaler.pressure.names, *map(str, context.preflight.failures if context.preflight else ())),
        memory_ratio=usage.memory or 0.0,
        load_ratio=usage.load or 0.0,
        disk_ratio=usage.disk or 0.0,
        cordon=cordon,
        waiting=room.waiting_count,
        limits=room.find_limits(),
        crowding=room.find_crowding(),
        expected_memory=room.memory.estimates,
        reserved=context.claim_rules.subagent_reserve,
        key_ids=tuple(sorted(context.key_ids())),
        suspects=suspects,
        cleared=cleared,
        steady_for=steady_for,
        undeleted=undeleted[:MAX_UNDELETED],
        use=context.serving.use,
        protection=context.protection,
    )
    # Sessions whose files are on this host keep waiting during a drain, since the worker is usually about to restart.
    leaving = state is WorkerState.STOPPING or (draining and bool(working or parked))
    returns = leaving and cordon is None  # an operator's cordon outlasts the restart
    serves = context.serving.home_lanes if returns or not (cordoned or draining) else ()
    context.broker.heartbeat(report, ttl=max(context.rules.heartbeat * 3, context.rules.lease), serves=serves)
