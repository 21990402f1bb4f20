"""Assemble the event bus relay and the built-in runtime, as `oah-relay` or inside a controller."""

import logging
from collections.abc import Callable
from datetime import timedelta
from functools import cache

from oah.adapters.agents.profiles import load_profiles
from oah.bus.consumer import Consumer, Subscription
from oah.bus.dispatcher import Dispatcher
from oah.bus.frames import Signer
from oah.bus.loops import Periodic, ReadLoop, Step, WorkLoop
from oah.bus.retry import RetryPolicy
from oah.bus.transports import open_transport
from oah.controller.config import build_retention_rules
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.model.messaging.bus import AGENTS, RELAY, REQUEST_STREAM, RESPONSE_STREAM, delivery_stream
from oah.core.policy.access import admission
from oah.core.policy.maintenance.retention import RetentionKind, plan_pruning
from oah.errors import InvalidRequest
from oah.features.bus.config import resolve_bus_url
from oah.features.bus.services.agent_runtime import AgentRuntime
from oah.features.bus.services.authorization import BatchAuthorizer
from oah.features.bus.services.gauges import report_backlog
from oah.features.bus.services.relay import Relay
from oah.features.bus.sql.repository import BusRepository
from oah.resources.process import (
    ProcessResources,
    build_submit_limits,
    load_admission_rules,
    open_resources,
    require_redis_server,
    run_process,
)
from oah.runtime.group import ComponentGroup
from oah.runtime.loop import Loop
from oah.runtime.probe import ProbeServer
from oah.runtime.startup_gate import StartupGate
from oah.settings import AuthMode, Settings

log = logging.getLogger(__name__)


def run_relay(settings: Settings) -> int:
    """Run `oah-relay` and return its exit code."""
    require_redis_server(settings, "oah-relay")
    resources = open_resources(settings, process="relay")
    loops = build_relay(resources)
    gate = StartupGate("relay-startup", resources.store.migrate, lambda: loops, clock=resources.clock)

    def readiness_failures() -> list[str]:
        if not gate.prepared:
            return ["still starting"]
        return [f"{loop.name} cannot reach the database or the bus broker" for loop in loops if loop.failures]

    probe = ProbeServer(
        host=settings.bus.host,
        port=settings.bus.port,
        setting="OAH_BUS__PORT",
        reasons=readiness_failures,
        metrics=resources.telemetry.exposition,
    )
    return run_process(resources, ComponentGroup([probe, gate], clock=resources.clock), grace=timedelta(seconds=5))


def build_relay(resources: ProcessResources) -> list[Loop]:
    """Build the two loops that run the relay and the built-in runtime. Nothing connects until they start."""
    settings, clock, telemetry = resources.settings, resources.clock, resources.telemetry
    store = resources.store.open(BusRepository)
    transport = open_transport(resolve_bus_url(settings))
    signer = cache(lambda: Signer.from_secret(store.signing_secret()))
    relay, runtime = _build_relay_service(resources, signer), _build_runtime(resources, signer)
    rules = RetryPolicy(max_retries=settings.bus.max_retries, lease_seconds=settings.bus.lease_seconds).to_rules()
    steps: list[Step] = [
        Dispatcher(store.outbox(RELAY), transport, clock, rules, is_suspended=relay.is_suspended).step,
        runtime.step,
        Dispatcher(store.outbox(AGENTS), transport, clock, rules, prepare=lambda batch: batch.sign(signer())).step,
        relay.expire_overdue,
        Periodic(lambda: report_backlog(store, telemetry), timedelta(seconds=10), clock),
    ]
    subscriptions = {
        delivery_stream(AGENTS): Subscription(runtime.inbox, runtime.admit),
        RESPONSE_STREAM: Subscription(relay.inbox, relay.admit),
        REQUEST_STREAM: Subscription(relay.inbox, relay.admit),
    }
    work = WorkLoop(steps, clock, telemetry)
    return [work, ReadLoop(Consumer(transport, subscriptions, telemetry, work.wake), transport, clock, telemetry)]


def _build_relay_service(resources: ProcessResources, signer: Callable[[], Signer]) -> Relay:
    store, clock = resources.store, resources.clock
    bus = store.open(BusRepository)
    require_keys = resources.settings.auth is not AuthMode.OFF
    retention = {step.kind: step.age for step in plan_pruning(build_retention_rules(resources.settings))}
    return Relay(
        store=bus,
        inbox=bus.inbox(RELAY),
        clock=clock,
        signer=signer,
        authorizer=lambda: BatchAuthorizer(bus, store.access, clock, require_keys=require_keys),
        is_agent=_build_agent_lookup(resources),
        max_age=retention.get(RetentionKind.BUS_MESSAGES),
    )


def _build_runtime(resources: ProcessResources, signer: Callable[[], Signer]) -> AgentRuntime:
    return AgentRuntime(
        store=resources.store,
        inbox=resources.store.open(BusRepository).inbox(AGENTS),
        broker=resources.broker,
        clock=resources.clock,
        ids=resources.ids,
        signer=signer,
        epoch=resources.epoch_or_none,
        rules=load_admission_rules(resources.settings, resources.telemetry),
        limits=build_submit_limits(resources.settings),
        pool=admission.validate_name(resources.settings.bus.pool or resources.settings.worker.pool, field_name="pool"),
    )


def _build_agent_lookup(resources: ProcessResources) -> Callable[[str], bool]:
    """Build a test for agent profiles. A name that a worker has advertised stays known when that worker leaves."""

    @cache
    def known() -> set[str]:
        try:
            return set(load_profiles(resources.settings.data_dir / PROFILES_DIR))
        except InvalidRequest as error:
            log.warning("the relay only accepts agents that workers advertise: %s", error.message)
            return set()

    def is_agent(name: str) -> bool:
        if name not in known():
            known().update(profile for worker in resources.broker.list_workers() for profile in worker.profiles)
        return name in known()

    return is_agent
