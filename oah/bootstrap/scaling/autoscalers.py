"""Build each pool's autoscaler from settings."""

import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from oah.adapters.processes.state_file import PoolStateFile
from oah.adapters.processes.target import ProcessTarget
from oah.bootstrap.scaling.kubernetes import apply_pool_overrides, build_kubernetes_target
from oah.controller.config import ControllerConfig
from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.core.policy.scaling import scale_down, sizing
from oah.errors import InvalidRequest
from oah.ports.store.fleet.scaling import ScaleTarget
from oah.resources.process import ProcessResources
from oah.runtime.duties import Duty, DutyThread
from oah.services.monitoring.pool_load import PoolLoadReader
from oah.services.scaling.autoscaler import Autoscaler, ScaleRules, SingleUsePool
from oah.services.scaling.pod_keeper import PodKeeper
from oah.settings import PoolScaleSettings, Settings


def build_autoscalers(resources: ProcessResources, *, trust: timedelta) -> list[Autoscaler]:
    """Build one autoscaler per pool. Raises InvalidRequest.

    `trust` is how long to wait before treating data missing from the broker as really gone.
    """
    return [
        Autoscaler(
            store=resources.store,
            broker=resources.broker,
            signals=PoolLoadReader(
                resources.store.recovery,
                resources.store.stats,
                resources.broker,
                resources.clock,
                trust=trust,
                weigh=_capped_slot_weights(resources, pool_settings),
            ),
            target=build_scale_target(resources.settings, pool, pool_settings),
            rules=build_scale_rules(resources.settings, pool, pool_settings),
            clock=resources.clock,
            ids=resources.ids,
            telemetry=resources.telemetry,
            holder=resources.holder,
            single_use=_build_single_use(resources, pool, pool_settings),
        )
        for pool, pool_settings in resolve_scaled_pools(resources.settings).items()
    ]


def _build_single_use(resources: ProcessResources, pool: str, own: PoolScaleSettings) -> SingleUsePool | None:
    if not own.single_use:
        return None
    settings = resources.settings
    section = apply_pool_overrides(settings.kubernetes, own)
    if settings.scale.target != "kubernetes" or section.kind != "Deployment":
        raise InvalidRequest(
            f"the single-use pool '{pool}' must be a Kubernetes Deployment",
            code="invalid_settings",
            hint="set OAH_SCALE__TARGET=kubernetes, and the pool's kind to Deployment",
        )
    target = build_kubernetes_target(settings.model_copy(update={"kubernetes": section}))
    keeper = PodKeeper(
        pool=pool,
        pods=target,
        owners=resources.store.owners,
        commands=resources.store.commands,
        broker=resources.broker,
        recover=resources.build_recovery(),
        telemetry=resources.telemetry,
        holder=resources.holder,
    )
    return SingleUsePool(spares=own.spares, delete_worker=target.delete_worker, keep_pods=keeper)


def _capped_slot_weights(resources: ProcessResources, own: PoolScaleSettings) -> Callable[[str], int]:
    """Return a lookup of slot weights, capped at the configured slots per worker even if no worker is running."""
    slots, slot_weight = own.slots or resources.settings.worker.slots, resources.slot_weights()
    return lambda profile: min(slot_weight(profile), slots)


def resolve_scaled_pools(settings: Settings) -> dict[str, PoolScaleSettings]:
    """Return the scaled pools by name. Raises InvalidRequest unless Kubernetes pools have distinct workloads."""
    section = settings.scale
    pools = section.pools or {section.pool: PoolScaleSettings()}
    pools_with_workload = [
        pool for pool, pool_settings in pools.items() if pool_settings.workload or pool_settings.selector
    ]
    if section.target == "kubernetes" and len(pools) > max(1, len(pools_with_workload)):
        raise InvalidRequest(
            "each pool needs its own workload when several pools are scaled",
            code="invalid_settings",
            hint="[scale.pools.NAME] workload = …",
        )
    workloads = [
        (pool_settings.kind or settings.kubernetes.kind, pool_settings.workload, pool_settings.selector)
        for pool_settings in pools.values()
        if pool_settings.workload or pool_settings.selector
    ]
    if section.target == "kubernetes" and len(set(workloads)) < len(workloads):
        raise InvalidRequest(
            "two pools cannot share one workload",
            code="invalid_settings",
            hint="[scale.pools.NAME] workload = …",
        )
    one_slot = {"slots": 1, "per_worker": 1}
    return {pool: own.model_copy(update=one_slot) if own.single_use else own for pool, own in pools.items()}


def build_scale_target(settings: Settings, pool: str, own: PoolScaleSettings) -> ScaleTarget | None:
    """Build a pool's scale target, or return None in advisory mode. Raises InvalidRequest."""
    match settings.scale.target:
        case "processes":
            return ProcessTarget(PoolStateFile(settings.data_dir, pool))
        case "kubernetes":
            section = apply_pool_overrides(settings.kubernetes, own)
            return build_kubernetes_target(settings.model_copy(update={"kubernetes": section}), threading.Event())
        case "none":
            return None


def build_scale_rules(settings: Settings, pool: str, own: PoolScaleSettings) -> ScaleRules:
    """Build a pool's scaling rules from the `scale` settings and the pool's overrides."""
    section = settings.scale
    overrides = {name: value for name, value in own.model_dump().items() if value is not None}
    slots = own.slots or settings.worker.slots

    def setting(name: str) -> Any:
        return overrides.get(name, getattr(section, name))

    target_wait, drain = setting("target_wait_seconds"), setting("drain_seconds")
    return ScaleRules(
        pool=pool,
        every=timedelta(seconds=section.every_seconds),
        scaling=sizing.SizingRules(
            minimum=setting("minimum"),
            maximum=setting("maximum"),
            per_unit=setting("per_worker") or slots,
            slots_per_unit=slots,
            subagent_reserve=section.subagent_reserve,
            busy_ratio=section.busy_ratio,
            oldest_wait=timedelta(seconds=section.oldest_wait_seconds),
            target_wait=None if target_wait is None else timedelta(seconds=target_wait),
            # Each session uses up a worker, so waiting cannot make a new one unnecessary.
            up_window=1 if own.single_use else section.up_window,
            down_window=section.down_window,
            up_cooldown=timedelta(seconds=0 if own.single_use else section.up_cooldown_seconds),
            down_cooldown=timedelta(seconds=section.down_cooldown_seconds),
            memory=timedelta(seconds=section.memory_seconds),
        ),
        shrinking=scale_down.ScaleDownRules(
            missing=timedelta(seconds=section.missing_seconds), patience=timedelta(seconds=section.patience_seconds)
        ),
        drain=DrainOptions(
            deadline=None if drain is None else timedelta(seconds=drain),
            then=AtDeadline.WAIT if drain is None else setting("drain_then"),
        ),
    )


def declare_scaling_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare a duty for each scaled pool. Each has its own thread, because its target may be slow."""
    return [
        Duty(
            "scale_pool",
            autoscaler,
            every=autoscaler.every,
            thread=DutyThread(f"scale-{autoscaler.pool}", is_essential=True),
            on_gain=autoscaler.begin,
            on_loss=autoscaler.clear,
        )
        for autoscaler in build_autoscalers(resources, trust=rules.lease)
    ]
