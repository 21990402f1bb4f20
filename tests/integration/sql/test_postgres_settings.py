"""Test OAH on PostgreSQL servers that are configured or used by others."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from oah.adapters.sql.store import open_store
from oah.cli.doctor.servers import OLD_SNAPSHOT_TRANSACTIONS, check_database_server
from oah.core.model.dispatch.group import Group, GroupKind
from oah.errors import Broken, InvalidRequest
from tests.support.harnesses.store_driver import StoreDriver


def test_concurrent_writes_succeed_with_other_database_defaults(postgres_fresh_url):
    with psycopg.connect(postgres_fresh_url) as admin:
        for setting in ("default_transaction_isolation = serializable", "datestyle = German"):
            admin.execute(f"ALTER DATABASE {admin.info.dbname} SET {setting}")
    with closing(open_store(postgres_fresh_url)) as store, ThreadPoolExecutor(6) as pool:
        driver, group = StoreDriver(store, postgres_fresh_url), Group(GroupKind.PROFILE, "shell")
        driver.session()
        assert len(set(pool.map(lambda n: driver.submit(run_id=f"r{n}").position, range(30)))) == 30
        assert len(set(pool.map(lambda n: store.pauses.pause_group(group, by=f"user{n}").by, range(6)))) == 1
        limits = list(range(1, 20))
        assert list(pool.map(lambda n: store.pauses.set_cap(group, n, by="me").max_active_runs, limits)) == limits


def test_url_options_set_timeouts_and_a_schema_beside_another_application(postgres_server):
    url = postgres_server.url(postgres_server.create(template="template0"))
    with psycopg.connect(url) as admin:
        admin.execute("CREATE TABLE sessions (id int); CREATE SCHEMA oah")
    with closing(open_store(url)) as store, pytest.raises(Broken) as error:
        store.migrate()
    assert "search_path" in error.value.hint
    with closing(open_store(f"{url}&options=-csearch_path%3Doah%20-c%20statement_timeout%3D45s")) as store:
        store.migrate()
        assert StoreDriver(store, url).session() == "s1"
        assert store.server_info()["statement_timeout"] == "45s"


def test_missing_schema_is_reported_with_its_fix(postgres_server):
    url = postgres_server.url(postgres_server.create(template="template0"))
    with closing(open_store(f"{url}&options=-csearch_path%3Doah")) as store, pytest.raises(Broken) as error:
        store.migrate()
    assert "CREATE SCHEMA" in error.value.hint


def test_silent_pooled_connection_is_replaced(postgres_url):
    with closing(open_store(postgres_url)) as store:
        with store._database.read() as connection:
            backend = connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()
        os.kill(backend, signal.SIGSTOP)
        try:
            assert [workspace.id for workspace in store.access.list_workspaces()] == ["default"]
        finally:
            os.kill(backend, signal.SIGCONT)


def test_doctor_names_the_transaction_that_holds_an_old_snapshot(postgres_url):
    with closing(open_store(postgres_url)) as store, psycopg.connect(postgres_url, application_name="report") as old:
        old.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM runs")
        assert [finding.check for finding in check_database_server(store.server_info())] == ["connection"]
        StoreDriver(store, postgres_url).behind.query(
            f"DO $$ BEGIN FOR n IN 0..{OLD_SNAPSHOT_TRANSACTIONS} LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$"
        )
        _, finding = check_database_server(store.server_info())
        assert f"pid {old.info.backend_pid} (user postgres, application 'report'" in finding.message


def test_owner_lookup_accepts_more_ids_than_a_statement_has_parameters(store_driver):
    store_driver.submit()
    store_driver.start()
    assert [owner.session_id for owner in store_driver.store.owners.get_owners([f"s{n}" for n in range(66_000)])] == [
        "s1"
    ]


@pytest.mark.parametrize("password", ["hunter%zz", "p@hunter/w", "hunter/w", "p@hunter"])
def test_unencoded_password_is_rejected_without_being_quoted(password):
    with pytest.raises(InvalidRequest) as error:
        open_store(f"postgresql://user:{password}@host/oah")
    assert "hunter" not in str(error.value) and "percent-encode" in error.value.hint


@pytest.mark.parametrize(("template", "schema"), [("template0", "mine"), ("oah_template", "public")])
def test_pgoptions_applies_but_does_not_hide_existing_tables(postgres_server, monkeypatch, template, schema):
    name = postgres_server.create(template=template)
    monkeypatch.setenv("PGOPTIONS", "-csearch_path=mine -cstatement_timeout=42s")
    with postgres_server.connect(name) as connection, closing(open_store(postgres_server.url(name))) as store:
        connection.execute("CREATE SCHEMA mine")
        store.migrate()
        assert store.server_info()["statement_timeout"] == "42s"
        assert connection.execute("SELECT schemaname FROM pg_tables WHERE tablename = 'runs'").fetchall() == [(schema,)]


@pytest.mark.parametrize(("options", "source"), [("", "session"), ("&options=-ctcp_keepalives_idle%3D7", "client")])
def test_server_probes_its_clients_unless_the_url_says_otherwise(postgres_url, options, source):
    # A Unix socket shows zero as each value, so this reads where they come from.
    query = "SELECT name, source FROM pg_settings WHERE name LIKE 'tcp\\_%%'"
    with closing(open_store(postgres_url + options)) as store, store._database.read() as connection:
        sources = dict(connection.exec_driver_sql(query).all())
    assert sources.pop("tcp_keepalives_idle") == source
    assert list(sources.values()) == ["session"] * 3
