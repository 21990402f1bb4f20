"""Follow the guide for Procfile platforms with foreman, PostgreSQL, Redis over TLS and a directory for each process."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import pytest

from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.servers.replicated import TcpServer
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(600)

SECTION = (ROOT / "docs/how-to/deploy.md").read_text().partition("## Procfile platforms")[2].partition("\n## ")[0]
SETTINGS, SETUP, TRIAL = re.findall(r"```sh\n(.*?)```", SECTION, re.DOTALL)
FORMATION = ("api", "controller", "worker")


class Platform:
    """Gives each process and each one-off command the platform's variables and an empty directory."""

    def __init__(self, directory, database_url, redis_url):
        self._directory = directory
        self._commands = 0
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self.env = dict(re.findall(r"^(\w+)=(.*)$", SETTINGS, re.MULTILINE))
        self.env |= {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "DATABASE_URL": database_url,
            "REDIS_URL": redis_url,
            "OAH_SECRETS_KEY": "dummy-" * 8,
            "OAH_API_URL": self.url,
            "OAH_API_HOST": "127.0.0.1",
            "OAH_WORKER__PROFILES": "shell",
            **{f"OAH_{name}__PORT": "0" for name in ("WORKER", "CONTROLLER")},
            **{f"OAH_WORKER__PRESSURE__{name}": "0" for name in ("LOAD", "MEMORY", "DISK")},
        }

    def _prepare(self):
        self._commands += 1
        directory = self._directory / str(self._commands)
        directory.mkdir()
        return {"cwd": directory, "env": self.env | {"HOME": str(directory)}, "stdin": subprocess.DEVNULL}

    def run(self, commands):
        return subprocess.run(["bash", "-ec", commands], **self._prepare(), capture_output=True, text=True, timeout=300)

    @contextmanager
    def start(self):
        with ExitStack() as stack:
            for name in FORMATION:
                port = self._port if name == "api" else free_port()
                options = self._prepare()
                command = ["foreman", "start", name, "-f", ROOT / "Procfile", "-d", options["cwd"], "-p", str(port)]
                process = stack.enter_context(subprocess.Popen([*command, "--timeout", "60"], **options))
                stack.callback(process.terminate)
            eventually(self._is_ready, within=180, every=0.5, description="a leader and a worker")
            yield

    def _is_ready(self):
        headers = {"authorization": f"Bearer {self.env['OAH_API_KEY']}"}
        try:
            response = httpx.get(f"{self.url}/v1/controller", headers=headers, trust_env=False)
        except httpx.TransportError:
            return False
        return response.is_success and response.json()["leader"] and response.json()["workers"]


@pytest.fixture
def platform(postgres_server, certificate, short_tmp):
    port = free_port()
    tls = f"--tls-port {port} --tls-auth-clients no --tls-cert-file {certificate[0]} --tls-key-file {certificate[1]}"
    redis = TcpServer(*tls.split())
    redis.start()
    try:
        database_url = postgres_server.url(postgres_server.create(template="template0"))
        yield Platform(short_tmp, database_url.replace("postgresql:", "postgres:"), f"rediss://127.0.0.1:{port}")
    finally:
        redis.remove()


def test_guide_works_and_each_omitted_step_is_reported(platform):
    forgotten = platform.run("oah db upgrade")
    assert forgotten.stderr.startswith("warning: ") and "--platform-env" in forgotten.stderr

    setup = platform.run(SETUP)
    assert setup.returncode == 0 and "warning" not in setup.stderr, setup.stderr
    platform.env["OAH_API_KEY"] = re.search(r"oahk_[\w-]+", setup.stdout)[0]

    untrusted = platform.run("oah doctor --direct --platform-env")
    assert (untrusted.returncode, "ssl_cert_reqs=none" in untrusted.stdout) == (1, True), untrusted.stdout
    platform.env["OAH_REDIS_URL"] = f"{platform.env['REDIS_URL']}?ssl_cert_reqs=none"

    blobs = {name: platform.env.pop(name) for name in ("OAH_BLOBS_URL", "OAH_HOMES_MODE")}
    with platform.start():
        found = platform.run("oah exec --agent shell 'echo hello'; oah doctor")
        assert re.search(r"warning +shared_blobs .*OAH_BLOBS_URL", found.stdout), found.stdout + found.stderr

    platform.env |= blobs
    with platform.start():
        trial = platform.run(f"{TRIAL}\noah doctor")
        assert trial.returncode == 0, trial.stdout + trial.stderr
