"""A changed password fails no request that an open connection can serve, and a password file follows it."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.postgres.database import PostgresDatabase
from oah.adapters.sql.store import open_store
from oah.errors import Broken, InvalidRequest, Unavailable
from tests.support.waiting import eventually


def connect(database):
    with database.read() as connection:
        return connection.connection.driver_connection


@pytest.fixture
def admin(postgres_server):
    with postgres_server.connect("postgres") as connection:
        yield connection


@pytest.fixture
def url(postgres_server, admin):
    """The URL of a role that needs its password, on a database without tables."""
    rules = postgres_server.directory / "d/pg_hba.conf"
    rules.write_text(f"local all rotated md5\n{rules.read_text()}")
    admin.execute("CREATE ROLE rotated LOGIN PASSWORD 'old'")
    admin.execute("SELECT pg_reload_conf()")
    own = postgres_server.url("postgres").replace("//postgres:", "//rotated:old", 1)

    def needs_password():
        with closing(PostgresDatabase(own)) as database:
            return connect(database).pgconn.used_password

    eventually(needs_password)
    yield own
    admin.execute("DROP ROLE rotated")


def test_refused_login_waits_for_an_open_connection_and_is_reported(url, admin, caplog):
    telemetry = PrometheusTelemetry(process="test", version="0")
    with closing(PostgresDatabase(url, telemetry=telemetry)) as database, ThreadPoolExecutor(1) as threads:
        only = connect(database)
        admin.execute("ALTER ROLE rotated PASSWORD 'new'")
        with database.read():
            second = threads.submit(connect, database)
            eventually(lambda: second.done() or "refuses new connections" in caplog.text)
        assert second.result() is only
        assert re.search(rb'kind="login_refused".* [1-9]', telemetry.exposition()[0])

        database.close()
        with pytest.raises(Unavailable, match=r"^PostgreSQL: .*password authentication failed"):
            connect(database)


def test_password_file_is_read_for_each_connection(url, admin, tmp_path):
    secret = tmp_path / "password"
    with closing(PostgresDatabase(f"{url}&password_file={secret}")) as database:
        with pytest.raises(Unavailable, match="cannot read"):
            connect(database)
        secret.write_text("old")
        secret.chmod(0o640)
        first = connect(database)
        admin.execute("ALTER ROLE rotated PASSWORD 'n:e w'")
        secret.write_text("n:e w\n")
        with database.read():
            assert connect(database) is not first


def test_missing_privilege_names_the_fix(url, admin):
    admin.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")  # The default since PostgreSQL 15.
    with closing(open_store(url)) as store, pytest.raises(Broken) as refused:
        store.migrate()
    assert "must own its database" in refused.value.hint


@pytest.mark.parametrize("option", ["pgbouncer", "ssl"])
def test_option_of_another_driver_is_named(option):
    with pytest.raises(InvalidRequest, match=f"the option '{option}' is unknown"):
        open_store(f"postgresql://oah:secret@127.0.0.1/oah?{option}=require")
