"""Drill ten incidents: one alert names the culprit, the overview equals the API, and the runbook completes the runs."""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.dashboards.reader import read_stats
from tests.support.harnesses.on_call import PROFILE, VALID_KEY, open_drill, wait_for
from tests.support.servers.gitea import gitea_server
from tests.support.waiting import until_exists

pytestmark = pytest.mark.timeout(1800)


@pytest.fixture
def start_drill(short_tmp, tmp_path, postgres_fresh_url):
    """A factory for a deployment that has completed a few runs in each workspace."""
    with ExitStack() as stack:

        def start(**options):
            drill = stack.enter_context(open_drill(short_tmp / "d", tmp_path, postgres_fresh_url, **options))
            drill.expect_completed(drill.submit(1) + drill.submit(1, workspace="default"))
            return drill

        yield start


@pytest.fixture
def small_disk(short_tmp):
    path = short_tmp / "disk"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m,mode=700", "oah", path], check=True)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def test_broken_worker(start_drill):
    drill = start_drill(workers=3)
    drill.programs.install("worker-2", "coder", "exit 127")
    runs = []

    def has_met_a_run():
        runs.extend(drill.submit_backlog(8))
        drill.wait_for_statuses(runs)
        return drill.get("problems")["items"]

    wait_for(has_met_a_run)
    drill.expect_completed(runs)
    alert = drill.expect_alert("OahWorkerBroken", culprit="worker-2")
    drill.follow_runbook(alert, repair=lambda: drill.programs.install_agent("worker-2"))
    drill.expect_recovery(runs)


@pytest.mark.release
def test_rejected_key(start_drill):
    drill = start_drill()
    healthy_secrets = drill.client.secrets(workspace="default")
    drill.client.set_secret("MODEL_KEY", "revoked-key", workspace="shop")
    runs = drill.submit_backlog(12)
    drill.expect_completed(drill.submit(3, workspace="default"))
    alert = drill.expect_alert("OahProviderRefuses", culprit="MODEL_KEY", workspace="shop")
    drill.follow_runbook(alert, stdin=VALID_KEY)
    drill.expect_recovery(runs)
    assert drill.client.secrets(workspace="default") == healthy_secrets


@pytest.mark.release
def test_provider_outage(start_drill):
    drill = start_drill()
    drill.programs.provider.write_text("503")
    runs = drill.submit_backlog(16)
    alert = drill.expect_alert("OahProviderUnavailable", culprit="coder")
    drill.follow_runbook(alert, repair=lambda: drill.programs.provider.write_text(""))
    drill.expect_recovery(runs)


@pytest.mark.release
def test_expired_git_token(start_drill):
    with gitea_server() as gitea:
        drill = start_drill(env={"OAH_WORKER__REPOSITORIES": gitea.url})
        drill.client.set_secret("GIT_TOKEN", "0" * 40, workspace="shop")
        drill.client.set_repository("store", gitea.create({"a": b""}).url, secret="GIT_TOKEN", workspace="shop")
        runs = drill.submit_backlog(10, repository={"name": "store"})
        alert = drill.expect_alert("OahRepositoryRefuses", culprit="GIT_TOKEN", workspace="shop")
        drill.follow_runbook(alert, stdin=gitea.token)
        drill.expect_recovery(runs)


@pytest.mark.release
def test_full_disk(small_disk, start_drill):
    (small_disk / "agents.d").mkdir()
    (small_disk / "agents.d" / "coder.toml").write_text(PROFILE)
    storage = {"OAH_HOMES_MODE": "archived", "OAH_BLOBS_URL": "database://"}
    drill = start_drill(env=storage, own={"worker-1": {"OAH_DATA_DIR": str(small_disk)}})
    dump = small_disk / "core"
    dump.write_bytes(bytes(shutil.disk_usage(small_disk).free))
    wait_for(lambda: "disk" in drill.client.workers()[0]["pressure"])
    runs = drill.submit(8)
    alert = drill.expect_alert("OahPressure", worker="worker-1", resource="disk")
    drill.follow_runbook(alert, repair=dump.unlink)
    drill.expect_recovery(runs)


@pytest.mark.release
def test_flood(start_drill, tmp_path):
    drill = start_drill()
    first = drill.submit(2, agent="exec", text=until_exists(tmp_path / "first"))
    rest = drill.submit(60, agent="exec", text=until_exists(tmp_path / "rest"))
    drill.database.query("UPDATE runs SET queued_at = queued_at - interval '1 minute' WHERE status = 'queued'")
    drill.follow_runbook(drill.expect_alert("OahWorkspaceFlood", culprit="shop"))
    (tmp_path / "first").touch()
    drill.expect_completed(first)
    drill.expect_completed(drill.submit(2, workspace="default"))
    wait_for(lambda: not drill.prometheus.alerts())  # The capped backlog is intended.
    (tmp_path / "rest").touch()
    drill.expect_recovery(rest)


@pytest.mark.release
def test_pool_without_workers(start_drill):
    drill = start_drill(workers=2, scrapes_workers=False, own={"worker-2": {"OAH_WORKER__POOL": "gpu"}})
    drill.fleet.kill("worker-2", signal.SIGTERM, reap=120)
    runs = drill.submit(6, pool="gpu")
    alert = drill.expect_alert("OahLaneWithoutWorker", pool="gpu")
    drill.follow_runbook(alert, repair=lambda: drill.fleet.restart("worker-2"))
    drill.expect_recovery(runs)


@pytest.mark.release
def test_poison_run(start_drill, tmp_path):
    """Prometheus never sees the workers that die, or the one that quarantines the run."""
    drill = start_drill(scrapes_workers=False, env={"OAH_STALE_RUN_RECOVERY_MAX_ATTEMPTS": "1"})
    [poison] = drill.submit(1, agent="exec", text=until_exists(tmp_path / "fixed"))
    for attempt in (1, 2):
        wait_for(lambda attempt=attempt: drill.client.run(poison)["attempt"] == attempt)
        drill.fleet.kill("worker-1")
        drill.fleet.restart("worker-1")
    drill.expect_completed(drill.submit(4))
    alert = drill.expect_alert("OahQuarantine", workspace="shop")
    drill.follow_runbook(alert, repair=(tmp_path / "fixed").touch)
    drill.expect_recovery([poison])
    assert drill.prometheus.values("oah_finished_runs_quarantined_total") == [1]


@pytest.mark.release
def test_hung_agents(start_drill):
    drill = start_drill()
    drill.programs.provider.write_text("hang")
    runs = drill.submit(6)

    def is_reported_after_half_an_hour():
        for table, column in (("runs", "started_at"), ("run_events", "at"), ("session_owners", "heard_at")):
            drill.database.query(f"UPDATE {table} SET {column} = now() - interval '30 minutes'")
        return drill.list_alerts()

    wait_for(lambda: len(list(drill.programs.directory.glob("hung-*"))) == 2)
    wait_for(is_reported_after_half_an_hour)
    alert = drill.expect_alert("OahRunsSilent", culprit="coder")
    drill.follow_runbook(alert, repair=lambda: drill.programs.provider.write_text(""))
    drill.expect_recovery(runs)


@pytest.mark.release
def test_tools_missing_after_a_deploy(start_drill):
    drill = start_drill()
    runs = drill.submit(40, agent="exec", text="build-tool")
    assert drill.wait_for_statuses(runs) == {"failed"}
    alert = drill.expect_alert("OahRunsFailing", pool="default")
    drill.follow_runbook(alert, repair=lambda: drill.programs.install("worker-1", "build-tool", "true"))
    drill.expect_recovery(runs)


@pytest.mark.release
def test_totals_survive_fifty_single_use_workers_and_a_killed_leader(short_tmp, tmp_path, postgres_fresh_url):
    options = {"env": {"OAH_WORKER__SINGLE_USE": "true", "OAH_BLOBS_URL": "database://"}, "scrapes_workers": False}
    with open_drill(short_tmp / "d", tmp_path, postgres_fresh_url, controllers=2, **options) as drill:
        fleet = drill.fleet
        for number in range(1, 51):
            drill.expect_completed(drill.submit(1, workspace=("default", "shop")[number % 2]))
            fleet.kill("worker-1")
            if number == 25:
                [(leader, _)] = drill.prometheus.series("oah_leader == 1")
                is_first = leader["instance"].endswith(fleet.plan.own["controller"]["OAH_CONTROLLER__PORT"])
                fleet.kill("controller" if is_first else "controller-2")
            disk = short_tmp / str(number)
            shutil.copytree(fleet.data_dir / "agents.d", disk / "agents.d")
            fleet.children["worker-1"].spec.env["OAH_DATA_DIR"] = str(disk)
            fleet.restart("worker-1")
        drill.expect_true_overview()
        billed = sum(each["usage"]["cost_usd"] for each in json.loads(drill.run("oah usage --json"))["items"])
        stats = read_stats(drill.prometheus)
        assert (stats["Completed runs"], stats["Cost"]) == (50, billed) == (50, 12.5)
        assert len(drill.prometheus.values("count by (instance) (last_over_time(oah_usage_cost_usd_total[1h]))")) == 2
        assert drill.database.query("SELECT count(DISTINCT worker_id) FROM run_attempts") == [(50,)]
