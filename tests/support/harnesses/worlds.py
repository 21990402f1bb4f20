"""Create simulated deployments on embedded and real stores."""

from contextlib import ExitStack, closing
from datetime import timedelta
from pathlib import Path
from typing import Any, Protocol

import psycopg
import pytest

from oah.adapters.sql.store import open_store
from oah.core.policy.recovery.lost_runs import Strategy
from tests.model.stores import RawPostgres, RawRedis, RawSqlite
from tests.model.world import SECOND, World
from tests.support.servers.servers_redis import FakeServer


class MakeWorld(Protocol):
    """Factory for a simulated deployment that has been up for one lease period."""

    def __call__(
        self,
        *,
        strategy: Strategy = Strategy.REQUEUE_RUNNING,
        max_attempts: int = 50,
        sessions: int = 3,
        second: timedelta = SECOND,
    ) -> World: ...


def warm_up(world: World) -> World:
    """Create the first epoch and advance by one lease period."""
    world.lead(0, "check_epoch")
    world.advance(world.lease / world.second + 0.1)
    return world


def on_memory(request: pytest.FixtureRequest, stack: ExitStack, tmp_path: Path, kw: dict[str, Any]) -> World:
    path = tmp_path / f"{len(list(tmp_path.iterdir()))}.db"
    path.write_bytes(request.getfixturevalue("sqlite_template").read_bytes())
    server = FakeServer()
    store = stack.enter_context(closing(open_store(f"sqlite:///{path}")))
    broker = stack.enter_context(closing(server.broker()))
    return World(store, broker, RawSqlite(path), RawRedis(server.client()), **kw)


def on_servers(request: pytest.FixtureRequest, stack: ExitStack, tmp_path: Path, kw: dict[str, Any]) -> World:
    server = request.getfixturevalue("valkey_server")
    server.reset()
    postgres = request.getfixturevalue("postgres_server")
    name = postgres.create()
    stack.callback(postgres.drop, name)
    store = stack.enter_context(closing(open_store(postgres.url(name))))
    broker = stack.enter_context(closing(server.broker()))
    behind = stack.enter_context(psycopg.connect(postgres.url(name), autocommit=True))
    return World(store, broker, RawPostgres(behind), RawRedis(server.client()), **kw)
