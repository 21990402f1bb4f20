"""Store and follow the records of a turn, in the same way for every other queue. Runs in the peers' environment.

As in OAH, one writer commits the waiting records of all turns together, and a turn waits for a commit only at its end.
"""

import asyncio
import itertools
import json
import time
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from benchmarks import workload

_POOL_SIZE = 16
_SCHEMA = """
DROP TABLE IF EXISTS turn_events, turn_steps, turn_results, session_totals, daily_totals;
CREATE TABLE turn_events (turn int, number int, type text, data jsonb, at timestamptz, PRIMARY KEY (turn, number));
CREATE TABLE turn_steps (turn int, number int, name text, data jsonb, at timestamptz, ended_at timestamptz,
  PRIMARY KEY (turn, number));
CREATE TABLE turn_results (turn int PRIMARY KEY, result text, input_tokens bigint, output_tokens bigint);
CREATE TABLE session_totals (session int PRIMARY KEY, input_tokens bigint, output_tokens bigint);
CREATE TABLE daily_totals (day date PRIMARY KEY, input_tokens bigint, output_tokens bigint);
"""
_ADD_TOKENS = """DO UPDATE SET input_tokens = t.input_tokens + excluded.input_tokens,
  output_tokens = t.output_tokens + excluded.output_tokens"""
# A notification serializes commits, so only a turn with a viewer sends one.
_WRITE = f"""
WITH steps AS (INSERT INTO turn_steps SELECT turn, number, name, data::jsonb, to_timestamp(at), to_timestamp(ended_at)
  FROM unnest($1::int[], $2::int[], $3::text[], $4::text[], $5::float8[], $6::float8[])
    AS s(turn, number, name, data, at, ended_at)
  ON CONFLICT (turn, number) DO UPDATE SET data = excluded.data, ended_at = excluded.ended_at),
events AS (INSERT INTO turn_events SELECT turn, number, type, data::jsonb, now()
  FROM unnest($7::int[], $8::int[], $9::text[], $10::text[]) AS e(turn, number, type, data)),
ended AS (SELECT * FROM unnest($11::int[], $12::int[], $13::text[], $14::bigint[], $15::bigint[])
  AS r(turn, session, result, input, output)),
results AS (INSERT INTO turn_results SELECT turn, result, input, output FROM ended),
of_session AS (INSERT INTO session_totals AS t SELECT session, sum(input), sum(output) FROM ended GROUP BY session
  ON CONFLICT (session) {_ADD_TOKENS}),
of_day AS (INSERT INTO daily_totals AS t SELECT current_date, sum(input), sum(output) FROM ended HAVING count(*) > 0
  ON CONFLICT (day) {_ADD_TOKENS})
SELECT pg_notify('turns', turn::text) FROM unnest($16::int[]) AS turn
"""
_READ = "SELECT number, type, data FROM turn_events WHERE turn = $1 AND number > $2 ORDER BY number"
_COUNT = """SELECT (SELECT count(*) FROM turn_steps WHERE ended_at IS NOT NULL),
  (SELECT sum(output_tokens) FROM session_totals), (SELECT sum(output_tokens) FROM daily_totals)"""


@dataclass
class _Batch:
    """The rows that wait for the next commit. A step that ends before then is written only once."""

    steps: dict[tuple[int, int], tuple[Any, ...]] = field(default_factory=dict)
    events: list[tuple[int, int, str, str]] = field(default_factory=list)
    results: list[tuple[int, int, str, int, int]] = field(default_factory=list)
    committed: asyncio.Event = field(default_factory=asyncio.Event)


def _to_columns(rows: Collection[tuple[Any, ...]], width: int) -> list[tuple[Any, ...]]:
    return list(zip(*rows, strict=True)) if rows else [()] * width


class TurnRecords:
    """The tables of steps, events and usage, with their one writer and their viewers."""

    def __init__(self, pool: Any, turns: int) -> None:
        self._pool = pool
        self._batch = _Batch()
        self._has_rows = asyncio.Event()
        self._has_news = {turn: asyncio.Event() for turn in range(0, turns, workload.TURNS_PER_VIEWER)}

    async def run_turn(self, turn: int, session: int) -> None:
        """Do the work of one turn, and wait until its records are committed."""
        numbers = itertools.count()

        def add_event(kind: str, data: str) -> None:
            self._batch.events.append((turn, next(numbers), kind, data))
            self._has_rows.set()

        for step in range(workload.TOOL_CALLS):
            began = time.time()
            call = json.dumps({"input": workload.TOOL_INPUT})
            self._batch.steps[turn, step] = (turn, step, workload.TOOL_NAME, call, began, None)
            add_event("output", json.dumps({"text": workload.TEXT}))
            add_event("step_started", call)
            await asyncio.sleep(workload.TOOL_SECONDS)
            ended = json.dumps({"input": workload.TOOL_INPUT, "output": workload.TOOL_OUTPUT})
            self._batch.steps[turn, step] = (turn, step, workload.TOOL_NAME, ended, began, time.time())
            add_event("step_finished", ended)
        self._batch.results.append((turn, session, workload.TEXT, workload.INPUT_TOKENS, workload.OUTPUT_TOKENS))
        add_event("completed", "{}")
        await self._batch.committed.wait()

    async def write_forever(self) -> None:
        """Commit all waiting records in one statement, whenever there are any."""
        while True:
            await self._has_rows.wait()
            self._has_rows.clear()
            batch = self._batch
            self._batch = _Batch()
            watched = list({event[0] for event in batch.events} & self._has_news.keys())
            steps = _to_columns(batch.steps.values(), 6)
            await self._pool.execute(
                _WRITE, *steps, *_to_columns(batch.events, 4), *_to_columns(batch.results, 5), watched
            )
            batch.committed.set()

    def notice(self, *notification: Any) -> None:
        """Wake the viewer of the turn that a notification names."""
        self._has_news[int(notification[-1])].set()

    async def follow_all(self) -> None:
        """Follow each watched turn to its end."""
        await asyncio.gather(*map(self._follow, self._has_news))

    async def _follow(self, turn: int) -> None:
        events: list[Any] = []
        while not events or events[-1]["type"] != "completed":
            await self._has_news[turn].wait()
            self._has_news[turn].clear()
            events += await self._pool.fetch(_READ, turn, events[-1]["number"] if events else -1)
        if sum(event["type"] == "step_finished" for event in events) != workload.TOOL_CALLS:
            raise RuntimeError(f"the viewer of turn {turn} missed tool calls")


@asynccontextmanager
async def open_records(url: str, turns: int) -> AsyncIterator[TurnRecords]:
    """Create empty tables, and run the writer and the viewers. At the end, check that every record was stored."""
    import asyncpg

    async def keep_state(_: Any) -> None:
        """Skip the statements with which the pool would reset each returned connection."""

    listener = await asyncpg.connect(url)
    await listener.execute(_SCHEMA)
    async with asyncpg.create_pool(url, min_size=_POOL_SIZE, max_size=_POOL_SIZE, reset=keep_state) as pool:
        records = TurnRecords(pool, turns)
        await listener.add_listener("turns", records.notice)
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(records.write_forever())
            tasks.create_task(records.follow_all())
            yield records
            writer.cancel()
    stored = [count / turns for count in await listener.fetchrow(_COUNT)]
    if stored != [workload.TOOL_CALLS, workload.OUTPUT_TOKENS, workload.OUTPUT_TOKENS]:
        raise RuntimeError(f"records are missing: calls and tokens per turn: {stored}")
    await listener.close()
