"""The event bus keeps its promises on a real RocketMQ broker, which leases messages and needs a setup."""

import json
import re
import secrets
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta
from pathlib import Path

import pytest

from oah.bus import MAX_PAYLOAD_BYTES, Caller, Runtime
from oah.bus.frames import encode_frame
from oah.bus.transports import list_setup_commands, open_transport
from oah.errors import Forbidden, Unavailable
from oah.features.bus.doctor import RELAY_STREAMS
from tests.support.harnesses.bus import create_streams, make_envelope, open_engine, running_broker, send
from tests.support.harnesses.terminals import pass_time
from tests.support.servers.rocketmq.server import Cluster, RocketMqBus
from tests.support.servers.servers_sql import running_postgres
from tests.support.source import ROOT
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)
OAH = Path(sys.executable).with_name("oah")
LEASE_SECONDS = 10
WAIT = 180


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running_broker("rocketmq", tmp_path_factory.mktemp("broker")) as started:
        yield started


@pytest.fixture
def url(broker):
    return f"{broker.url}?prefix=t{secrets.token_hex(4)}"


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


def persist(call):
    """Repeat a call through outages until it returns something, as the loops of the bus do."""

    def attempt():
        with suppress(Unavailable):
            return call()

    return eventually(attempt, within=30, every=0.2)


def publish(transport, stream, data):
    persist(lambda: transport.publish(stream, transport.inspect(stream).generation, data))


def read(transport, stream):
    return persist(lambda: transport.read([stream], timedelta(seconds=5)))


def consume(transport, stream, *expected):
    seen = set()
    while not seen.issuperset(expected):
        entries = read(transport, stream)
        seen.update(entry.data for entry in entries)
        transport.acknowledge(entries[-1])


@contextmanager
def running_relay(env, log):
    with log.open("a") as output, subprocess.Popen([OAH, "bus", "relay"], env=env, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


class Shop:
    """An application with two relays. The groups allow `retries` further deliveries of a message."""

    def __init__(self, broker, url, fleet, directory, stack, *, retries=1000):
        self.engine = stack.enter_context(open_engine(f"sqlite:///{directory / 'app.db'}?timeout=60"))
        self.requests = []
        self.handled = []
        self.caller = Caller(self.engine, url, key=fleet.key)
        self.caller.create_tables()
        handlers = {"note": lambda request: self.handled.append(request.payload)}
        runtime = Runtime(self.engine, url, key=fleet.key, handlers=handlers)
        commands = list_setup_commands(url, RELAY_STREAMS) + self.caller.setup_commands() + runtime.setup_commands()
        broker.set_up(command.replace("-r 1000000", f"-r {retries}") for command in commands)
        env = fleet.plan.environment() | {"OAH_BUS__URL": url, "OAH_BUS__PORT": "0"}
        self.relays = [stack.enter_context(running_relay(env, directory / "relays.log")) for _ in range(2)]
        stack.enter_context(runtime)
        eventually(lambda: runtime.status().outbox["ACKED"], within=60)
        stack.enter_context(self.caller)

    def send(self):
        for _ in range(3):
            self.requests.append(send(self.caller, self.engine, str(len(self.requests)), capability="note"))

    def verify(self):
        assert {self.caller.wait(request.id, WAIT).status for request in self.requests} == {"completed"}
        assert self.handled == [request.payload for request in self.requests]


@pytest.fixture
def no_repeats(monkeypatch):
    """Keep the caller's repeats from hiding a message that the transport has lost."""
    monkeypatch.setattr("oah.bus.follow_up.ROUND_SECONDS", 86_400)


def test_longest_name_carries_a_batch_of_the_largest_frames(broker, stack):
    url = f"{broker.url}?prefix={'p' * 24}"
    stream = f"resp_out.{'n' * 40}.{'0' * 32}"
    create_streams(broker, stream, url=url)
    transport = stack.enter_context(closing(open_transport(url)))
    frames = [encode_frame(make_envelope(f"req_{n}", payload="\x01" * MAX_PAYLOAD_BYTES)) for n in range(6)]
    for frame in frames:
        publish(transport, stream, frame)
    received = []
    while len(received) < len(frames):
        received += read(transport, stream)
        transport.acknowledge(received[-1])
    assert [entry.data for entry in received] == frames


def test_second_reader_takes_over_without_overtaking(broker, url, stack):
    create_streams(broker, "req", url=url)
    first, second = (stack.enter_context(closing(open_transport(url))) for _ in range(2))
    publish(first, "req", b"a")
    (held,) = read(first, "req")
    publish(first, "req", b"b")
    first.close()
    entries = read(second, "req")
    assert [entry.data for entry in entries] == [b"a", b"b"]
    assert entries[0].position == held.position


def test_batch_that_outlasts_its_lease_is_not_stored_again(broker, url, stack):
    create_streams(broker, "req", url=url)
    transport = stack.enter_context(closing(open_transport(url)))
    publish(transport, "req", b"slow")
    (entry,) = read(transport, "req")
    pass_time(LEASE_SECONDS + 1)
    transport.acknowledge(entry)
    publish(transport, "req", b"next")
    assert [entry.data for entry in read(transport, "req")] == [b"next"]


def test_relay_and_doctor_name_each_mistake_of_the_setup(broker, url, start_fleet, tmp_path):
    def doctor(*options):
        return subprocess.run([OAH, "doctor", *options], env=env, capture_output=True, text=True).stdout

    def expect(problem):
        eventually(lambda: re.search(problem, doctor("--direct", "--json")), within=30, description=problem)

    fleet = start_fleet(workers=1, lease_seconds=30)
    env = fleet.plan.environment() | {"OAH_BUS__URL": url, "OAH_BUS__PORT": "0"}
    env |= {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    topic, group, *others = json.loads(subprocess.check_output([OAH, "bus", "setup", "--json"], env=env))["commands"]
    broker.set_up(others)
    log = tmp_path / "relay.log"
    with running_relay(env, log):
        eventually(lambda: topic in log.read_text(), within=60)
        expect(r"topic \w+-bus_req exists on no running broker")
        broker.set_up([topic.replace("FIFO", "NORMAL")])
        expect(r"topic \w+-bus_req is not of type FIFO")
        broker.set_up([topic])
        expect(r"group \w+-bus_req is missing or not orderly")
        broker.set_up([group])
        assert "bus_broker" not in doctor("--direct", "--json")
        assert "a request over the bus was answered" in doctor("--probe", "--json")


def test_requests_survive_poison_a_broker_crash_and_a_killed_relay(broker, url, start_fleet, tmp_path, no_repeats):
    fleet = start_fleet(api_with_workers=True, lease_seconds=30)
    with ExitStack() as stack:
        shop = Shop(broker, url, fleet, tmp_path, stack)
        publish(stack.enter_context(closing(open_transport(url))), "req", b"\xff\0")
        shop.send()
        shop.verify()

        shop.send()
        broker.stop()
        shop.send()
        broker.start()
        shop.verify()

        shop.send()
        shop.relays[0].kill()
        shop.send()
        shop.verify()
    assert len(fleet.client.dead_letters(kind="poison")) == 1


def test_sql_outage_outlasts_the_retries_of_the_group(broker, url, start_fleet, tmp_path, no_repeats):
    retries = 3
    with running_postgres() as postgres, ExitStack() as stack:
        fleet = start_fleet(api_with_workers=True, database_url=postgres.url(postgres.create()), lease_seconds=30)
        shop = Shop(broker, url, fleet, tmp_path, stack, retries=retries)
        shop.send()
        shop.verify()
        postgres.end(signal.SIGINT)
        shop.send()
        pass_time((retries + 4) * LEASE_SECONDS)
        postgres.start()
        shop.verify()
    topics = broker.cluster.run("mqadmin topicList")
    assert "-bus_req" in topics and "%DLQ%" not in topics


def test_repeats_recover_a_lost_request_with_its_cancellation(broker, url, start_fleet, tmp_path):
    fleet = start_fleet(api_with_workers=True, lease_seconds=30)
    fleet.client.pause("profile", "noop")
    with open_engine(f"sqlite:///{tmp_path / 'app.db'}?timeout=60") as engine:
        caller = Caller(engine, url, key=fleet.key)
        caller.create_tables()
        broker.set_up(list_setup_commands(url, RELAY_STREAMS) + caller.setup_commands())
        request = send(caller, engine)
        with engine.begin() as connection:
            caller.cancel(connection, request.id)
        with caller:
            eventually(lambda: caller.status().outbox["ACKED"] == 2, within=60)
        broker.flush()
        env = fleet.plan.environment() | {"OAH_BUS__URL": url, "OAH_BUS__PORT": "0"}
        with caller, running_relay(env, tmp_path / "relay.log"):
            assert caller.wait(request.id, WAIT).status == "cancelled"


def test_stream_moves_to_a_second_broker_and_is_read_from_both(tmp_path, stack):
    cluster = Cluster(tmp_path, stack)
    first, second = RocketMqBus(cluster, 0), RocketMqBus(cluster, 1)
    first.forward(second.port)  # A proxy announces its own port for every broker.
    first.start()
    second.start()
    eventually(lambda: cluster.run("mqadmin clusterList").count("DefaultCluster") == 2, within=60, every=1)
    create_streams(second, "req")
    transport = stack.enter_context(closing(open_transport(second.url)))
    publish(transport, "req", b"before")
    first.stop()
    publish(transport, "req", b"during")
    assert [entry.data for entry in read(transport, "req")] == [b"during"]
    first.start()
    consume(transport, "req", b"before", b"during")


def test_documented_permissions_confine_a_caller_over_tls(certificate, tmp_path, stack):
    def connect(credentials, options=f"?ca={certificate[0]}"):
        return stack.enter_context(closing(open_transport(f"rocketmq+tls://{credentials}{address}{options}")))

    secured = RocketMqBus(Cluster(tmp_path, stack), certificate=certificate)
    secured.start()
    address = f"127.0.0.1:{secured.port}"
    own = "resp_out.shop.1"
    foreign = ("resp_out.shop-2.1", "deliver.agents")
    secured.set_up(re.findall("^mqadmin .*", (ROOT / "docs/reference/event-bus.md").read_text(), re.M))
    secured.set_up(list_setup_commands(secured.url, ["req", own, *foreign]))
    relay, shop = connect("relay:RELAY_PASSWORD@"), connect("shop:SHOP%5FPASSWORD@")

    publish(shop, "req", b"request")
    consume(relay, "req", b"request")
    publish(relay, own, b"response")
    consume(shop, own, b"response")
    for stream in ("req", *foreign):
        with pytest.raises(Forbidden):
            read(shop, stream)
    for stream in (own, *foreign):
        with pytest.raises(Forbidden):
            publish(shop, stream, b"forged")
    for credentials in ("shop:wrong@", ""):
        with pytest.raises(Forbidden):
            connect(credentials).inspect("req")
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        connect("shop:SHOP_PASSWORD@", options="").inspect("req")
