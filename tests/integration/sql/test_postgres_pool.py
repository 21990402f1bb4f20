"""Test how the connection pools share a PostgreSQL server."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from oah.adapters.sql.postgres import connections, pool
from oah.adapters.sql.postgres.database import PostgresDatabase
from oah.errors import Unavailable
from tests.support import eventually
from tests.support.servers.proxy import Proxy, WholeReplies


@pytest.fixture
def limited(postgres_url):
    """A database whose role may have one connection."""
    with psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute("CREATE ROLE single LOGIN CONNECTION LIMIT 1")
        with closing(PostgresDatabase(postgres_url.replace("//postgres", "//single", 1))) as database:
            yield database
        admin.execute("DROP ROLE single")


def use_connections(database, count):
    with ExitStack() as stack:
        return [stack.enter_context(database.read()).connection.driver_connection for _ in range(count)]


def test_pool_shrinks_after_each_burst_despite_light_use(postgres_url, monkeypatch):
    monkeypatch.setattr(pool, "IDLE_SECONDS", 0.2)
    with closing(PostgresDatabase(postgres_url)) as database:
        for _ in range(2):
            used = use_connections(database, 4)
            eventually(lambda used=used: use_connections(database, 1) and sum(each.closed for each in used) == 3)


def test_pool_keeps_no_further_connection_to_a_nearly_full_server(postgres_url, monkeypatch):
    with closing(PostgresDatabase(postgres_url)) as database:
        assert [each.closed for each in use_connections(database, 2)] == [False, False]
        monkeypatch.setattr(connections, "CONNECTIONS", "SELECT 80 AS used, 97 AS allowed")
        assert [each.closed for each in use_connections(database, 3)] == [False, False, True]


@pytest.mark.parametrize("reason", ["QUEUE_SECONDS", "STALL_SECONDS", "PATIENCE_SECONDS"])
def test_worker_shares_two_connections_until_it_has_a_reason_for_more(postgres_url, monkeypatch, reason):
    for name in ("QUEUE_SECONDS", "STALL_SECONDS", "PATIENCE_SECONDS"):
        monkeypatch.setattr(pool, name, 600)
    with closing(PostgresDatabase(postgres_url, process="worker")) as database, ThreadPoolExecutor(6) as threads:
        assert len({each for [each] in threads.map(use_connections, [database] * 60, [1] * 60)}) <= 2
        monkeypatch.setattr(pool, reason, 1e-9)
        assert len(set(use_connections(database, 4))) == 4


def test_worker_opens_more_connections_to_a_distant_server_in_its_first_burst(postgres_url, monkeypatch, short_tmp):
    for name in ("STALL_SECONDS", "PATIENCE_SECONDS"):
        monkeypatch.setattr(pool, name, 600)
    parts = conninfo_to_dict(postgres_url)
    socket = Path(f"{parts['host']}/.s.PGSQL.{parts.get('port') or 5432}")
    url = f"postgresql://{parts['user']}@/{parts['dbname']}?host={short_tmp}"
    with closing(Proxy(short_tmp / ".s.PGSQL.5432", socket, replies=WholeReplies).start()) as proxy:
        proxy.delay(0.05)
        with closing(PostgresDatabase(url, process="worker")) as database:
            assert len(set(use_connections(database, 3))) == 3


def test_refused_caller_gets_a_pooled_connection(limited):
    with ThreadPoolExecutor(1) as threads:
        with limited.read() as first:
            only = first.connection.driver_connection
            second = threads.submit(use_connections, limited, 1)
            eventually(lambda: first.engine.pool._grow_at)
        assert second.result() == [only]


def test_lasting_refusal_names_the_limit(limited, monkeypatch):
    monkeypatch.setattr(pool, "WAIT_SECONDS", 1)
    with pytest.raises(Unavailable, match="still at its connection limit"):
        use_connections(limited, 2)
    assert not use_connections(limited, 1)[0].closed
