"""Tests for an event stream's handover from SQL replay to the tailer."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from oah.api.streaming import events
from oah.api.streaming.events import EventBuffer, EventStreams, _Stream
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.event import Event
from oah.core.model.runs.run import RunStatus
from oah.ports.telemetry import NullTelemetry
from oah.services.runs.events import StreamSource

SESSION = SessionId("ses_1")
RUN = RunId("run_1")
NOW = datetime.now(UTC)


def event(number, kind="run.output", run=RUN):
    return Event(SESSION, number, run, 1, kind, {}, NOW)


class Sql:
    """Fake store of committed events. `seen` is the session's latest event number."""

    def __init__(self, count):
        self.rows = [event(number) for number in range(1, count + 1)]
        self.status = RunStatus.RUNNING

    @property
    def seen(self):
        return self.rows[-1].number if self.rows else 0

    def get_session(self, session_id, workspace_id):
        return SimpleNamespace(id=SESSION, event_seq=self.seen)

    def get_run(self, run_id, workspace_id):
        return SimpleNamespace(id=RUN, session_id=SESSION, status=self.status)

    def list_events(self, session_id, *, after, limit, run_id=None):
        return [row for row in self.rows if row.number > after and run_id in (None, row.run_id)][:limit]


class StreamHarness:
    """Event stream whose subscription the test controls."""

    def __init__(self, sql, *, of_run=False, after=None):
        self.sql = sql
        self.closing = False
        self.feed = None
        self.at_subscribe = lambda position: position
        run = sql.get_run(RUN, None) if of_run else None
        about = StreamSource(SESSION, run, sql.seen)
        context = SimpleNamespace(store=SimpleNamespace(runs=sql, sessions=sql, events=sql))
        self.frames = _Stream(self, context, about, after, timedelta(milliseconds=50)).frames()

    def subscribe(self, session_id, position):
        self.feed = EventBuffer()
        return self.feed, self.at_subscribe(position)

    def unsubscribe(self, session_id, feed):
        self.feed = None

    async def numbers(self, count):
        """Return the next `count` event numbers, skipping keep-alives."""
        got = []
        while len(got) < count:
            frame = await asyncio.wait_for(anext(self.frames), 10)
            for line in frame.decode().splitlines():
                if line.startswith("id: "):
                    got.append(int(line[4:]))
        return got


def run_scenario(scenario):
    asyncio.run(asyncio.wait_for(scenario(), 20))


def test_events_between_replay_and_subscribe_are_delivered():
    async def scenario():
        sql = Sql(3)
        scene = StreamHarness(sql)

        def others_were_ahead(position):
            # The tailer delivered events 4 and 5 to another stream before this one subscribed.
            sql.rows += [event(4), event(5)]
            return 5

        scene.at_subscribe = others_were_ahead
        assert await scene.numbers(5) == [1, 2, 3, 4, 5]

    run_scenario(scenario)


def test_duplicate_events_are_delivered_once():
    async def scenario():
        sql = Sql(2)
        scene = StreamHarness(sql)
        assert await scene.numbers(2) == [1, 2]
        following = asyncio.ensure_future(scene.numbers(2))
        while scene.feed is None:
            await asyncio.sleep(0)
        for number in (1, 2, 3, 3, 2, 4):
            scene.feed.push(event(number))
        assert await following == [3, 4]

    run_scenario(scenario)


def test_sequence_gap_is_filled_from_sql():
    async def scenario():
        sql = Sql(2)
        scene = StreamHarness(sql)
        assert await scene.numbers(2) == [1, 2]
        following = asyncio.ensure_future(scene.numbers(3))
        while scene.feed is None:
            await asyncio.sleep(0)
        sql.rows += [event(3), event(4), event(5)]
        scene.feed.push(event(5))
        assert await following == [3, 4, 5]
        sql.rows.append(event(6))
        scene.feed.push(event(6))
        assert await scene.numbers(1) == [6]

    run_scenario(scenario)


@pytest.mark.parametrize("size", [1, 3])
def test_slow_reader_falls_back_to_sql(monkeypatch, size):
    async def scenario():
        sql = Sql(1)
        scene = StreamHarness(sql)
        assert await scene.numbers(1) == [1]
        monkeypatch.setattr(events, "MAX_BUFFERED_EVENTS", size)
        following = asyncio.ensure_future(scene.numbers(9))
        while scene.feed is None:
            await asyncio.sleep(0)
        for number in range(2, 11):
            sql.rows.append(event(number))
            scene.feed.push(sql.rows[-1])
        assert await following == list(range(2, 11))

    run_scenario(scenario)


def test_run_stream_tracks_session_position_and_filters_by_run():
    async def scenario():
        sql = Sql(0)
        sql.rows = [event(1, "run.queued"), event(2, "run.queued", RunId("run_2")), event(3, "run.started")]
        scene = StreamHarness(sql, of_run=True)
        requests = []
        scene.at_subscribe = lambda position: requests.append(position) or position
        assert await scene.numbers(2) == [1, 3]
        following = asyncio.ensure_future(scene.numbers(1))
        while scene.feed is None:
            await asyncio.sleep(0)
        assert requests == [3]
        scene.feed.push(event(4, "run.started", RunId("run_2")))
        scene.feed.push(event(5, "run.completed"))
        assert await following == [5]
        with pytest.raises(StopAsyncIteration):
            await asyncio.wait_for(anext(scene.frames), 10)
        assert scene.feed is None

    run_scenario(scenario)


def test_stream_closes_if_run_ends_while_opening():
    async def scenario():
        sql = Sql(0)
        sql.rows = [event(1, "run.queued"), event(2, "run.started")]
        scene = StreamHarness(sql, of_run=True)
        sql.rows += [event(3, "run.failed"), event(4, "run.quarantined")]
        sql.status = RunStatus.FAILED
        assert await scene.numbers(4) == [1, 2, 3, 4]
        with pytest.raises(StopAsyncIteration):
            await asyncio.wait_for(anext(scene.frames), 10)

    run_scenario(scenario)


def test_delivery_without_event_loop_is_ignored():
    context = SimpleNamespace(
        store=SimpleNamespace(events=None),
        broker=None,
        clock=None,
        telemetry=NullTelemetry(),
        keep_alive=timedelta(seconds=1),
    )
    these = EventStreams(context)
    these._deliver([event(1)])
    loop = asyncio.new_event_loop()
    these.attach(loop)
    loop.close()
    these._deliver([event(1)])
    these.close()
    assert these.closing
