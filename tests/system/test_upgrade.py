"""Upgrade the package, a running deployment and a script from the latest release, and local data from any."""

import base64
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

import httpx
import psycopg
import pytest
from click.testing import CliRunner

from oah import __version__
from oah.adapters.mock_model import mock_model
from oah.adapters.sql.migrate import list_revisions
from oah.cli.main import oah
from oah.cli.supervisor.process import spawn_child
from oah.client import KeyedSession
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import INTERFACE, run_cli, short_directory
from tests.compatibility.versions import COMMITS, PREVIOUS, list_versions
from tests.support.agents import continuing_agent, real_agents
from tests.support.checks import broker_audit
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.traffic import under_load
from tests.support.plugins.warm import warm
from tests.support.samples.file_trees import create_project, describe
from tests.support.samples.git_repos import git
from tests.support.servers.gitea import gitea_server
from tests.support.servers.shifted_clock import ShiftedRedis, shift_python
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).parents[2]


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


@pytest.mark.parametrize("renewed", [["worker-2"], ["api", "controller", "worker-2"]], ids=["old-api", "new-api"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_workers_of_two_releases_share_a_backlog(release, renewed, start_fleet, postgres_fresh_url, valkey_server):
    valkey_server.reset()
    releases = Releases(release)
    stores = {"database_url": postgres_fresh_url, "redis_url": valkey_server.url}
    fleet = start_fleet(slots=1, lease_seconds=30, starter=releases, **stores)
    client = fleet.client
    agents = {"a": "exec", "b": "noop", "c": "noop"}
    for name in agents:
        client.create_workspace(name)

    def submit(workspace, count):
        sessions = [client.create_session(agents[workspace], workspace=workspace)["id"] for _ in range(count)]
        return client.submit_many([{"session_id": each, "input": "true"} for each in sessions])

    def finish(runs):
        ended = [client.wait(run["id"], timeout=120) for run in runs]
        assert {(run["status"], run["attempt"]) for run in ended} == {("completed", 1)}
        return ended

    finish(submit("b", 100))  # The old release leaves its rings at different scores.
    client.pause("all")
    runs = [*submit("a", 40), *submit("b", 40)]
    releases.old = False
    for name in renewed:
        fleet.kill(name, signal.SIGTERM, reap=90)
        fleet.restart(name)
    fleet.children.wait_ready(within=60)
    fleet.wait_workers()
    runs += submit("c", 40)
    with valkey_server.client() as redis:
        eventually(lambda: sum(each["state"] == "ready" for each in broker_audit.sessions(redis).values()) == len(runs))
        ready = [each for key in redis.keys("oah:{0}:ready:default/*") for each in redis.zrange(key, 0, -1)]
        assert len(ready) == len(set(ready)) == len(runs)
    client.resume("all")
    first = sorted(finish(runs), key=lambda run: run["started_at"])[:60]
    shares = Counter(run["workspace_id"] for run in first)
    assert len(shares) == len(agents), shares


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_previous_release_neither_fires_nor_damages_a_webhooks_schedule(release, start_fleet):
    releases = Releases(release)
    fleet = start_fleet(workers=0, starter=releases)
    client, token = fleet.client, "dummy-token-of-the-sender"

    def restart_api(*, old):
        fleet.kill("api", signal.SIGTERM, reap=90)
        releases.old = old
        fleet.restart("api")
        fleet.children.wait_ready(within=90)

    def deliver(**body):
        headers = {"authorization": f"Bearer {token}"}
        return httpx.post(fleet.url + schedule["webhook_path"], json=body, headers=headers, trust_env=False)

    restart_api(old=False)
    client.set_secret("HOOK", token)
    template = {"run": {"input": "Look"}, "session": {"agent": "claude-code-direct"}}
    schedule = client.create_schedule("in", "@webhook", webhook={"secret": "HOOK", "key_from": "id"}, **template)
    assert [deliver(id=1).json()["outcome"] for _ in range(2)] == ["submitted", "repeated"]

    restart_api(old=True)
    client.create_schedule("tick", "* * * * * *", run={"input": "x"}, session={"agent": "noop"})
    eventually(lambda: client.schedule_firings("tick"), within=90, description="a pass of the old leader")
    assert deliver(id=2).status_code == 404
    assert [each["outcome"] for each in client.schedule_firings("in")] == ["submitted"]
    client.update_schedule("in", paused=True)
    fixed = {"session_id": client.create_session("noop")["id"], "run": {"input": "x"}}
    with httpx.Client(base_url=fleet.url, headers={"authorization": f"Bearer {fleet.key}"}, trust_env=False) as http:
        assert http.post("/v1/schedules/in/trigger").json()["code"] == "restriction_unknown"
        for change in ({"paused": False}, {"cron": "* * * * * *"}, {"input": "Other"}, fixed):
            assert http.patch("/v1/schedules/in", json=change, headers={"connection": "close"}).is_error, change

    restart_api(old=False)
    resumed = client.update_schedule("in", paused=False)
    assert resumed == schedule | {name: resumed[name] for name in ("updated_at", "last_at")}
    assert deliver(id=2).json()["outcome"] == "submitted"
    assert len(client.schedule_firings("in")) == 3


@pytest.mark.parametrize("old", ["api", "worker-1"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_transfers_work_with_an_old_server_or_worker(release, old, start_fleet, tmp_path):
    releases = Releases(release)
    fleet = start_fleet(workers=1, lease_seconds=30, env={"OAH_WORKER__PROFILES": "shell"}, starter=releases)
    client, new = fleet.client, "worker-1" if old == "api" else "api"
    fleet.kill(new, signal.SIGTERM, reap=90)
    releases.old = False
    fleet.restart(new)
    fleet.children.wait_ready(within=90)
    fleet.wait_workers(within=90)

    def cli(*words, code=0):
        result = CliRunner().invoke(oah, ["session", *map(str, words)], env=env)
        assert result.exit_code == code, result.output
        return result

    def run(session, script):
        ended = client.wait(client.submit(session, script), timeout=90)
        assert ended["status"] == "completed", client.output(ended["id"])
        return client.output(ended["id"]).split()

    env = {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
    tree = create_project(tmp_path / "in")
    pending, direct = (client.create_session("shell")["id"] for _ in range(2))
    run(direct, "mkdir -p blocked/plain many; ln -s /etc many/link; truncate -s 9M many/{1,2,3}")
    for session in (pending, direct):
        cli("upload", session, tree)
        cli("download", session, "in/plain", tmp_path / f"{session}.txt")
        assert (tmp_path / f"{session}.txt").read_text() == "plain"
    for session in (client.fork_session(direct)["id"], pending, direct):
        assert run(session, "find in -type f -perm -100") == ["in/bin/run"]
        cli("download", session, "in", tmp_path / session)
        assert describe(tmp_path / session) == describe(tree)

    assert "skipped many/link" in cli("download", direct, "many", tmp_path).stderr  # It needs a second page.
    assert len(list((tmp_path / "many").iterdir())) == 3
    archive = client.download_archive(direct, "many")
    assert subprocess.check_output(["tar", "-t"], input=archive).split() == [b"many/", b"many/1", b"many/2", b"many/3"]
    old_command = [Path(sys.executable).with_name("oah"), "session", "download", direct, "many", tmp_path / "old"]
    subprocess.run(old_command, env=os.environ | env | {"PYTHONPATH": str(release)}, check=True)
    assert len(list((tmp_path / "old").iterdir())) == 3
    assert "blocked/plain" in cli("upload", direct, tree, "blocked", code=4).output
    cli("download", direct, "missing", tmp_path, code=3)
    assert "in/bin/run" in cli("show", pending, "--conversation").stdout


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
        last_released = (INTERFACE / "migrations.txt").read_text().splitlines()[-1].split()[0]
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
def test_private_server_data_continues_after_an_upgrade(release):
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
        assert laptop.processes() == []


@pytest.mark.parametrize("release", list_versions(since="0.9.0"), indirect=True)
def test_worktree_that_a_release_applied_twice_is_applied_again_after_an_upgrade(release):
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


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_direct_session_continues_after_an_upgrade(release):
    with open_laptop() as laptop, mock_model() as model:
        laptop.env |= real_agents.environment("claude-code-direct", model.url, laptop.home)
        laptop.env["PYTHONPATH"] = str(release)
        assert "using the agent claude-code-direct" in laptop.exec("first-prompt").stderr

        del laptop.env["PYTHONPATH"]
        assert "turns=2 " in laptop.exec("-c", "second-prompt").stdout


PROVIDER_FAULTS = {
    "provider_authentication": "API error: 401",
    "provider_rate_limit": "API error: 429",
}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    subprocess.run([sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", directory, ROOT], check=True)
    return next(directory.glob("*.whl"))


@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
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
    for source, version in ((release, release.name), (wheel, __version__)):
        subprocess.run([*install, source], check=True)
        assert (
            subprocess.check_output([python, "-Ic", "import oah; print(oah.__version__)"], text=True) == version + "\n"
        )


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.mark.parametrize("server", ["released", "current"])
@pytest.mark.parametrize("release", [PREVIOUS], indirect=True)
def test_script_for_a_release_keeps_working(release, server, gitea, short_tmp):
    """The released server proves that the script is right. The current one serves both the old and the new client."""
    starter = Releases(release)
    starter.old = server == "released"
    settings = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": f'["{gitea.url}/"]'}
    continuing_agent.install(short_tmp)
    settings |= {"OAH_WORKER__SLEEP_SECONDS": "1", "OAH_WATCH__POLL_SECONDS": "1"}
    with Fleet(short_tmp, workers=1, lease_seconds=30, env=settings, starter=starter) as fleet:
        for client in (release,) if starter.old else (release, ROOT):
            env = {"PATH": os.environ["PATH"], "PYTHONPATH": client, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
            env |= {"GIT_URL": gitea.create({"README": b"shop\n"}).url, "GIT_TOKEN": gitea.token}
            script = [sys.executable, INTERFACE / "script.py"]
            with short_directory() as cwd:
                done = subprocess.run(script, cwd=cwd, env=env, capture_output=True, text=True)
            assert done.returncode == 0, f"with the client in {client}: {done.stderr}"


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
