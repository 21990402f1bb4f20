"""Upgrade from release 0.1.0 under load, one process at a time."""

import signal
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from oah.adapters.sql.migrate import list_revisions
from oah.cli.supervisor.process import spawn_child
from oah.testing.fleet import Fleet
from tests.support.traffic import under_load
from tests.support.waiting import eventually
from tests.support.warm import warm

pytestmark = pytest.mark.timeout(600)

RELEASE = "66030c2"


class Releases:
    """Starts processes from the released source tree while `old` is set, and from this one otherwise."""

    def __init__(self, directory):
        self.old = True
        self._directory = directory
        directory.mkdir()
        archive = subprocess.check_output(["git", "archive", RELEASE, "oah"], cwd=Path(__file__).parents[2])
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)

    def __call__(self, words, *, lifeline, env, cwd):
        if not self.old:
            return warm()(words, lifeline=lifeline, env=env, cwd=cwd)
        old_env = {**env, "PYTHONPATH": str(self._directory), "OAH_WORKER__PRESSURE__LOAD": "0"}
        return spawn_child(words, lifeline=lifeline, env=old_env, cwd=self._directory)


def test_rolling_upgrade_loses_and_doubles_no_run(postgres_server, redis7_server, tmp_path):
    redis7_server.reset()
    url = postgres_server.url(postgres_server.create(template="template0"))
    releases = Releases(tmp_path / "release")
    fleet = Fleet(
        tmp_path / "d",
        slots=2,
        database_url=url,
        redis_url=redis7_server.url,
        lease_seconds=30,
        env={"OAH_WORKER__DRAIN_GRACE_SECONDS": "60"},
        starter=releases,
        ready_within=180,
    )

    def query(statement, *arguments):
        with psycopg.connect(url) as connection:
            return connection.execute(statement, arguments).fetchall()

    def replace(name, *, old=False):
        fleet.kill(name, signal.SIGTERM, reap=90)
        releases.old = old
        fleet.restart(name)

    def both_workers_complete_runs():
        [(now,)] = query("SELECT now()")
        recent = "SELECT DISTINCT worker_id FROM run_attempts WHERE outcome = 'completed' AND started_at > %s"
        eventually(lambda: len(query(recent, now)) == 2, within=40, every=0.5, what="both workers complete runs")

    with fleet, under_load(fleet) as traffic:
        assert query("SELECT version_num FROM alembic_version") == [("0005",)], "the release created the schema"
        subprocess.run(
            [sys.executable, "-c", "from oah.cli.main import main; main()", "db", "upgrade"],
            env=fleet.plan.env,
            cwd=tmp_path,
            check=True,
        )
        assert query("SELECT version_num FROM oah_schema_revision") == [(list_revisions()[-1],)]
        replace("worker-1")
        both_workers_complete_runs()
        replace("controller")
        replace("api")
        replace("worker-2", old=True)  # an old pod restarts in the middle of the rollout
        traffic.advance()
        both_workers_complete_runs()
        replace("worker-2")
        both_workers_complete_runs()
