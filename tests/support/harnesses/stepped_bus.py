"""The relay and the built-in runtime on a broker in memory, for tests that call their steps one by one."""

from collections import defaultdict
from dataclasses import replace

from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.bootstrap.features import list_maintenance
from oah.bus import RetryPolicy
from oah.bus.brokers.transport import StreamEntry, StreamState
from oah.bus.consumer import Consumer, Subscription
from oah.bus.dispatcher import Dispatcher
from oah.bus.frames import Signer, encode_frame, load_envelope, split_entry
from oah.core.model.messaging.bus import (
    AGENTS,
    RELAY,
    REQUEST_STREAM,
    RESPONSE_STREAM,
    delivery_stream,
    reply_stream,
)
from oah.core.policy.access.admission import AdmissionRules
from oah.features.bus.services.agent_runtime import AgentRuntime
from oah.features.bus.services.authorization import BatchAuthorizer
from oah.features.bus.services.relay import Relay
from oah.features.bus.sql.repository import BusRepository
from oah.ports.store.types import SubmitLimits
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.erasure import Eraser
from tests.support.checks import markers
from tests.support.harnesses.bus import make_envelope

SECRET = "hunter2marker"
SIGNER = Signer("0" * 64)


class Streams:
    """A bus broker in memory."""

    def __init__(self):
        self.entries = defaultdict(list)
        self.consumed = defaultdict(int)

    def inspect(self, stream):
        return StreamState("generation", self.consumed[stream], full=False)

    def publish(self, stream, generation, data):
        self.entries[stream].append(StreamEntry(stream, len(self.entries[stream]) + 1, data, ""))
        return len(self.entries[stream])

    def read(self, streams, timeout):
        return [entry for stream in streams for entry in self.entries[stream][self.consumed[stream] :]]

    def acknowledge(self, entry):
        self.consumed[entry.stream] = entry.position


class Bus:
    """The relay and the built-in runtime, whose steps a test calls one by one."""

    def __init__(self, driver, url, broker):
        self.driver = driver
        self.store = store = driver.store
        self.url = url
        self.streams = Streams()
        self.clock = clock = SystemClock()
        shared = {"store": store, "broker": broker, "clock": clock, "ids": SystemIds()}
        self.eraser = Eraser(**shared, features=list_maintenance(store), blobs=store.blobs, telemetry=NullTelemetry())
        self.relay = Relay(
            store=store.open(BusRepository),
            inbox=store.open(BusRepository).inbox(RELAY),
            clock=clock,
            signer=lambda: SIGNER,
            authorizer=lambda: BatchAuthorizer(store.open(BusRepository), store.access, clock, require_keys=False),
            is_agent=lambda name: True,
            max_age=None,
        )
        self.runtime = AgentRuntime(
            **shared,
            inbox=store.open(BusRepository).inbox(AGENTS),
            signer=lambda: SIGNER,
            epoch=lambda: None,
            rules=AdmissionRules(),
            limits=SubmitLimits(),
            pool="default",
        )

    def send(self, name="req_1", **fields):
        texts = {"payload": SECRET, "route": f"route-{SECRET}", "idempotency_key": f"{name}-{SECRET}"}
        self.streams.publish(REQUEST_STREAM, "", encode_frame(make_envelope(name, **texts | fields)))

    def consume(self, stream, receiver):
        subscriptions = {stream: Subscription(receiver.inbox, receiver.admit)}
        Consumer(self.streams, subscriptions, NullTelemetry(), lambda: None).step()

    def dispatch(self, owner):
        Dispatcher(
            self.store.open(BusRepository).outbox(owner), self.streams, self.clock, RetryPolicy().to_rules()
        ).step()

    def work(self):
        replace(self.runtime).step()  # A new runtime has no pause between its scans.

    def admit(self):
        self.consume(REQUEST_STREAM, self.relay)
        self.dispatch(RELAY)
        self.consume(delivery_stream(AGENTS), self.runtime)
        self.work()

    def complete_run(self):
        (session_id,) = self.list_sessions()
        self.driver.settle(self.driver.start(session_id), output=SECRET)

    def list_answering_steps(self):
        return [
            self.work,
            lambda: self.dispatch(AGENTS),
            lambda: self.consume(RESPONSE_STREAM, self.relay),
            lambda: self.dispatch(RELAY),
            self.read_responses,
            lambda: self.dispatch(RELAY),
        ]

    def settle(self):
        self.admit()
        for step in self.list_answering_steps():
            step()

    def read_responses(self):
        """Return the statuses of the responses to each request, oldest first."""
        stream = reply_stream("test.1")
        self.streams.consumed[stream] = len(self.streams.entries[stream])
        found = defaultdict(list)
        for entry in self.streams.entries[stream]:
            for response in map(load_envelope, split_entry(entry.data)):
                found[response.correlation_id].append(response.status)
        return found

    def list_messages(self):
        return [
            load_envelope(frame)
            for entry in self.streams.entries[reply_stream("test.1")]
            for frame in split_entry(entry.data)
        ]

    def list_sessions(self, route=f"route-{SECRET}"):
        return self.store.erasures.list_labelled("default", {"bus.route": route})

    def erase(self, session_ids=None):
        plan = self.store.erasures.plan_erasure("default", session_ids or self.list_sessions())
        self.eraser.start(plan, None, cancel=True, by="test")

    def find_secret(self):
        return markers.find_marker(markers.read_tables(self.url), SECRET)
