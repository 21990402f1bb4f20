"""Assemble a controller, either as `oah-controller` or embedded in the API."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from oah.bootstrap.blobs import choose_request_map
from oah.bootstrap.maintenance.jobs import build_job_reenqueuer, build_job_runners, create_job_queue
from oah.bootstrap.maintenance.storage_limits import build_storage_upkeep
from oah.bootstrap.resources import ProcessResources, open_resources, require_redis_server, run_process
from oah.bootstrap.scaling.autoscalers import build_autoscalers
from oah.bootstrap.scaling.kubernetes import open_election
from oah.bootstrap.schedules import build_scheduler
from oah.bootstrap.startup import build_startup_gate
from oah.bootstrap.tracing import build_trace_exporter
from oah.bootstrap.watches import build_watch_poller
from oah.controller.config import build_controller_config
from oah.controller.process import ControllerContext, ProbeConfig, create_controller
from oah.ports.store.maintenance.jobs import JobQueue
from oah.runtime.component import Component
from oah.runtime.group import ComponentGroup
from oah.services.maintenance.home_cleanup import HomeCleanup
from oah.settings import Settings


def build_controller(
    resources: ProcessResources,
    *,
    endpoint: ProbeConfig | None,
    jobs: JobQueue,
    jobs_on_demand: bool = False,
) -> Sequence[Component]:
    """Build the controller's components, including its job runners."""
    rules = build_controller_config(resources.settings, resources.recovery_overrides())
    context = ControllerContext(
        store=resources.store,
        broker=resources.broker,
        clock=resources.clock,
        ids=resources.ids,
        telemetry=resources.telemetry,
        epochs=resources.epochs,
        rules=rules,
        holder=resources.holder,
        decisions=resources.decisions,
        endpoint=endpoint,
        election=open_election(
            resources.settings, resources.clock, broker=resources.broker, mirror=resources.renewal_broker
        ),
        enqueue_jobs=build_job_reenqueuer(resources, jobs),
        blobs=resources.blobs,
        map_blob_requests=choose_request_map(resources.settings),
        storage=build_storage_upkeep(resources),
        weigh=resources.slot_weights(),
        clean_homes=_build_home_cleanup(resources),
        scaling=build_autoscalers(resources, trust=rules.lease),
        traces=build_trace_exporter(resources.settings.tracing, resources.store),
        schedules=build_scheduler(resources),
        watches=build_watch_poller(resources),
    )
    job_runners = build_job_runners(resources, jobs, on_demand=jobs_on_demand)
    return [*job_runners, *_build_embedded_relay(resources), *create_controller(context)]


def _build_embedded_relay(resources: ProcessResources) -> Sequence[Component]:
    if not resources.settings.bus.in_controller:
        return []
    from oah.bootstrap.relay import build_relay

    return build_relay(resources)


def run_controller(settings: Settings) -> int:
    """Run `oah-controller` and return its exit code."""
    require_redis_server(settings, "oah-controller")
    resources = open_resources(settings, process="controller")
    group = ComponentGroup(build_controller_service(resources), clock=resources.clock)
    return run_process(resources, group, grace=timedelta(seconds=5))


def build_controller_service(resources: ProcessResources, *, jobs_on_demand: bool = False) -> Sequence[Component]:
    """Build a controller with its own probe server, in start order."""
    section = resources.settings.controller
    endpoint = ProbeConfig(section.host, section.port, resources.telemetry.exposition, resources.check_redis)
    *components, probe = build_controller(
        resources, endpoint=endpoint, jobs=create_job_queue(resources), jobs_on_demand=jobs_on_demand
    )
    startup_gate = build_startup_gate(resources, "controller-prelude", resources.store.migrate, lambda: components)
    return [probe, startup_gate]


def _build_home_cleanup(resources: ProcessResources) -> HomeCleanup | None:
    """Load the code for homes and sandboxes only if there are shared homes to clean."""
    if resources.settings.homes_dir is None:
        return None
    from oah.bootstrap.storage.homes import build_shared_home_cleanup

    return build_shared_home_cleanup(resources)
