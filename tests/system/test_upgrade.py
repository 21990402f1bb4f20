"""Upgrade from each release: the package, a running deployment, and the scripts that were written for it."""

import base64
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from oah import __version__
from oah.adapters.mock_model import mock_model
from oah.adapters.sql.migrate import list_revisions
from oah.cli.supervisor.process import spawn_child
from oah.client import Client, KeyedSession
from oah.errors import OahError
from oah.services.maintenance.erasure import Eraser
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import RELEASES, run_cli, short_directory
from tests.compatibility.stored_watch import install_profile
from tests.compatibility.versions import COMMITS, PREVIOUS, list_versions
from tests.support.agents import acp_agent, continuing_agent, real_agents
from tests.support.agents.scripted_agent import reply
from tests.support.harnesses.api import SwitchablePort
from tests.support.harnesses.delegation import (
    AGENT,
    OTHER,
    Player,
    build_tool_command,
    finish_task,
    start_lead,
    start_worker,
)
from tests.support.harnesses.held_work import PATIENT, HeldWork
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.store_driver import RawDatabase, StoreDriver
from tests.support.harnesses.traffic import under_load
from tests.support.mocks.git_server import SSH, Server
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import git
from tests.support.servers.gitea import gitea_server
from tests.support.servers.shifted_clock import ShiftedRedis, shift_python
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).parents[2]
REPORTED_VERSIONS = {"0.2.0": "0.1.0"}
"""Releases that report another version than their own."""


@pytest.fixture(scope="module", params=COMMITS)
def release(request, tmp_path_factory):
    """Provide the source tree of a release, in a directory that is named after its version."""
    directory = tmp_path_factory.mktemp("release") / request.param
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", COMMITS[request.param]], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory


class Releases:
    """Starts processes from the released source tree while `old` is set, and from this one otherwise."""

    def __init__(self, directory):
        self.old = True
        self._directory = directory

    def __call__(self, words, *, lifeline, env, cwd):
        if not self.old:
            return warm()(words, lifeline=lifeline, env=env, cwd=cwd)
        old_env = {**env, "PYTHONPATH": str(self._directory), "OAH_WORKER__PRESSURE__LOAD": "0"}
        return spawn_child(words, lifeline=lifeline, env=old_env, cwd=self._directory)


@pytest.mark.parametrize("disks", ["same", "fresh"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_rolling_upgrade_and_rollback_lose_no_run_or_file(release, disks, postgres_server, redis7_server, tmp_path):
    """With fresh disks, each restarted worker starts with an empty data directory, like a pod of a Deployment."""
    redis7_server.reset()
    url = postgres_server.url(postgres_server.create(template="template0"))
    releases = Releases(release)
    data_dirs = {name: tmp_path / name for name in ("worker-1", "worker-2")}
    fleet = Fleet(
        tmp_path / "d",
        slots=2,
        database_url=url,
        redis_url=redis7_server.url,
        lease_seconds=30,
        env={"OAH_WORKER__DRAIN_GRACE_SECONDS": "60", "OAH_HOMES_MODE": "archived", "OAH_BLOBS_URL": "database://"},
        own={name: {"OAH_DATA_DIR": str(path)} for name, path in data_dirs.items()},
        starter=releases,
        ready_within=180,
    )

    def query(statement, *arguments):
        with psycopg.connect(url) as connection:
            return connection.execute(statement, arguments).fetchall()

    def replace(name, *, old=False):
        fleet.kill(name, signal.SIGTERM, reap=90)
        if disks == "fresh" and name in data_dirs:
            shutil.rmtree(data_dirs[name])
        releases.old = old
        fleet.restart(name)

    def move_all_sessions(source, target):
        fleet.client.cordon(source)
        [(now,)] = query("SELECT now()")
        recent = (
            "SELECT DISTINCT runs.session_id FROM run_attempts AS a JOIN runs ON runs.id = a.run_id"
            " WHERE a.outcome = 'completed' AND a.started_at > %s AND a.worker_id LIKE %s"
        )
        eventually(
            lambda: len(query(recent, now, f"{target}.%")) == len(traffic.runs),
            within=60,
            every=0.5,
            description=f"every session completes a run on {target}",
        )
        fleet.client.uncordon(source)

    def both_workers_complete_runs():
        """Sessions prefer the worker that has their files, so only a cordon makes them move."""
        fleet.wait_workers(within=90)
        move_all_sessions("worker-1", "worker-2")
        move_all_sessions("worker-2", "worker-1")

    with fleet, under_load(fleet, own_files=True) as traffic:
        last_released = (RELEASES / release.name / "migrations.txt").read_text().splitlines()[-1].split()[0]
        assert query("SELECT version_num FROM oah_schema_revision") == [(last_released,)]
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
        for name in ("worker-1", "controller", "api", "worker-2"):
            replace(name, old=True)
        traffic.advance()
        both_workers_complete_runs()


@pytest.mark.parametrize("release", ["0.4.0"], indirect=True)
def test_release_restores_repositories_until_they_are_shared_and_then_harms_none(release, redis7_server, short_tmp):
    redis7_server.reset()
    releases = Releases(release)
    server = Server(short_tmp, {"turns": b""})
    (short_tmp / "ssh").write_text(SSH)
    (short_tmp / "ssh").chmod(0o755)
    env = {
        "PATH": f"{short_tmp}:{os.defpath}",
        "OAH_HOMES_MODE": "archived",
        "OAH_BLOBS_DIR": str(short_tmp / "b"),
        "OAH_WORKER__REPOSITORIES": "ssh://",
        "OAH_RETENTION__SNAPSHOTS_DAYS": "1e-9",
        "OAH_RETENTION__EVERY_SECONDS": "0.5",
    }
    disk = short_tmp / "w"
    own = {"worker-1": {"OAH_DATA_DIR": str(disk)}}
    options = {"workers": 1, "lease_seconds": 30, "ready_within": 180}
    with Fleet(short_tmp / "d", redis_url=redis7_server.url, env=env, own=own, starter=releases, **options) as fleet:

        def create_session():
            return fleet.client.create_session("exec", repository={"url": f"ssh://127.0.0.1{server.path}"})["id"]

        def turn(session):
            run = fleet.client.wait(fleet.client.submit(session, "printf x >> turns; cat turns")["id"], timeout=120)
            return run["error"]["code"] if run["error"] else fleet.client.output(run["id"]).strip()

        def replace_worker(*, old, keep_disk=False):
            fleet.kill("worker-1", signal.SIGTERM, reap=90)
            if not keep_disk:
                shutil.rmtree(disk)
            releases.old = old
            fleet.restart("worker-1")

        run_cli(short_tmp, "db", "upgrade", **fleet.plan.env)
        replace_worker(old=False)
        private = create_session()
        assert turn(private) == "x"
        run_cli(short_tmp, "blobs", "share", "--yes", **fleet.plan.env)
        shared = create_session()
        assert [turn(private), turn(shared), turn(shared)] == ["xx", "x", "xx"]
        replace_worker(old=True)
        assert [turn(private), turn(shared)] == ["xxx", "home_unavailable"]
        replace_worker(old=False)
        assert [turn(private), turn(shared)] == ["xxxx", "xxx"]
        replace_worker(old=True, keep_disk=True)
        assert [turn(private), turn(shared)] == ["xxxxx", "xxxx"]
        assert [each["code"] for each in fleet.client.session(shared)["file_warnings"]] == ["files_not_saved"]
        replace_worker(old=False, keep_disk=True)
        assert turn(shared) == "xxxxx"
        replace_worker(old=False)
        assert [turn(private), turn(shared)] == ["xxxxxx", "xxxxxx"]


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_sleeping_run_keeps_its_approvals_across_an_upgrade_and_a_rollback(release, short_tmp):
    releases = Releases(release)
    continuing_agent.install(short_tmp)
    settings = {"OAH_WORKER__SLEEP_SECONDS": "1"}
    with Fleet(short_tmp, workers=1, lease_seconds=30, env=settings, starter=releases, ready_within=180) as fleet:

        def approve_on_the_other_release(attempt):
            def is_asleep():
                found = fleet.client.run(run)
                return found["attempt"] == attempt and (found["wait_reason"] or {}).get("asleep")

            eventually(is_asleep, within=60, every=0.2)
            fleet.kill("worker-1", signal.SIGTERM, reap=90)
            releases.old = not releases.old
            fleet.restart("worker-1")
            fleet.client.send_input(run, "yes")

        session = fleet.client.create_session(continuing_agent.NAME)["id"]
        commands = ["echo 1 >> log", "ASK echo 2 >> log", "ASK echo 3 >> log"]
        run = fleet.client.submit(session, json.dumps(commands))["id"]
        approve_on_the_other_release(attempt=1)
        approve_on_the_other_release(attempt=2)
        assert fleet.client.wait(run, timeout=120)["status"] == "completed"
        assert fleet.client.download_file(session, "log") == b"1\n2\n3\n"


@pytest.mark.parametrize("release", list_versions(since="0.5.0"), indirect=True)
def test_private_server_data_continues_after_an_upgrade_and_a_rollback(release):
    """This data is bound to its project's path and inode, so the release writes it here instead of into an archive."""
    with open_laptop() as laptop:
        git(laptop.repository, "commit", "-q", "--allow-empty", "-m", "start")
        turn = "printf x >> ~/turns; printf y >> turns; cat ~/turns turns"

        laptop.env["PYTHONPATH"] = str(release)
        assert release.name in laptop.oah("--version")
        assert laptop.exec("--agent", "shell", "--worktree", ".", turn).stdout == "xy\n"
        data_dir = laptop.oah("data", "path")
        assert data_dir.startswith(laptop.env["XDG_STATE_HOME"])

        del laptop.env["PYTHONPATH"]
        assert laptop.oah("data", "path") == data_dir
        assert laptop.exec("-c", turn).stdout == "xxyy\n"

        laptop.env["PYTHONPATH"] = str(release)
        assert laptop.exec("-c", turn).stdout == "xxxyyy\n"
        assert laptop.processes() == []


@pytest.mark.parametrize("release", list_versions(since="0.9.0"), indirect=True)
def test_worktree_that_a_release_applied_twice_is_applied_again_after_an_upgrade_and_a_rollback(release):
    def apply(command):
        laptop.exec("-c", command)
        laptop.oah("session", "apply", session)
        return {each.name: each.read_text().split() for each in laptop.repository.iterdir() if each.is_file()}

    with open_laptop() as laptop:
        laptop.write("repo/app", "a\nb\nc\nd\ne\n")
        git(laptop.repository, "add", "app")
        git(laptop.repository, "commit", "-qm", "start")
        laptop.env["PYTHONPATH"] = str(release)
        laptop.exec("--agent", "shell", "--worktree", ".", "true")
        session = git(laptop.repository, "branch", "--list", "oah/*", "--format=%(refname:lstrip=3)").strip()
        apply("sed -i s/a/first/ app; echo 1 > draft")
        assert apply("sed -i s/first/second/ app; echo 2 > kept").keys() == {"app", "draft", "kept"}

        del laptop.env["PYTHONPATH"]
        laptop.write("repo/app", "second\nb\nc\nd\nmine\n")
        files = apply("sed -i s/second/third/ app; rm draft")
        assert files == {"app": ["third", "b", "c", "d", "mine"], "kept": ["2"]}

        laptop.env["PYTHONPATH"] = str(release)
        assert apply("echo 3 > late") == {**files, "late": ["3"]}


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_direct_session_continues_after_an_upgrade_and_a_rollback(release):
    with open_laptop() as laptop, mock_model() as model:
        laptop.env |= real_agents.environment("claude-code-direct", model.url, laptop.home)
        laptop.env["PYTHONPATH"] = str(release)
        assert "using the agent claude-code-direct" in laptop.exec("first-prompt").stderr

        del laptop.env["PYTHONPATH"]
        assert "turns=2 " in laptop.exec("-c", "second-prompt").stdout

        laptop.env["PYTHONPATH"] = str(release)
        assert "turns=3 " in laptop.exec("-c", "third-prompt").stdout


@pytest.mark.parametrize("release", list_versions(since="0.8.0"), indirect=True)
def test_released_command_applies_a_child_after_each_task(release, site):
    def apply():
        env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(release), **site.command_env}
        command = [sys.executable, "-c", "from oah.cli.main import main; main()", "session", "apply", "ses_2"]
        subprocess.run(command, cwd=lead.turn.spec.cwd, env=env, check=True)

    lead = start_lead(site, repository=site.repository())
    finish_task(lead, "echo 1 > first; sed -i s/1/one/ app")
    apply()
    lead.shell("echo mine > own; sed -i s/5/five/ app")
    finish_task(lead, "cp own second; sed -i s/9/nine/ app")
    apply()
    assert lead.read("app").split()[::4] == ["one", "five", "nine"]
    assert [lead.read(name) for name in ("first", "second", "own")] == ["1\n", "mine\n", "mine\n"]
    lead.end()


@contextmanager
def roll_back(site, release, directory):
    """Replace the site's worker with a released deployment on a fresh disk, whose agents run lists of commands."""
    site.worker.close()
    (directory / "agents.d").mkdir()
    for name in (AGENT, OTHER):
        profile = continuing_agent.PROFILE.replace(f'"{continuing_agent.NAME}"', f'"{name}"')
        (directory / f"agents.d/{name}.toml").write_text(
            f"{profile}\n[options.permissions.ask]\n[options.delegate_to]\n"
        )
    settings = {"OAH_BLOBS_DIR": str(site.root / "blobs"), "OAH_HOMES_MODE": "archived", "OAH_AUTH": "off"}
    options = {"workers": 1, "lease_seconds": 30, "database_url": site.database_url, "wait": False}
    with (
        Fleet(directory, env=settings, starter=Releases(release), **options) as fleet,
        Client(fleet.url, "none") as old,
    ):
        fleet.wait_ready(within=180)
        yield old


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_lead_applies_a_childs_later_tasks_after_a_rollback(release, site, short_tmp):
    def run(session, command):
        old.execute(json.dumps([command]), session=session, timeout=180, check=True)

    def apply():
        run(site.session, f"{build_tool_command('wait')}; {build_tool_command('apply', name='parser')} > answer")
        answer = old.download_file(site.session, "answer")
        assert b"Merged" in answer and b"Conflicts" not in answer
        assert [each["unapplied"] for each in old.children(site.session)] == [False]
        return [old.download_file(site.session, name) for name in ("first", "file", "own")]

    lead = start_lead(site)
    lead.shell("git init -q; echo draft > own")
    finish_task(lead, "echo 1 | tee first > file")
    lead("apply", name="parser")
    lead.shell("echo mine >> own")
    finish_task(lead, "echo 2 >> file")
    lead("apply", name="parser")
    finish_task(lead, "echo 3 >> file")
    lead.end()
    assert site.result(lead.run)["code"] is None

    with roll_back(site, release, short_tmp) as old:
        assert apply() == [b"1\n", b"1\n2\n3\n", b"draft\nmine\n"]
        run("ses_2", "echo 4 >> file")
        assert b"+1\n+2\n+3\n+4\n" in old.session_diff("ses_2")
        assert apply() == [b"1\n", b"1\n2\n3\n4\n", b"draft\nmine\n"]

    RawDatabase(site.database_url).query("DELETE FROM dispatch_epochs WHERE number > 1")  # Back to the site's Redis.
    start_worker(site)
    site.submit()
    lead = Player(site)
    finish_task(lead, "echo 5 >> file")
    lead("apply", name="parser")
    assert lead.read("file") == "1\n2\n3\n4\n5\n"
    assert b"+mine" not in site.client.session_diff("ses_2"), "the child's whole change has the lead's edit"
    lead.end()


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_lead_its_children_and_templates_work_after_a_rollback(release, site, short_tmp):
    lead = start_lead(site, messages_from="related")
    lead.delegate().end(script="echo work > file")
    lead("wait")
    lead("send", to="parser", text="Thanks.")
    Player(site).end()
    lead("wait")
    lead.end()
    assert site.result(lead.run)["code"] is None
    template = {"agent": AGENT, "delegate_to": [OTHER], "messages_from": "related"}
    site.client.update_workspace("default", defaults=template)
    site.client.create_schedule("nightly", "@yearly", session=template, run={"input": "Lead."})

    with roll_back(site, release, short_tmp) as old:
        assert [run["status"] for run in old.runs()] == ["completed"] * 3
        assert b"+work" in old.session_diff("ses_2")
        for session in (site.session, "ses_2"):
            assert old.session_messages(session)
            assert old.execute('["echo old >> file"]', session=session, timeout=180)["error"] is None
        assert old.download_file("ses_2", "file") == b"work\nold\n"
        assert [each["name"] for each in old.children(site.session)] == ["parser"]
        assert old.create_session().items() >= template.items()
        assert old.trigger_schedule(old.schedules()[0]["id"])["run_id"]


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_updated_keyed_session_and_its_queued_runs_continue_after_a_rollback(release, site, short_tmp):
    def submit(value):
        ticket = KeyedSession("ticket-7", AGENT, update=True, env={"VALUE": value})
        return site.client.submit(ticket, prompt)

    prompt = json.dumps(["echo $VALUE >> log"])
    start_worker(site)
    first = submit("first")
    Player(site).end(script="echo start > log")
    site.result(first["id"])
    site.worker.close()
    submit("while-idle")
    pending = submit("while-busy")

    with roll_back(site, release, short_tmp) as old:
        run = old.execute(prompt, session=KeyedSession("ticket-7"), timeout=180, check=True)
        assert run["session_id"] == first["session_id"]
        assert old.download_file(run["session_id"], "log") == b"start\nwhile-idle\n" + b"while-busy\n" * 2
        assert "while-busy" not in json.dumps(old.run(pending["id"]))


def submit_with(site, value, **options):
    ticket = KeyedSession("ticket-7", AGENT, update=True, env={"VALUE": value})
    return site.client.submit(ticket, json.dumps(["echo $VALUE >> log"]), **options)


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_requeued_runs_keep_their_settings_after_a_rollback(release, site, short_tmp):
    start_worker(site)
    finished = submit_with(site, "finished")
    first = Player(site)
    interrupted, unstarted = (submit_with(site, value) for value in ("interrupted", "unstarted"))
    site.client.cancel_many([interrupted["id"], unstarted["id"]])
    latest = submit_with(site, "latest")
    first.end(script="touch log")
    Player(site).end()
    site.result(latest["id"])
    for run in (interrupted, finished, unstarted):
        site.client.requeue(run)
    assert Player(site).turn.env["VALUE"] == "interrupted"

    with roll_back(site, release, short_tmp) as old:
        assert old.wait(unstarted["id"], timeout=180)["status"] == "completed"
        assert old.download_file(finished["session_id"], "log").split() == [b"interrupted", b"finished", b"unstarted"]


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_released_suspect_completes_and_a_persons_budget_is_kept_after_a_rollback(release, site, short_tmp):
    start_worker(site)
    site.worker.close()
    run, driver = submit_with(site, "released"), StoreDriver(site.store, site.database_url)
    for _ in range(2):
        driver.start(run["session_id"])
        driver.recover(driver.owner(run["session_id"]))
    assert site.store.suspects.release_suspects("default", None, by="test") == 1
    budget = site.client.set_budget("default", period="day", max_tokens=100, per_person=True)

    with roll_back(site, release, short_tmp) as old:
        assert old.wait(run["id"], timeout=180)["status"] == "completed"
        assert old.download_file(run["session_id"], "log").split() == [b"released"]
        old.set_budget("default", period="day", max_tokens=1000)
    assert site.client.usage("default")["person_budget"] == budget["person_budget"] is not None


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_moved_and_scheduled_runs_keep_their_settings_after_a_rollback(release, site, short_tmp):
    start_worker(site)
    site.worker.close()
    moved = submit_with(site, "moved")
    own = KeyedSession("ticket-7", AGENT, env={"VALUE": "scheduled"})
    site.client.create_schedule("daily", "@yearly", run={"input": json.dumps(["echo $VALUE >> log"])}, session=own)
    scheduled = site.client.trigger_schedule("daily")["run_id"]
    session = site.client.fork_session(moved["session_id"], rewind=True)["id"]

    with roll_back(site, release, short_tmp) as old:
        assert old.wait(scheduled, timeout=180)["status"] == "completed"
        assert old.download_file(session, "log").split() == [b"moved", b"scheduled"]
        with pytest.raises(OahError, match="require_key"):
            old.trigger_schedule("daily")


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_erased_key_starts_empty_after_a_rollback_which_also_finishes_an_erasure(release, site, short_tmp):
    start_worker(site)
    runs = []
    for key in ("erased", "erasing", "neighbour"):
        runs.append(site.client.submit(KeyedSession(key, AGENT), "Work."))
        Player(site).end(reply(tree_empty=True), script=f"echo {key} > log")
        site.result(runs[-1]["id"])
    site.worker.await_empty()
    erased, erasing, neighbour = (run["session_id"] for run in runs)
    assert site.client.erase(key="erased")["state"] == "erased"
    resources, blobs = site.resources, SwitchablePort(site.resources.blobs)
    ports = {name: getattr(resources, name) for name in ("store", "broker", "clock", "ids", "telemetry")}
    eraser = Eraser(**ports, blobs=blobs)
    blobs.off()
    erasure = eraser.start(site.store.erasures.plan_erasure("default", [erasing]), None, cancel=False, by="test")

    with roll_back(site, release, short_tmp) as old:
        eventually(lambda: old.erasure(erasure.id)["state"] == "erased", within=60)
        assert {each["id"]: each["state"] for each in old.sessions()} == {neighbour: "open"}
        assert {each["subject"] for each in old.audit(action="session.erased")} == {erased, erasing}
        for key, log in (("erased", b"old\n"), ("erasing", b"old\n"), ("neighbour", b"neighbour\nold\n")):
            run = old.execute('["echo old >> log"]', session=KeyedSession(key, AGENT), timeout=180, check=True)
            assert old.download_file(run["session_id"], "log") == log

    assert len(site.store.sessions.list_sessions(None).items) == 3


PROVIDER_FAULTS = {
    "provider_authentication": "API error: 401",
    "provider_rate_limit": "API error: 429",
}


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_runs_that_breakers_hold_complete_after_a_rollback(release, short_tmp):
    def queue_backlog(code, message, **fields):
        (outages / code).write_text(message)
        for _ in range(10):
            session = fleet.client.create_session("coder", env={"CODER_API_KEY": f"dummy-{code}"}, **fields)
            fleet.client.submit(session, json.dumps([["call_provider", str(outages / code)], ["say", "done"]]))
        eventually(lambda: code in list_held().values(), within=180, every=0.5, description=f"a breaker for {code}")

    def list_held():
        reasons = {run["id"]: run["wait_reason"] or {} for run in fleet.client.runs(status="queued")}
        return {run: each["cause"] for run, each in reasons.items() if each.get("code") == "circuit_open"}

    outages = short_tmp / "outages"
    outages.mkdir()
    server = Server(short_tmp, {"README": b""})
    (short_tmp / "ssh").write_text(SSH.replace("\n", f"\n! cat {outages}/repository_* >&2 || exit 255\n", 1))
    (short_tmp / "ssh").chmod(0o755)
    (short_tmp / "d/agents.d").mkdir(parents=True)
    argv = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
    (short_tmp / "d/agents.d/coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
    env = {
        "PATH": f"{short_tmp}:{os.defpath}",
        "OAH_BREAKER_SECONDS": "1800",
        "OAH_WORKER__ISOLATION": "off",
        "OAH_WORKER__REPOSITORIES": "ssh://",
    }
    releases = Releases(release)
    releases.old = False
    with Fleet(
        short_tmp / "d", workers=1, slots=3, lease_seconds=30, env=env, starter=releases, ready_within=180
    ) as fleet:
        refusal = "ssh: connect to host 127.0.0.1 port 22: Connection refused"
        queue_backlog("repository_unreachable", refusal, repository={"url": f"ssh://127.0.0.1{server.path}"})
        for code, message in PROVIDER_FAULTS.items():
            queue_backlog(code, message)
        for name in ("controller", "worker-1", "api"):
            fleet.kill(name, signal.SIGTERM, reap=120)

        releases.old = True
        fleet.restart("api")
        fleet.wait_ready(within=180)
        held = list_held()
        assert set(held.values()) == {*PROVIDER_FAULTS, "repository_unreachable"}
        causes = [each["cause"] for each in fleet.client.problems() if "circuit breaker" in each["summary"]]
        assert sorted(causes) == sorted(set(held.values()))
        # The worker has failed all those runs too. The release ignores its breaker, and forgets it after 15 minutes.
        database = RawDatabase(fleet.plan.env["OAH_DATABASE_URL"])
        [(own,)] = database.query("SELECT id FROM breakers WHERE json_extract(circuit, '$.worker_id') IS NOT NULL")
        database.query("UPDATE breakers SET failed_at = failed_at - 900000000 WHERE id = ?", own)
        shutil.rmtree(outages)
        fleet.restart("controller")
        fleet.restart("worker-1")
        assert {fleet.client.wait(run, timeout=300)["status"] for run in held} == {"completed"}
        still_open = "SELECT id FROM breakers WHERE next_trial_at IS NOT NULL"  # From 0.10.0 on, a closed one stays.
        eventually(lambda: not database.query(still_open), description="the breakers to close")


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_worker_that_alone_fails_is_passed_over_across_an_upgrade_and_a_rollback(release, short_tmp):
    """The program of `worker-1` calls a provider that is unavailable, as if its DNS were broken."""

    def submit(count=6):
        prompt = json.dumps([["call_provider", str(short_tmp / "reachable")], ["say", "done"]])
        return [fleet.client.submit(fleet.client.create_session("coder")["id"], prompt)["id"] for _ in range(count)]

    def count_failures(runs):
        return [fleet.client.wait(run, timeout=300)["status"] for run in runs].count("failed")

    def work_until(statement):
        """Submit batches until a query has a result. Few of their runs may fail."""
        runs = []

        def has_result():
            runs.extend(submit())
            count_failures(runs)
            return database.query(statement)

        eventually(has_result, within=240, description=statement)
        assert count_failures(runs) <= slots + 5

    def replace_all(*, old, meanwhile=lambda: None):
        """Replace each process, and return the runs that were queued at that time."""
        fleet.client.pause("all")
        queued = submit(12)
        for name in ("worker-1", "worker-2", "controller", "api"):
            fleet.kill(name, signal.SIGTERM, reap=120)
        meanwhile()
        releases.old = old
        for name in ("api", "controller", "worker-2", "worker-1"):
            fleet.restart(name)
        fleet.wait_ready(within=180)
        fleet.client.resume("all")
        return queued

    slots = 2
    outage = short_tmp / "unreachable"
    outage.write_text("API error: 503")
    agent = f"{sys.executable} -I -S {acp_agent.__file__}"
    own = {}
    for name, command in (("worker-1", f"sed -u s,/reachable,/unreachable, | {agent}"), ("worker-2", agent)):
        (short_tmp / name).mkdir()
        (short_tmp / name / "coder").write_text(f"#!/bin/sh\n{command}\n")
        (short_tmp / name / "coder").chmod(0o755)
        own[name] = {"OAH_WORKER__PATH": f"{short_tmp / name}:{os.defpath}"}
    (short_tmp / "d/agents.d").mkdir(parents=True)
    (short_tmp / "d/agents.d/coder.toml").write_text('name = "coder"\nkind = "acp"\nargv = ["coder"]\n')
    env = {"OAH_BREAKER_SECONDS": "1800", "OAH_WORKER__ISOLATION": "off"}
    releases = Releases(release)
    with Fleet(
        short_tmp / "d", slots=slots, lease_seconds=30, env=env, own=own, starter=releases, ready_within=180
    ) as fleet:
        database = RawDatabase(fleet.plan.env["OAH_DATABASE_URL"])
        work_until("SELECT 1 FROM run_attempts WHERE outcome = 'released' AND worker_id LIKE 'worker-1.%'")

        assert count_failures(replace_all(old=False)) <= slots + 5
        own_breaker = "SELECT id FROM breakers WHERE next_trial_at AND json_extract(circuit, '$.worker_id') IS NOT NULL"
        work_until(own_breaker)

        assert count_failures(replace_all(old=True, meanwhile=outage.unlink)) == 0
        assert not [each for each in fleet.client.problems() if "circuit breaker" in each["summary"]]
        database.query("UPDATE breakers SET failed_at = failed_at - 900000000")
        eventually(lambda: not database.query("SELECT id FROM breakers"), description="the breakers to expire")


@pytest.mark.parametrize("release", ["0.5.0"], indirect=True)
def test_release_lists_a_direct_session_and_loses_nothing_of_it(release):
    with open_laptop() as laptop, mock_model() as model:
        laptop.env |= real_agents.environment("claude-code-direct", model.url, laptop.home)
        first = laptop.exec("--json", "first-prompt")
        run = json.loads(first.stdout)
        assert "using the agent claude-code-direct" in first.stderr

        laptop.env["PYTHONPATH"] = str(release)
        assert run["session_id"] in laptop.oah("session", "list", "--json")
        assert "first-prompt" in laptop.oah("run", "result", run["id"])
        # It has no worker for the profile, so it starts no further run.
        assert "start_timeout" in laptop.exec("-c", "--start-timeout", "1s", "unsent-prompt", code=1).stderr

        del laptop.env["PYTHONPATH"]
        assert "turns=2 " in laptop.exec("-c", "second-prompt").stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    subprocess.run([sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", directory, ROOT], check=True)
    return next(directory.glob("*.whl"))


def test_pip_upgrade_replaces_the_released_code(release, wheel, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path], check=True)
    python = tmp_path / "bin/python"
    install = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        python,
        "install",
        "-q",
        "--no-deps",
        "--no-compile",
        "--upgrade",
    ]
    for source, version in ((release, REPORTED_VERSIONS.get(release.name, release.name)), (wheel, __version__)):
        subprocess.run([*install, source], check=True)
        assert (
            subprocess.check_output([python, "-Ic", "import oah; print(oah.__version__)"], text=True) == version + "\n"
        )


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.mark.parametrize("server", ["released", "current"])
def test_script_for_a_release_keeps_working(release, server, gitea, short_tmp):
    """The released server proves that the script is right. The current one serves both the old and the new client."""
    starter = Releases(release)
    starter.old = server == "released"
    settings = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": f'["{gitea.url}/"]'}
    if release.name in list_versions(since="0.4.0"):
        continuing_agent.install(short_tmp)
        settings |= {"OAH_WORKER__SLEEP_SECONDS": "1", "OAH_WATCH__POLL_SECONDS": "1"}
    with Fleet(short_tmp, workers=1, lease_seconds=30, env=settings, starter=starter) as fleet:
        for client in (release,) if starter.old else (release, ROOT):
            env = {"PATH": os.environ["PATH"], "PYTHONPATH": client, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
            env |= {"GIT_URL": gitea.create({"README": b"shop\n"}).url, "GIT_TOKEN": gitea.token}
            script = [sys.executable, RELEASES / release.name / "script.py"]
            with short_directory() as cwd:
                done = subprocess.run(script, cwd=cwd, env=env, capture_output=True, text=True)
            assert done.returncode == 0, f"with the client in {client}: {done.stderr}"


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_held_work_stays_back_until_it_is_published_after_a_rollback(release, gitea, redis7_server, short_tmp):
    """Of each kind of held work, the release publishes one, and the other waits for the next upgrade."""

    def deploy(*, old):
        for name in ("worker-1", "controller", "api"):
            fleet.kill(name, signal.SIGTERM, reap=120)
        shutil.rmtree(disk)
        shutil.copytree(short_tmp / "d/agents.d", disk / "agents.d")
        releases.old = old
        for name in ("api", "controller", "worker-1"):
            fleet.restart(name)
        fleet.wait_ready(within=180)

    def hold_each_kind(suffix):
        return (
            shop.hold_for_a_writer(f"task-sensitive-{suffix}"),
            shop.keep_after_a_conflict(f"conflict-{suffix}"),
            shop.keep_after_a_cancel(f"cancel-{suffix}"),
            shop.queue_with_a_named_diff(f"named-{suffix}"),
            shop.hold_for_the_owner(f"task-preview-{suffix}"),
        )

    def run_without_a_push(sensitive, conflict, cancel, named, _):
        assert shop.publish(sensitive.session) == "publish_held"
        assert shop.publish(conflict.session) == "publish_conflict"
        fleet.client.resume_session(named.session)
        assert shop.wait(named.run)["error"]["code"] == "restriction_unknown"
        for each in (conflict, cancel, named):
            shop.run(each.session, f"grep {each.name} {each.name}")

    def publish_on_purpose(sensitive, conflict, cancel):
        assert shop.wait(shop.request(sensitive.number, f"push {sensitive.commit}"))["error"] is None
        merge = f"git -c user.name=a -c user.email=a@a.test merge -X ours --no-edit origin/oah/{conflict.session}"
        shop.run(conflict.session, merge, publish={})
        assert shop.publish(cancel.session) is None

    redis7_server.reset()
    disk = short_tmp / "w"
    for directory in (short_tmp / "d", disk):
        (directory / "agents.d").mkdir(parents=True)
        install_profile(directory)
    env = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": gitea.url, "OAH_WATCH__POLL_SECONDS": "1"}
    env |= {"OAH_HOMES_MODE": "archived", "OAH_BLOBS_DIR": str(short_tmp / "b"), "OAH_WORKER__PRESSURE__LOAD": "0"}
    options = {"workers": 1, "lease_seconds": 30, "ready_within": 180, "own": {"worker-1": {"OAH_DATA_DIR": str(disk)}}}
    releases = Releases(release)
    releases.old = False
    with Fleet(short_tmp / "d", redis_url=redis7_server.url, env=env, starter=releases, **options) as fleet:
        shop = HeldWork(fleet.client, gitea)
        early, late = hold_each_kind("early"), hold_each_kind("late")
        (*_, named, preview), (*_, late_named, paused) = early, late
        works = {*early, *late}
        for each in (preview, paused):
            shop.comment(each.number, "Write task-second")
            shop.read_comment(each.number, "nobody has asked to publish")
        # The upgrade guide's steps: find the previews, and pause a session whose preview must stay.
        tasks = {each["id"]: each["task"] for each in fleet.client.sessions(state="open", tasks=True)}
        assert [tasks[each.session]["state"] for each in (preview, paused)] == ["ready", "ready"]
        fleet.client.pause_session(paused.session)
        assert shop.list_pushed(works) == set()

        deploy(old=True)
        eventually(lambda: shop.list_pushed(works), **PATIENT, description="the release to push the preview")
        eventually(lambda: fleet.client.session_queue(paused.session), **PATIENT, description="the request's run")
        run_without_a_push(*early)
        run_without_a_push(*late)
        assert shop.list_pushed(works) == {preview}
        publish_on_purpose(*early[:3])
        assert shop.publish(named.session) is None
        assert shop.list_pushed(works) == set(early)

        deploy(old=False)
        assert shop.wait(shop.request(preview.number, "Write task-third"))["error"] is None
        [waiting] = fleet.client.session_queue(paused.session)
        fleet.client.resume_session(paused.session)
        assert shop.wait(waiting["id"])["error"]["code"] == "publish_unapproved"
        assert shop.list_pushed(works) == set(early)
        publish_on_purpose(*late[:3])
        fleet.client.requeue(late_named.run)
        assert shop.wait(late_named.run)["error"] is None
        assert shop.publish(paused.session) is None
        eventually(lambda: "task-second" in shop.repo.changes(paused.session), **PATIENT, description="the request")
        assert [each for each in works if not shop.is_on_its_branch(each)] == []


@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_keyed_conversation_lasts_through_deploys_and_a_rejected_message(release, agent, tmp_path):
    program = real_agents.PROGRAMS[real_agents.program_of(agent)]
    releases = Releases(release)
    env = {"PATH": real_agents.path(real_agents.package_of(agent)), "OAH_WORKER__PROFILES": f'["{agent}"]'}
    fleet = Fleet(tmp_path / "d", workers=1, lease_seconds=15, env=env, starter=releases, ready_within=180)

    def deploy(*, old):
        releases.old = old
        for name in ("worker-1", "controller", "api"):
            fleet.kill(name, signal.SIGTERM, reap=120)
            fleet.restart(name)
        fleet.wait_ready(within=120)

    def say(text, **options):
        model.requests.clear()
        return fleet.client.execute(text, session=ticket, timeout=300, **options)

    def model_got(*texts):
        return any(all(text in json.dumps(each.body) for text in texts) for each in model.requests)

    def lose_the_worker_once(question):
        asked.append(question)
        if len(asked) > 1:
            return "yes"
        fleet.kill("worker-1")
        fleet.restart("worker-1")
        return None

    with fleet, mock_model() as model:
        model.reject("forbidden-word")
        variables = real_agents.environment(agent, model.url, tmp_path)
        ticket = KeyedSession("ticket-7", agent, env=variables, instructions="Old rules.", permissions="all")
        say("first-message", check=True)

        deploy(old=False)
        ticket = KeyedSession(
            "ticket-7", agent, update=True, env=variables, instructions="New rules.", permissions="ask"
        )
        say("second-message", check=True)
        assert model_got("first-message", "New rules.")

        rejected = say("forbidden-word")
        assert f"oah session fork {rejected['session_id']} --rewind" in rejected["error"]["message"]
        assert say("harmless")["status"] == "failed"
        session = fleet.client.fork_session(rejected["session_id"], rewind=True)

        asked, call = [], program.call_shell("echo once >> log")
        options = {"on_question": lose_the_worker_once, "recovery": {"strategy": "requeue_all"}}
        say(model.plan(call, call, "Done."), check=True, **options)  # The plan repeats the call for the new worker.
        assert (len(asked), fleet.client.download_file(session, "log")) == (2, b"once\n")
        assert model_got("first-message", "second-message", "New rules.")

        deploy(old=True)
        ticket = KeyedSession("ticket-7")
        assert say("after-the-rollback", check=True)["session_id"] == session["id"]
        assert model_got("first-message", "New rules.", "after-the-rollback")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("agent", ["claude-code-direct", "codex-direct"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_key_keeps_its_first_message_and_attachment_for_90_days(release, agent, short_tmp):
    """The days end at the real time, so no file seems older than it is. Every period of retention has its default."""

    @contextmanager
    def on_day(day, *, disk, old=False):
        """Run retention, and then a deployment whose worker has this disk. The other disks are lost."""
        redis.shift((day - 90) * 86_400)
        env = shift_python(short_tmp / "python", days=day - 90) | {"OAH_HOMES_MODE": "archived"}
        env |= {"PATH": real_agents.path(real_agents.package_of(agent)), "OAH_WORKER__PROFILES": f'["{agent}"]'}
        env |= {"OAH_BLOBS_DIR": str(short_tmp / "blobs"), "OAH_WORKER__PRESSURE__LOAD": "0"}
        env["PYTHONPATH"] += f":{release if old else ROOT}"
        for other in set(short_tmp.glob("disk-*")) - {short_tmp / disk}:
            shutil.rmtree(other)
        own = {"worker-1": {"OAH_DATA_DIR": str(short_tmp / disk)}}
        options = {"workers": 1, "lease_seconds": 30, "ready_within": 180}
        with Fleet(short_tmp / "d", redis_url=redis.url, env=env, own=own, **options) as fleet:
            assert [each["version"] for each in fleet.client.workers()] == [release.name if old else __version__]
            run_cli(short_tmp, "db", "prune", **fleet.plan.env, OAH_REDIS_URL=redis.url)
            yield fleet.client

    def say(client, text, **options):
        model.requests.clear()
        return client.execute(text, session=ticket, timeout=300, **options)

    def reject(client):
        assert say(client, "forbidden-word")["status"] == "failed"

    def rewind(client):
        client.fork_session(client.sessions(key="ticket-7", state="open")[0], rewind=True)

    def list_inputs(client):
        return [run["input"] for run in client.runs()]

    redis = ShiftedRedis()
    redis.start()
    with ExitStack() as stack:
        stack.callback(redis.remove)
        model = stack.enter_context(mock_model())
        model.reject("forbidden-word")
        variables = real_agents.environment(agent, model.url, short_tmp / "config")
        ticket = KeyedSession("ticket-7", agent, env=variables, permissions="all")
        attachment = {"name": "first.bin", "data": base64.b64encode(b"attached-content\n\0").decode()}

        with on_day(0, disk="disk-1", old=True) as client:
            first = say(client, "first-message", attachments=[attachment], check=True)
            assert (datetime.now(UTC) - datetime.fromisoformat(client.run(first["id"])["created_at"])).days == 90
        with on_day(35, disk="disk-1", old=True) as client:
            assert list_inputs(client) == ["first-message"]
            say(client, "second-message", check=True)
        with on_day(40, disk="disk-1") as client:
            reject(client)
        with on_day(75, disk="disk-2") as client:
            assert list_inputs(client) == ["second-message", "first-message"]
            rewind(client)
            say(client, "third-message", check=True)
            reject(client)
        with on_day(90, disk="disk-3") as client:
            assert len(list((short_tmp / "blobs/homes").glob("*/*.snapshot"))) <= 2
            rewind(client)
            say(client, "fourth-message", check=True)
            known = max((json.dumps(each.body) for each in model.requests), key=len)
            assert all(f"{each}-message" in known for each in ("first", "second", "third", "fourth"))
            [path] = set(re.findall(r"file://(/[^)]+/first\.bin)", known))
            program = real_agents.PROGRAMS[real_agents.program_of(agent)]
            say(client, model.plan(program.call_shell(f"head -n 1 {path}", escalate=False), "Read."), check=True)
            assert "attached-content" in json.dumps(model.requests[-1].body)
