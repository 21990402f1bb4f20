"""Store and follow the records of a turn, for the queues that keep only jobs. Runs in the peers' environment.

The handler commits as seldom as a live viewer allows: one prepared statement before each tool call, and one at the end.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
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
_END_STEP_AND_ADD_EVENTS = """
WITH ended AS (UPDATE turn_steps SET ended_at = now(), data = data || $3::jsonb WHERE turn = $1 AND number = $2 - 1),
events AS (INSERT INTO turn_events
  SELECT $1, number, type, data::jsonb, now() FROM unnest($4::int[], $5::text[], $6::text[]) AS e(number, type, data))
"""
# A notification serializes commits, so only a turn with a viewer sends one.
_NOTIFY = "SELECT pg_notify('turns', $1::text) WHERE $7"
_ADD_TOTAL = """INSERT INTO {0} AS t VALUES ({2}, $10, $11) ON CONFLICT ({1}) DO UPDATE
  SET input_tokens = t.input_tokens + $10, output_tokens = t.output_tokens + $11"""
_START_STEP = f"""{_END_STEP_AND_ADD_EVENTS},
started AS (INSERT INTO turn_steps VALUES ($1, $2, $8, $9::jsonb, now())) {_NOTIFY}"""
_FINISH = f"""{_END_STEP_AND_ADD_EVENTS}, result AS (INSERT INTO turn_results VALUES ($1, $8, $10, $11)),
of_session AS ({_ADD_TOTAL.format("session_totals", "session", "$9")}),
of_day AS ({_ADD_TOTAL.format("daily_totals", "day", "current_date")}) {_NOTIFY}"""
_READ = "SELECT number, type, data FROM turn_events WHERE turn = $1 AND number > $2 ORDER BY number"


class TurnRecords:
    """The tables of steps, events and usage, with a pool of connections to them."""

    def __init__(self, pool: Any, turns: int) -> None:
        self._pool = pool
        self._has_news = {turn: asyncio.Event() for turn in range(0, turns, workload.TURNS_PER_VIEWER)}

    async def run_turn(self, turn: int, session: int) -> None:
        """Do the work of one turn, and commit its records."""
        call = json.dumps({"input": workload.TOOL_INPUT})
        for step in range(workload.TOOL_CALLS):
            events = [("output", json.dumps({"text": workload.TEXT})), ("step_started", call)]
            await self._commit(_START_STEP, turn, step, events, workload.TOOL_NAME, call)
            await asyncio.sleep(workload.TOOL_SECONDS)
        totals = (workload.TEXT, session, workload.INPUT_TOKENS, workload.OUTPUT_TOKENS)
        await self._commit(_FINISH, turn, workload.TOOL_CALLS, [("completed", "{}")], *totals)

    async def _commit(self, statement: str, turn: int, step: int, events: list[tuple[str, str]], *more: Any) -> None:
        output = json.dumps({"output": workload.TOOL_OUTPUT})
        numbered = [(3 * step + n, *event) for n, event in enumerate([("step_finished", output), *events])]
        columns = zip(*(numbered if step else numbered[1:]), strict=True)
        await self._pool.execute(statement, turn, step, output, *columns, turn in self._has_news, *more)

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
    """Create empty tables, and keep the viewers running until their turns have ended."""
    import asyncpg

    async def keep_state(_: Any) -> None:
        """Skip the statements with which the pool would reset each returned connection."""

    listener = await asyncpg.connect(url)
    await listener.execute(_SCHEMA)
    async with asyncpg.create_pool(url, min_size=_POOL_SIZE, max_size=_POOL_SIZE, reset=keep_state) as pool:
        records = TurnRecords(pool, turns)
        await listener.add_listener("turns", records.notice)
        viewers = asyncio.create_task(records.follow_all())
        yield records
        await viewers
    await listener.close()
