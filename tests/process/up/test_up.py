"""Test `oah up` end to end, including client commands and Ctrl-C."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import psutil
import pytest

from benchmarks.deployment import responds_ok
from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.harnesses.up import OAH, Up

pytestmark = [pytest.mark.process, pytest.mark.expensive]


Start = Callable[..., Up]


@pytest.fixture
def start(short_tmp: Path) -> Iterator[Start]:
    started: list[Up] = []

    def begin(*args: str, env: dict[str, str] | None = None) -> Up:
        up = Up(short_tmp / "d", *args, env=env)
        started.append(up)
        return up

    yield begin
    for up in started:
        left = up.descendants() if up.process.poll() is None else []
        if up.process.poll() is None:
            up.process.kill()
            up.process.wait(60)
        for process in left:
            if process.is_running():
                process.kill()


def _gone(processes: list[psutil.Process]) -> bool:
    return not [p for p in processes if p.is_running() and p.status() != psutil.STATUS_ZOMBIE]


def _mentioning(data_dir: Path) -> list[str]:
    """Return process command lines that mention the data directory."""
    lines = [" ".join(p.info["cmdline"] or []) for p in psutil.process_iter(["cmdline"])]
    return [line for line in lines if str(data_dir) in line]


ASK = """
import asyncio, json, nats, os

async def main():
    nc = await nats.connect(os.environ["OAH_NATS_URL"], token=os.environ["OAH_RUN_KEY"], connect_timeout=30)
    made = json.loads((await nc.request("$mq9.AI.MAILBOX.CREATE", b"{}", timeout=30)).data)
    await nc.publish("$mq9.AI.MAILBOX.MSG." + made["mail_id"], b"from inside")
    mails = await nc.subscribe("$mq9.AI.MAILBOX.MSG." + made["mail_id"])
    print((await mails.next_msg(timeout=30)).data.decode())
    await nc.close()

asyncio.run(main())
"""
"""Agent script that uses the gateway address and run key from its environment."""


def test_up_serves_runs_and_cleans_up_on_ctrl_c(start: Start, short_tmp: Path) -> None:
    up = start("--workers", "2", "--slots", "2")
    up.wait_for("ready: http://127.0.0.1:")
    session = up.oah("session", "create", "--agent", "shell")
    assert session.returncode == 0, session.stderr
    done = up.oah("run", "submit", session.stdout.strip(), "echo hello from $((40 + 2))", "--wait")
    assert (done.returncode, done.stdout) == (0, "hello from 42\n"), done.stderr
    (short_tmp / "ask.py").write_text(ASK)
    ask_command = f"{sys.executable} {short_tmp / 'ask.py'}"
    done = up.oah("run", "submit", session.stdout.strip(), ask_command, "--wait")
    assert (done.returncode, done.stdout) == (0, "from inside\n"), done.stderr
    up.wait_workers("worker-1", "worker-2")
    assert up.oah("doctor").returncode == 0
    assert (up.data_dir / "admin.key").stat().st_mode & 0o777 == 0o600
    before = up.descendants()
    assert len(before) >= 4
    up.ctrl_c()
    assert up.process.wait(30) == 0, "\n".join(up.lines[-40:])
    eventually(lambda: _gone(before), within=15, description="all processes gone")
    eventually(
        lambda: not _mentioning(up.data_dir), within=15, description="the private server and its keeper are gone"
    )
    up.wait_for("stopped")
    assert not up.has_printed("killed after the grace period")


def test_script_under_fail_runs_once_across_a_restart(start: Start) -> None:
    env = {"OAH_WORKER__DRAIN_GRACE_SECONDS": "0"}
    up = start("--workers", "1", env=env)
    up.wait_for("ready: ")
    session = up.client.create_session("shell")["id"]
    run = up.client.submit(session, "echo x >> lines; echo written; sleep 600", recovery={"strategy": "fail"})["id"]
    next(event for event in up.client.stream(run) if event.type == "run.output")
    up.ctrl_c()
    assert up.process.wait(60) == 0, "\n".join(up.lines[-40:])

    up = start("--workers", "1", env=env)
    up.wait_for("ready: ")
    count = up.oah("run", "submit", session, "wc -l < lines", "--wait")
    assert (count.stdout, up.client.run(run)["error"]["code"]) == ("1\n", "worker_drained")
    up.ctrl_c()
    assert up.process.wait(60) == 0


SCALES = {
    "OAH_LEASE_SECONDS": "6",
    "OAH_SCALE__EVERY_SECONDS": "0.5",
    "OAH_SCALE__DOWN_COOLDOWN_SECONDS": "0",
    "OAH_SCALE__MEMORY_SECONDS": "0",
    "OAH_WORKER__HEARTBEAT_SECONDS": "1",
}


@pytest.mark.release
def test_up_restarts_crashed_worker_and_autoscales(start: Start, short_tmp: Path) -> None:
    up = start("--workers", "1..2", "--slots", "1", env=SCALES)
    up.wait_for("ready: ")
    up.wait_workers("worker-1")
    worker = up.child("worker", "run", "--name", "worker-1")
    assert worker is not None
    worker.kill()
    up.wait_for("worker-1 ended with SIGKILL")
    again = eventually(lambda: up.child("worker", "run", "--name", "worker-1"), within=15)
    assert again.pid != worker.pid
    with up.client as client:
        gates = [short_tmp / "gate-1", short_tmp / "gate-2"]
        runs = []
        for gate in gates:
            os.mkfifo(gate)
            runs.append(client.submit(client.create_session("shell")["id"], f"cat {gate}")["id"])
        up.wait_for("1 more, 2 workers now: worker-2")
        eventually(
            lambda: {client.run(run)["status"] for run in runs} == {"running"}, within=30, description="both run"
        )
        for gate in gates:
            gate.write_text("over\n")
        for run in runs:
            assert client.wait(run, timeout=40)["status"] == "completed"
            assert len(client.attempts(run)) == 1
        up.wait_for("1 fewer, 1 workers now: ")
        outcomes = [each["outcome"] for each in client.scale_decisions()]
        assert outcomes[0] in ("draining", "scaled") and outcomes[-1] == "scaled"
    up.ctrl_c()
    assert up.process.wait(30) == 0


@pytest.mark.release
def test_one_server_serves_every_port_restarts_and_starts_jobs_on_demand(start: Start) -> None:
    ports = {"controller": free_port(), "gateway": free_port()}
    env = {"OAH_CONTROLLER__PORT": str(ports["controller"]), "OAH_GATEWAY__PROBE_PORT": str(ports["gateway"])}
    up = start("--workers", "0", env={**env, "OAH_LEASE_SECONDS": "6"})
    up.wait_for("ready: http")
    assert "already running" in up.oah("up").stderr
    assert not [each for each in psutil.Process(up.process.pid).memory_maps() if "pydantic" in each.path]
    up.child("server", "--gateway").kill()
    up.wait_for("server ended with SIGKILL")
    key = {"Authorization": f"Bearer {(up.data_dir / 'admin.key').read_text().strip()}"}
    for service, port in {"api": up.port, **ports}.items():
        url = f"http://127.0.0.1:{port}"
        eventually(lambda url=url: responds_ok(f"{url}/readyz", timeout=5), within=90)
        assert f'process="{service}"' in httpx.get(f"{url}/metrics", headers=key, trust_env=False, timeout=60).text

    assert not up.has_printed("child=jobs-1")
    with up.client as client:
        client.requeue_many(filter={"recovery_state": "quarantined"})
        [job] = client.jobs()
        assert client.wait_job(job, timeout=90)["state"] == "completed"
    up.wait_for("child=jobs-1")
    up.ctrl_c()
    assert up.process.wait(60) == 0


@pytest.mark.release
def test_the_second_ctrl_c_does_not_wait_for_a_long_run(start: Start) -> None:
    up = start("--workers", "1", env={"OAH_WORKER__DRAIN_GRACE_SECONDS": "300"})
    up.wait_for("ready: ")
    with up.client as client:
        run = client.submit(client.create_session("shell")["id"], "sleep 280")["id"]
        eventually(lambda: client.run(run)["status"] == "running", within=30, description="the run runs")
    before = up.descendants()
    up.ctrl_c()
    up.wait_for("stopping: ")
    with pytest.raises(subprocess.TimeoutExpired):
        up.process.wait(2)
    up.ctrl_c()
    assert up.process.wait(30) == 0
    eventually(lambda: _gone(before), within=15, description="all processes gone, agents too")


@pytest.mark.release
def test_children_end_when_the_parent_is_killed(start: Start) -> None:
    up = start("--workers", "1")
    up.wait_for("ready: ")
    children = psutil.Process(up.process.pid).children()
    assert len(children) == 2
    up.process.kill()
    eventually(lambda: _gone(children), within=30, description="the server and the worker end by themselves")


def test_api_port_conflict_fails_immediately(short_tmp: Path) -> None:
    import socket

    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = str(taken.getsockname()[1])
        command = [*OAH, "up", "--data-dir", str(short_tmp / "d"), "--port", port]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 4
    assert done.stderr.startswith("error: cannot listen on")
    assert done.stderr.count("\n") == 1


def test_gateway_port_conflict_fails_immediately(short_tmp: Path) -> None:
    import socket

    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        ports = ["--port", str(free_port()), "--gateway-port", str(taken.getsockname()[1])]
        command = [*OAH, "up", "--data-dir", str(short_tmp / "d"), *ports]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 4
    assert "--no-gateway" in done.stderr
    assert done.stderr.count("\n") == 1


@pytest.mark.release
def test_invalid_settings_fail_without_restart(start: Start, short_tmp: Path) -> None:
    up = start("--workers", "0", env={"OAH_DATABASE_URL": "mysql://nonsense"})
    assert up.process.wait(60) == 2
    up.wait_for("cannot run with these settings")
    up.wait_for("unsupported database URL 'mysql://nonsense'")
    assert not up.has_printed("restarting in")


def run_in_shell(up, command):
    up.wait_for("ready: http")
    with up.client as client:
        run = client.submit(client.create_session("shell")["id"], command)["id"]
        assert client.wait(run, timeout=120)["status"] == "completed"
        return client.output(run).strip()


@pytest.mark.release
def test_agents_are_found_on_the_users_path(start, tmp_path):
    program = tmp_path / "my-agent"
    program.write_text("#!/bin/sh\necho found\n")
    program.chmod(0o755)
    up = start("--workers", "1", env={"PATH": f"{tmp_path}:{os.environ['PATH']}"})
    assert run_in_shell(up, "my-agent") == "found"


@pytest.mark.release
@pytest.mark.parametrize(
    "patch",
    ["vars(os).pop('pidfd_open', None)", "def refuse(*_): raise OSError(38, 'no')\nos.pidfd_open = refuse"],
    ids=["missing-in-python", "missing-in-kernel"],
)
def test_workers_run_without_pidfd_open(start, tmp_path, patch):
    (tmp_path / "sitecustomize.py").write_text(f"import os\n{patch}\n")
    up = start("--workers", "1", env={"PYTHONPATH": str(tmp_path)})
    assert run_in_shell(up, "echo hello") == "hello"


@pytest.mark.release
def test_up_is_not_ready_while_workers_crash(start, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(
        "import os\ndef fail(*_): raise OSError(22, 'no')\nos.pidfd_open = fail\n"
    )
    up = start("--workers", "1", env={"PYTHONPATH": str(tmp_path)})
    assert up.process.wait(180) != 0
    up.wait_for("worker-1 failed to start")
    assert not up.has_printed("ready: http")
