"""Test that event streams on a real server have no gaps or duplicates."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import islice

import httpx
import pytest
from sqlalchemy import create_engine, text

from oah.api.streaming import events as streams
from oah.client import Client
from tests.support import eventually
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

pytestmark = pytest.mark.expensive


def session_of(client, count=1):
    session = client.create_session("shell")["id"]
    return session, [client.submit(session, f"echo {index}")["id"] for index in range(count)]


def take(events, count):
    return [next(events) for _ in range(count)]


def raw(api, path, headers=None, seconds=10.0):
    """Read a stream to its end and return the status, headers and lines."""
    with api.http() as http, http.stream("GET", path, headers=headers, timeout=seconds) as response:
        return response.status_code, response.headers, list(response.iter_lines())


def test_stream_ends_when_key_is_revoked(api):
    client = api.client()
    session, _ = session_of(client)
    made = client.create_key("short", workspace="default", scopes=["read"])
    path, headers = f"/v1/sessions/{session}/events", {"authorization": f"Bearer {made['secret']}"}
    with api.http(None) as http:
        with http.stream("GET", f"{path}?after=0&keep_alive=1", headers=headers, timeout=10) as response:
            assert response.status_code == 200
            lines = response.iter_lines()
            assert "event: run.queued" in [next(lines) for _ in range(5)]
            client.revoke_key(made["id"])
            assert len(list(islice(lines, 60))) < 60, "the keep-alives have ended"
        assert http.get(path, headers=headers).status_code == 401


def test_session_stream_delivers_events_in_order(apis):
    client = apis.client()
    session, [first] = session_of(client)
    events = client.stream(session, timeout=20)
    assert take(events, 1)[0].type == "run.queued"
    started = apis.start(session)
    apis.output(started, "hello")
    second = client.submit(session, "echo 2")["id"]
    apis.settle(started)
    got = take(events, 4)
    assert [event.number for event in got] == [2, 3, 4, 5]
    assert [event.type for event in got] == ["run.started", "run.output", "run.queued", "run.completed"]
    assert got[1].data["text"] == "hello"
    assert [event.run_id for event in got] == [first, first, second, first]
    events.close()


def test_run_stream_filters_by_run_and_ends(apis):
    client = apis.client()
    session, [first, second] = session_of(client, 2)
    apis.work(session)
    started = apis.start(session)

    def finish():
        eventually(lambda: apis.state.streams._buffers)
        apis.output(started, "hi")
        apis.settle(started)

    with ThreadPoolExecutor() as pool:
        done = pool.submit(finish)
        got = list(client.stream(second, timeout=20))
        done.result(60)
    assert [event.type for event in got] == ["run.queued", "run.started", "run.output", "run.completed"]
    assert {event.run_id for event in got} == {second}
    numbers = [event.number for event in got]
    assert numbers == sorted(set(numbers))
    eventually(lambda: not apis.state.streams._buffers, description="the stream has left nothing behind")
    assert [event.type for event in client.stream(first, timeout=20)][-1] == "run.completed"


def test_the_wire_format(api):
    client = api.client()
    session, [run] = session_of(client)
    api.work(session)
    status, headers, lines = raw(api, f"/v1/runs/{run}/events")
    assert status == 200
    assert headers["content-type"].startswith("text/event-stream")
    assert headers["cache-control"] == "no-store"
    frames = "\n".join(lines).split("\n\n")
    assert frames[0].startswith("retry: ")
    assert frames[1].splitlines()[:2] == ["event: run.queued", "id: 1"]
    assert frames[1].splitlines()[2].startswith('data: {"session_id"')
    assert frames[3].splitlines()[0] == "event: run.completed"


def test_position_by_header_and_by_query(api):
    client = api.client()
    session, [run] = session_of(client)
    api.work(session)
    path = f"/v1/runs/{run}/events"

    def ids(path, headers=None):
        return [line for line in raw(api, path, headers)[2] if line.startswith("id: ")]

    assert ids(path + "?after=1") == ["id: 2", "id: 3"]
    assert ids(path, {"Last-Event-ID": "2"}) == ["id: 3"]
    assert ids(path + "?after=0", {"Last-Event-ID": "2"}) == ["id: 3"], "a browser repeats its first query"
    status, _, lines = raw(api, path, {"Last-Event-ID": "3"})
    assert (status, lines) == (204, [])
    assert list(client.stream(run, after=3, timeout=10)) == []
    for bad in ("x", "-1", "1.5", "9" * 30):
        assert raw(api, path, {"Last-Event-ID": bad})[0] == 400
    assert raw(api, path + "?after=-1")[0] == 422


def test_stream_continues_after_requeue(api):
    client = api.client()
    session, [run] = session_of(client)
    api.settle(api.start(session), error="exit_nonzero")
    client.requeue(run)
    events = client.stream(run, timeout=20)
    assert [event.type for event in take(events, 4)] == ["run.queued", "run.started", "run.failed", "run.queued"]
    api.work(session)
    assert [event.type for event in events] == ["run.started", "run.completed"]


def test_an_idle_stream_is_kept_alive(api):
    client = api.client()
    session, _ = session_of(client)
    with api.http() as http, http.stream("GET", f"/v1/sessions/{session}/events?keep_alive=1") as response:
        comments = (line for line in response.iter_lines() if line == ": keep-alive")
        assert next(comments, None) and next(comments, None)


def test_events_arrive_without_hints_too(api):
    client = api.client()
    session, _ = session_of(client)
    events = client.stream(session, timeout=20)
    take(events, 1)
    api.broker.off()
    started = api.store.attempts.start("w", "epoch-1", [])
    assert started == []
    api.broker.on()
    run = api.start(session)
    api.broker.broken.update({"receive_event_hints", "publish_event_hints"})
    for index in range(3):
        api.output(run, str(index), hint=False)
    got = take(events, 4)
    assert [event.number for event in got] == [2, 3, 4, 5]
    api.broker.broken.clear()
    events.close()


def test_stream_survives_store_outage(api):
    client = api.client()
    session, _ = session_of(client)
    events = client.stream(session, timeout=30)
    take(events, 1)
    run = api.start(session)
    api.store.broken.add("list_events_since")
    api.store.broken.add("list_events")
    seen = len(api.store.calls)
    api.output(run, "a")
    eventually(lambda: "list_events_since" in api.store.calls[seen:])
    api.store.broken.clear()
    api.output(run, "b")
    assert [event.number for event in take(events, 3)] == [2, 3, 4]
    events.close()


@pytest.mark.parametrize("feed", [1000, 3])
def test_reconnecting_readers_miss_no_events(apis, monkeypatch, feed):
    """Six readers subscribe to a busy session at different times, and two of them reconnect repeatedly.

    A small buffer also forces frequent fallbacks to SQL.
    """
    monkeypatch.setattr(streams, "MAX_BUFFERED_EVENTS", feed)
    client = apis.client()
    session, [run] = session_of(client)
    started = apis.start(session)
    total = 150

    def write():
        for index in range(total):
            apis.output(started, str(index), hint=index % 3 == 0)
        apis.settle(started)

    def read(index):
        numbers = []
        reader = apis.client()
        while True:
            after = numbers[-1] if numbers else None
            for event in reader.stream(run if index % 2 else session, after=after, timeout=60):
                assert event.type != "reset"
                numbers.append(event.number)
                if event.type == "run.completed":
                    return numbers
                if index % 3 == 0 and len(numbers) % 20 == 0:
                    break

    with ThreadPoolExecutor(8) as pool:
        readers = [pool.submit(read, index) for index in range(3)]
        writer = pool.submit(write)
        eventually(lambda: apis.store.sessions.get_session(session, None).event_seq > 50, within=30)
        readers += [pool.submit(read, index) for index in range(3)]
        writer.result(60)
        for reader in readers:
            assert reader.result(60) == list(range(1, total + 4))


def test_reset_when_older_events_are_gone(api, sqlite_url):
    client = api.client()
    session, [run] = session_of(client)
    started = api.start(session)
    for index in range(5):
        api.output(started, str(index))
    engine = create_engine(sqlite_url)
    with engine.begin() as connection:
        connection.execute(text("DELETE FROM run_events WHERE number <= 4"))
    events = client.stream(session, after=1, timeout=20)
    got = take(events, 4)
    assert [(event.type, event.number) for event in got] == [
        ("reset", 4), ("run.output", 5), ("run.output", 6), ("run.output", 7),
    ]  # fmt: skip
    events.close()
    assert next(client.stream(run, after=2, timeout=20)).type == "reset"
    assert next(client.stream(session, timeout=20)).number == 5
    assert next(client.stream(session, after=4, timeout=20)).number == 5
    with engine.begin() as connection:
        connection.execute(text("DELETE FROM run_events"))
    assert (next(client.stream(session, after=6, timeout=20))).number == 7
    engine.dispose()


@pytest.mark.journey
def test_position_beyond_last_event_resets_stream(api):
    client = api.client()
    session, _ = session_of(client)
    got = take(client.stream(session, after=999, timeout=20), 2)
    assert [(event.type, event.number) for event in got] == [("reset", 0), ("run.queued", 1)]


def test_streams_end_when_the_process_stops(sqlite_url, tmp_path):
    broker = FakeServer().broker()
    with deploy(sqlite_url, broker, tmp_path) as api:
        client = api.client()
        session, _ = session_of(client)
        ended = threading.Event()

        def read():
            with api.http() as http, http.stream("GET", f"/v1/sessions/{session}/events") as response:
                for _ in response.iter_lines():
                    pass
            ended.set()

        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        eventually(lambda: api.state.streams._buffers)
        api.server.stop(timedelta(hours=1))  # An open stream would hold the server for this long.
        assert api.server.join(timedelta(minutes=1))
        assert ended.wait(60), "the stream ended cleanly"
    broker.close()


@pytest.mark.release
def test_many_idle_streams_cost_one_statement_a_second(api):
    client = api.client()
    session, _ = session_of(client)
    others = [client.create_session("shell")["id"] for _ in range(20)]
    started = api.start(session)
    count = 300
    host, port = "127.0.0.1", api.server.port
    secret = api.secrets["admin"]

    async def open_one(of):
        reader, writer = await asyncio.open_connection(host, port)
        request = f"GET /v1/sessions/{of}/events HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {secret}\r\n\r\n"
        writer.write(request.encode())
        await writer.drain()
        return reader, writer

    async def until(reader, word):
        while word not in (line := await reader.readline()):
            assert line, "the stream ended"

    async def scenario():
        opened = [await open_one(session if index % 2 else others[index // 2 % 20]) for index in range(count)]
        watching = [opened[index] for index in range(count) if index % 2]
        await asyncio.wait_for(asyncio.gather(*(until(reader, b"run.started") for reader, _ in watching)), 30)
        readers = api.state.streams.tailer._readers
        await asyncio.to_thread(eventually, lambda: readers.total() == count, description="all streams have caught up")
        assert readers.keys() == {session, *others}
        await asyncio.to_thread(
            eventually, lambda: "mark_enqueued" in api.store.calls, description="the run is marked as enqueued"
        )
        seen = len(api.store.calls)
        begun = time.monotonic()
        await asyncio.to_thread(eventually, lambda: time.monotonic() - begun > 2.5)
        idle, elapsed = api.store.calls[seen:], time.monotonic() - begun
        assert api.state.streams.tailer._cursors[session] == api.store.sessions.get_session(session, None).event_seq
        await asyncio.to_thread(api.output, started, "hello")
        await asyncio.wait_for(asyncio.gather(*(until(reader, b"hello") for reader, _ in watching)), 30)
        for _, writer in opened:
            writer.close()
        return idle, elapsed

    idle, elapsed = asyncio.run(scenario())
    assert set(idle) - {"get_key_by_digest"} == {"list_events_since"}
    assert idle.count("get_key_by_digest") <= 1 + elapsed / 2, "streams that open late share a cached key"
    assert idle.count("list_events_since") <= elapsed + 1.5
    eventually(lambda: not api.state.streams._buffers, description="closed connections leave no feed behind")
    assert not api.state.streams.tailer._cursors


def test_stream_for_unknown_id_returns_404(api):
    with api.http() as http:
        for path in ("/v1/runs/run_nothing/events", "/v1/sessions/ses_nothing/events"):
            answer = http.get(path)
            assert answer.status_code == 404
            assert answer.json()["code"] == "not_found"


def test_client_resumes_broken_stream(api):
    """The transport drops each connection after 900 bytes, even in the middle of an event."""
    client = api.client()
    session, [run] = session_of(client)
    started = api.start(session)
    for index in range(30):
        api.output(started, str(index))
    api.settle(started)
    inner = httpx.HTTPTransport()

    class Cutting(httpx.BaseTransport):
        connections = 0

        def handle_request(self, request):
            Cutting.connections += 1
            response = inner.handle_request(request)

            def some():
                size = 0
                for piece in response.stream:
                    yield piece[: 900 - size]
                    size += len(piece)
                    if size > 900:
                        response.close()
                        raise httpx.ReadError("cut")

            return httpx.Response(response.status_code, headers=response.headers, content=some())

    with Client(api.url, api.secrets["admin"], transport=Cutting()) as cut:
        numbers = [event.number for event in cut.stream(run, timeout=60)]
    assert numbers == list(range(1, 34))
    assert Cutting.connections > 2
