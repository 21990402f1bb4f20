"""PostgreSQL's lookup indexes are built beside writes, by one process at a time, and again after an interruption."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from click.testing import CliRunner

from oah.adapters.sql.lookup_indexes import LOOKUP_INDEXES
from oah.adapters.sql.store import open_store
from oah.cli.main import oah
from oah.errors import Unavailable
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver

WAITING_BUILD = """SELECT pid FROM pg_stat_progress_create_index
    WHERE datname = current_database() AND phase = 'waiting for writers before build'"""


def list_validity(driver):
    rows = driver.behind.query("SELECT indexrelid::regclass::text, indisvalid FROM pg_index")
    return [is_valid for name, is_valid in rows if name in LOOKUP_INDEXES]


def test_build_blocks_no_write_and_survives_a_rival_and_an_interruption(postgres_fresh_url):
    with closing(open_store(postgres_fresh_url)) as store, ThreadPoolExecutor(1) as threads:
        driver = StoreDriver(store, postgres_fresh_url)
        assert list_validity(driver) == [True] * len(LOOKUP_INDEXES), "a new database has them"
        driver.behind.query(f"DROP INDEX {', '.join(LOOKUP_INDEXES)}")
        with psycopg.connect(postgres_fresh_url) as writer:
            writer.execute("LOCK sessions IN ROW EXCLUSIVE MODE")
            build = threads.submit(store.build_indexes)
            [(pid,)] = eventually(lambda: driver.behind.query(WAITING_BUILD), within=60, every=0.05)
            driver.submit(driver.session())
            store.migrate()
            assert not store.build_indexes()
            driver.behind.query(f"SELECT pg_terminate_backend({pid})")
            with pytest.raises(Unavailable):
                build.result(60)
        assert list_validity(driver) == [False]
        eventually(store.build_indexes, within=60, every=0.1)
        assert list_validity(driver) == [True] * len(LOOKUP_INDEXES)


def test_failed_build_does_not_fail_the_upgrade(postgres_fresh_url, tmp_path):
    with psycopg.connect(postgres_fresh_url, autocommit=True) as connection:
        connection.execute("DROP INDEX IF EXISTS ix_runs_id_suffix; CREATE TABLE ix_runs_id_suffix ()")
    env = {"OAH_DATABASE_URL": postgres_fresh_url, "OAH_DATA_DIR": str(tmp_path)}
    result = CliRunner().invoke(oah, ["db", "upgrade"], env=env)
    assert result.exit_code == 0, result.output
    assert "an optional index was not built" in result.stderr
