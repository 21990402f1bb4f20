"""The systemd units run by the deployment guide, and reach PostgreSQL over TLS. Their listeners work on IPv6.

A container has no systemd, so bubblewrap and setpriv apply each unit's user, environment and restrictions.
"""

import ctypes
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import product
from pathlib import Path

import httpx
import psycopg
import pytest

from oah.client import Client
from tests.support.cluster.sandbox import PYTHON, SYSTEM
from tests.support.hosts.network import CLONE_NEWNET, ip
from tests.support.mocks.mock_slack import CHANNEL, MockSlack
from tests.support.servers.conda import conda_bin
from tests.support.servers.servers_redis import valkey_binary
from tests.support.source import ROOT
from tests.support.waiting import eventually

GUIDE = (ROOT / "docs/how-to/deploy.md").read_text()
SLACK_UNIT = ROOT / "deploy/systemd/oah-slack.service"
UNITS = sorted({*(ROOT / "deploy/systemd").glob("*.service")} - {SLACK_UNIT})
PROBE_PORTS = {"oah-api": 8787, "oah-controller": 8788, "oah-gateway": 8222, "oah-relay": 8791}
WORKER_PORT = 8789
NATS_PORT = 4222
HOSTS = ("OAH_API_HOST", "OAH_CONTROLLER__HOST", "OAH_GATEWAY__HOST", "OAH_BUS__HOST", "OAH_WORKER__HOST")
POSTGRES = "16"  # The wheel's server has no TLS.
# bubblewrap always sets NoNewPrivileges.
RESTRICTIONS = {("PrivateTmp", "yes"), ("ProtectHome", "yes"), ("ProtectSystem", "strict"), ("NoNewPrivileges", "yes")}
APPLIED = {"User", "Group", "Environment", "EnvironmentFile", "StateDirectory", "StateDirectoryMode", "ExecStart"}
SUPERVISION = {"KillMode", "TimeoutStopSec", "Restart", "RestartSec", "OOMPolicy", "OOMScoreAdjust"}
HIDING = {"InaccessiblePaths"}  # The environment files are not mounted here.
RAISED_LIMITS = {"TasksMax", "LimitNOFILE"}


def read_assignments(text):
    """Parse as systemd does: only a whole line can be a comment."""
    return re.findall(r"^(\w+)=(.*)$", text, re.M)


class Machine:
    """A host on which the guide's `useradd` has run, with this installation at /opt/oah."""

    def __init__(self, directory, bwrap, settings):
        self._directory = directory
        self._bwrap = bwrap
        self.files = {"/etc/oah/environment": settings}
        (directory / "etc").mkdir()
        for name in ("passwd", "group"):
            (directory / "etc" / name).touch()
            (directory / "etc" / name).chmod(0o644)
        shutil.copy("/etc/login.defs", directory / "etc")
        subprocess.run([*re.search(r"^useradd .*", GUIDE, re.M)[0].split(), "--prefix", directory], check=True)

    def command(self, unit, command=None):
        """Return the `args` and `env` with which systemd would start the unit."""
        section = re.search(r"\[Service\](.*)\[Install\]", unit.read_text(), re.S)[1]
        lines = read_assignments(section.replace("%H", "host").replace("%i", "9"))
        service = dict(lines)
        unknown = {line[0] for line in lines if line not in RESTRICTIONS}
        unknown -= APPLIED | SUPERVISION | HIDING | RAISED_LIMITS
        assert not unknown, "this test must learn to apply these directives"
        user, _, uid, gid, _, home, _ = (self._directory / "etc/passwd").read_text().split(":")

        env = {"USER": user, "HOME": home, "PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
        env.update(value.split("=", 1) for name, value in lines if name == "Environment")
        for name, path in lines:
            if name == "EnvironmentFile" and not path.startswith("-"):
                env.update(self.files[path])
        if "OAH_DATABASE_URL" in env:
            env["OAH_DATABASE_URL"] += f"?application_name={unit.stem}"
        command = re.sub(r"\$(\w+)", lambda found: env[found[1]], command or service["ExecStart"])

        state = self._directory / service["StateDirectory"]
        state.mkdir(int(service["StateDirectoryMode"], 8), exist_ok=True)
        os.chown(state, int(uid), int(gid))
        mounts = {path: path for path in (*SYSTEM, Path("/sys"))} | {Path("/opt/oah"): sys.prefix}
        mounts |= {Path("/etc", name): self._directory / "etc" / name for name in ("passwd", "group")}
        mounts |= {path: path for path in (*PYTHON, ROOT / "oah")}
        args = [self._bwrap, "--unshare-pid", "--die-with-parent", "--cap-add", "ALL", "--chdir", "/"]
        args += ["--proc", "/proc", "--dev", "/dev", "--perms", "1777", "--dir", "/tmp", "--dir", "/home"]
        args += ["--dir", "/var/lib", "--bind", state, f"/var/lib/{state.name}"]
        if ("PrivateTmp", "yes") in lines:
            args += ["--perms", "1777", "--tmpfs", "/tmp"]
        for target, source in mounts.items():
            args += ["--dir", target.parent, "--ro-bind", source, target]
        if ("ProtectHome", "yes") in lines and home.startswith("/home/"):
            args += ["--perms", "0000", "--dir", home]  # This checkout may be in another home.
        if ("ProtectSystem", "strict") in lines:
            args += ["--remount-ro", "/"]
        args += ["setpriv", "--inh-caps=-all", "--init-groups"]
        args += [f"--reuid={service['User']}", f"--regid={service['Group']}"]
        return {"args": [*args, *shlex.split(command)], "env": env}


@pytest.fixture
def bwrap():
    """Install the programs, and then move this thread to a network on which the default ports are free."""
    conda_bin(f"postgresql={POSTGRES}", for_all_users=True)
    program = conda_bin("bubblewrap") / "bwrap"
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as before:
        assert libc.unshare(CLONE_NEWNET) == 0
        try:
            ip("link set lo up")
            yield program
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


@pytest.fixture
def database(bwrap, certificate, short_tmp):
    """A superuser's connection to a server that offers TLS without requiring it. The role `oah` owns a database."""
    programs = conda_bin(f"postgresql={POSTGRES}", for_all_users=True)
    shutil.chown(short_tmp, "nobody")
    data = short_tmp / "postgres"
    subprocess.run([programs / "initdb", "-NU", "postgres", "-E", "UTF8", data], user="nobody", cwd="/", check=True)
    for source, name in zip(certificate, ("server.crt", "server.key"), strict=True):
        shutil.chown(shutil.copy(source, data / name), "nobody")
    command = [programs / "postgres", "-D", data, "-k", data, "--ssl=on", "--fsync=off"]
    with subprocess.Popen(command, user="nobody", cwd="/") as server:
        try:
            eventually(lambda: subprocess.call([programs / "pg_isready", "-qh", data]) == 0, within=60, every=0.2)
            with psycopg.connect(host=str(data), user="postgres", autocommit=True) as connection:
                connection.execute("CREATE ROLE oah LOGIN")
                connection.execute("CREATE DATABASE oah OWNER oah")
                yield connection
        finally:
            server.send_signal(signal.SIGQUIT)


def is_ready(port):
    with suppress(httpx.TransportError):
        return httpx.get(f"http://127.0.0.1:{port}/readyz", trust_env=False, verify=False).is_success
    return False


@pytest.mark.timeout(900)
def test_every_unit_works_and_uses_tls(bwrap, database, tmp_path):
    shared = re.search(r"```sh\n(.*?)# With more than one machine", GUIDE, re.S)[1]
    settings = dict(read_assignments(re.sub("(?<=@)db|(?<=//)redis", "127.0.0.1", shared.replace("…", "x" * 44))))
    settings |= dict.fromkeys(HOSTS, "::") | {"OAH_WORKER__ADVERTISE": "::1"}
    with ExitStack() as stack:
        redis = stack.enter_context(subprocess.Popen([valkey_binary(), "--bind", "127.0.0.1"], cwd=tmp_path))
        stack.callback(redis.kill)
        machine = Machine(tmp_path, bwrap, settings | {"OAH_WORKER__PRESSURE__LOAD": "0"})
        for unit in UNITS:
            process = stack.enter_context(subprocess.Popen(**machine.command(unit)))
            stack.callback(process.kill)
        for name, port in PROBE_PORTS.items():
            eventually(partial(is_ready, port), within=90, every=0.5, description=f"{name} is ready")

        create_key = re.search(r"`(oah key create .*?)`", GUIDE)[1]
        output = subprocess.check_output(**machine.command(UNITS[0], f"/opt/oah/bin/{create_key}"), text=True)
        client = stack.enter_context(Client("http://127.0.0.1:8787", re.search(r"oahk_\S+", output)[0]))
        eventually(lambda: len(client.workers()) == 2, within=90, every=0.5)
        for address in product(("::1", "127.0.0.1"), (*PROBE_PORTS.values(), WORKER_PORT, NATS_PORT)):
            socket.create_connection(address).close()
        run = client.submit(client.create_session("shell")["id"], "true")
        assert client.wait(run["id"], timeout=180)["status"] == "completed"

        slack = stack.enter_context(closing(MockSlack()))
        client.update_workspace("default", defaults={"agent": "shell"})
        connection = {
            "OAH_API_URL": "http://127.0.0.1:8787",
            "OAH_API_KEY": client.create_key("slack", workspace="default")["secret"],
        }
        machine.files["/etc/oah/slack"] = slack.env | connection | {"SLACK_OPTIONS": f"--channel {CHANNEL}"}
        stack.callback(stack.enter_context(subprocess.Popen(**machine.command(SLACK_UNIT))).kill)
        slack.await_socket()
        slack.await_posts(slack.mention("true"), "2", within=180)

        query = "SELECT application_name, ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'oah'"
        seen = set()

        def all_connected():
            seen.update(database.execute(query))
            return {name for name, _ in seen} >= {unit.stem for unit in UNITS}

        eventually(all_connected, within=30)
        assert [name for name, has_tls in seen if not has_tls] == []
