"""All bus transports meet one contract, against real brokers."""

import re
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import pytest

from oah.bus import MAX_PAYLOAD_BYTES
from oah.bus.brokers.transport import StreamLimits
from oah.bus.frames import encode_frame
from oah.bus.transports import open_transport
from oah.cli.supervisor.stack import free_port
from oah.errors import OahError, Unavailable
from oah.features.bus.config import resolve_bus_url
from oah.settings import Settings
from tests.support.harnesses.bus import BROKERS, create_streams, make_envelope, running_broker
from tests.support.source import ROOT

BRIEF, LONG = timedelta(milliseconds=20), timedelta(seconds=60)
# RocketMQ reports neither reads, sizes nor losses. tests/system/test_rocketmq.py has its counterparts.
logs_only = pytest.mark.parametrize("server", BROKERS, indirect=True)


@pytest.fixture(scope="module", params=[*BROKERS, pytest.param("rocketmq", marks=pytest.mark.system)])
def server(request, tmp_path_factory):
    with running_broker(request.param, tmp_path_factory.mktemp("broker")) as broker:
        yield broker


@pytest.fixture
def transport(server):
    with closing(open_transport(server.url, StreamLimits(entries=3, size_bytes=500_000))) as opened:
        yield opened


@pytest.fixture
def stream(server):
    name = f"resp_out.test.{secrets.token_hex(4)}"
    create_streams(server, name)
    return name


def publish(transport, stream, *entries):
    generation = transport.inspect(stream).generation
    return [transport.publish(stream, generation, entry) for entry in entries]


def peek(transport, stream):
    return [entry.data for entry in transport.read([stream], BRIEF)]


def read_all(transport, stream):
    return [entry.data for entry in transport.read([stream], LONG)]


def test_entries_stay_in_order_until_acknowledged(transport, stream):
    positions = publish(transport, stream, b"a", b"\xff\0", b"c")
    transport.check_setup(stream)
    entries = transport.read([stream], LONG)
    assert [entry.position for entry in entries] == positions
    assert peek(transport, stream) == [b"a", b"\xff\0", b"c"]
    transport.acknowledge(entries[1])
    transport.acknowledge(entries[0])
    assert peek(transport, stream) == [b"c"]
    transport.acknowledge(entries[2])
    assert peek(transport, stream) == []


@logs_only
def test_state_reports_the_consumed_position(transport, stream):
    assert peek(transport, stream) == []
    positions = publish(transport, stream, b"a", b"b", b"c")
    entries = transport.read([stream], LONG)
    assert transport.inspect(stream).consumed < positions[0]
    transport.acknowledge(entries[1])
    transport.acknowledge(entries[0])
    assert transport.inspect(stream).consumed == positions[1]
    transport.acknowledge(entries[2])
    assert transport.inspect(stream).consumed == positions[2]


def test_repeated_acknowledgement_keeps_later_entries(transport, stream):
    publish(transport, stream, b"a")
    (entry,) = transport.read([stream], LONG)
    transport.acknowledge(entry)
    publish(transport, stream, b"b")
    transport.acknowledge(entry)
    assert read_all(transport, stream) == [b"b"]


@logs_only
def test_full_stream_refuses_new_entries_and_drops_none(transport, stream):
    publish(transport, stream, b"a", b"b", b"c")
    assert transport.inspect(stream).full
    with pytest.raises(Unavailable):
        publish(transport, stream, b"d")
    transport.acknowledge(transport.read([stream], LONG)[0])
    publish(transport, stream, b"d")
    assert peek(transport, stream) == [b"b", b"c", b"d"]


@logs_only
def test_largest_frame_fits_and_counts_towards_size_limit(transport, stream):
    frame = encode_frame(make_envelope(payload="\x01" * MAX_PAYLOAD_BYTES))
    publish(transport, stream, frame)
    assert peek(transport, stream) == [frame]
    assert transport.inspect(stream).full


@logs_only
def test_data_loss_fences_old_publishers_and_readers(server, transport, stream):
    publish(transport, stream, b"old")
    before, (old,) = transport.inspect(stream), transport.read([stream], LONG)
    server.flush()
    with closing(open_transport(server.url)) as after:
        assert after.inspect(stream).generation != before.generation
        with pytest.raises(Unavailable):
            after.publish(stream, before.generation, b"overtaking")
        publish(after, stream, b"new")
        after.acknowledge(old)
        assert peek(after, stream) == [b"new"]


@logs_only
def test_outage_is_retryable_and_restart_changes_generation(server, transport, stream):
    before = transport.inspect(stream)
    server.stop()
    try:
        for _ in range(2):
            with pytest.raises(Unavailable):
                transport.inspect(stream)
    finally:
        server.start()
    assert transport.inspect(stream).generation != before.generation


def test_waiting_read_ends_on_publish_and_on_interrupt(server, transport, stream):
    create_streams(server, "unused")
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(transport.read, ["unused", stream], LONG)
        publish(transport, stream, b"a")
        assert [entry.stream for entry in reading.result(50)] == [stream]
        reading = pool.submit(transport.read, ["unused"], LONG)
        transport.inspect(stream)
        transport.interrupt()
        assert reading.result(50) == []


def test_key_prefix_separates_deployments_on_one_redis(tmp_path):
    with running_broker("redis", tmp_path) as server:
        url = resolve_bus_url(Settings(redis_url=server.url, redis={"key_prefix": "team:a"}))
        with closing(open_transport(url)) as transport:
            publish(transport, "req", b"a")
            assert transport.read(["req"], LONG)[0].stream == "req"
        assert server.client().keys() == [b"team:a-bus:req"]


@pytest.mark.parametrize("kind", BROKERS)
def test_documented_permissions_confine_a_caller(kind, tmp_path, monkeypatch):
    page = (ROOT / "docs/reference/event-bus.md").read_text()
    own = "resp_out.shop.IDENTITY"
    with running_broker(kind, tmp_path, re.search(r"^authorization \{.*?^\}", page, re.M | re.S)[0]) as server:
        if kind == "redis":
            rule = re.search(r"^ACL SETUSER .*?(?=```)", page, re.M | re.S)[0]
            server.client().execute_command(*re.findall(r"\(.*?\)|\S+", rule))
        relay_url = server.url if kind == "redis" else server.url.replace("://", "://relay:RELAY_PASSWORD@")
        shop_url = server.url.replace("://", "://shop:SHOP_PASSWORD@")
        with closing(open_transport(relay_url)) as relay, closing(open_transport(shop_url)) as shop:
            foreign = ("req", "resp_out.other.1", "deliver.agents")
            for name in (own, *foreign):
                publish(relay, name, b"secret")
            publish(shop, "req", b"request")
            shop.acknowledge(shop.read([own], LONG)[0])
            assert (peek(relay, "req"), peek(relay, own)) == ([b"secret", b"request"], [])
            monkeypatch.setattr("oah.bus.brokers.nats.bus.TIMEOUT_SECONDS", 1)  # NATS never answers a denied request.
            for name in foreign:
                with pytest.raises(OahError):
                    peek(shop, name)
            with pytest.raises(OahError):
                publish(shop, "deliver.agents", b"request")
        with closing(open_transport(shop_url.replace("SHOP_PASSWORD", "wrong"))) as stranger:
            monkeypatch.undo()
            with pytest.raises(OahError) as denied:
                stranger.inspect("req")
            assert not denied.value.retryable


def test_redis_works_without_info_and_memory(tmp_path):
    with running_broker("redis", tmp_path) as server, closing(open_transport(server.url)) as transport:
        server.client().execute_command("ACL", "SETUSER", "default", "-info", "-memory")
        publish(transport, "req", b"a", b"b")
        assert peek(transport, "req") == [b"a", b"b"]


@pytest.mark.system
@pytest.mark.parametrize("password", ["p/w@d", "p%2Fw%40d"])
def test_small_nats_server_with_client_certificates_serves_many_applications(tmp_path, password):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
    config = f"""jetstream {{ store_dir: "{tmp_path}", max_file_store: 200MB }}
        authorization {{ user: me, password: "p/w@d" }}
        tls {{ cert_file: "{cert}", key_file: "{key}", ca_file: "{cert}", verify: true }}"""
    with running_broker("nats", tmp_path, config) as server:
        url = f"tls://me:{password}@127.0.0.1:{free_port()},127.0.0.1:{server.port}?ca={cert}&cert={cert}&key={key}"
        with closing(open_transport(url)) as transport:
            for stream in ("req", "resp_in", *(f"resp_out.app.{number}" for number in range(10))):
                publish(transport, stream, b"a")
                assert peek(transport, stream) == [b"a"]


@pytest.mark.system
def test_nats_without_jetstream_names_the_fix(tmp_path):
    with (
        running_broker("nats", tmp_path, "jetstream: disabled") as server,
        closing(open_transport(server.url)) as transport,
        pytest.raises(Unavailable, match="--jetstream"),
    ):
        transport.inspect("req")
