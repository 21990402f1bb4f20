"""Assemble a controller, either as `oah-controller` or embedded in the API."""

from collections.abc import Sequence
from datetime import timedelta

from oah.bootstrap import features
from oah.bootstrap.fleet.duties import declare_fleet_duties
from oah.bootstrap.fleet.problems import declare_problem_duties
from oah.bootstrap.maintenance.indexes import declare_index_duties
from oah.bootstrap.maintenance.jobs import build_job_runners, create_job_queue, declare_job_duties
from oah.bootstrap.maintenance.retention import declare_retention_duties
from oah.bootstrap.maintenance.storage_limits import declare_storage_duties
from oah.bootstrap.messaging.mailboxes import declare_message_duties
from oah.bootstrap.scaling.autoscalers import declare_scaling_duties
from oah.bootstrap.scaling.kubernetes import open_election
from oah.bootstrap.startup import build_startup_gate
from oah.bootstrap.tracing import declare_trace_duties
from oah.controller.config import ControllerConfig, build_controller_config
from oah.controller.context import ControllerContext, ProbeConfig
from oah.controller.process import create_controller
from oah.controller.queue_duties import QueueDuties
from oah.ports.store.maintenance.jobs import JobQueue
from oah.resources.process import ProcessResources, open_resources, require_redis_server, run_process
from oah.runtime.component import Component
from oah.runtime.duties import Duty
from oah.runtime.group import ComponentGroup
from oah.settings import Settings


def build_controller(
    resources: ProcessResources,
    *,
    endpoint: ProbeConfig | None,
    jobs: JobQueue,
    jobs_on_demand: bool = False,
    upkeep_delay: timedelta = timedelta(0),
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
        before_scrapes=resources.telemetry.before_scrapes,
        endpoint=endpoint,
        upkeep_delay=upkeep_delay,
        election=open_election(
            resources.settings, resources.clock, broker=resources.broker, mirror=resources.renewal_broker
        ),
    )
    queue = QueueDuties(context)
    duties = [*queue.declare(), *declare_feature_duties(resources, rules, jobs)]
    job_runners = build_job_runners(resources, jobs, on_demand=jobs_on_demand)
    return [*job_runners, *features.build_feature_components(resources), *create_controller(context, queue, duties)]


def declare_feature_duties(resources: ProcessResources, rules: ControllerConfig, jobs: JobQueue) -> list[Duty]:
    """Collect the leader's periodic duties other than those of the queue itself, such as retention and schedules."""
    return [
        *declare_fleet_duties(resources, rules),
        *declare_problem_duties(resources, rules),
        *declare_message_duties(resources, rules),
        *declare_job_duties(resources, rules, jobs),
        *declare_retention_duties(resources, rules),
        *declare_index_duties(resources.store),
        *declare_storage_duties(resources, rules),
        *features.declare_feature_duties(resources, rules),
        *declare_scaling_duties(resources, rules),
        *declare_trace_duties(resources, rules),
    ]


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
