"""Install OAH on the cluster that `make test-pods` names, with a model and a forge on this machine."""

import contextlib
import json
import os
import re
import shlex
import socket
import socketserver
import subprocess
import sys
import threading
from pathlib import Path
from urllib.parse import urlsplit

import yaml

from oah.cli.supervisor.stack import free_port
from oah.client import Client
from tests.support import eventually
from tests.support.cluster import guide
from tests.support.gitea import gitea_server
from tests.support.mock_llm import mock_model
from tests.support.source import ROOT

KEY = "sk-dummy-4f9a1c07e2b85d36"
WAIT = 300


def until(probe):
    return eventually(probe, within=WAIT, every=1)


def _copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def exposed(url):
    """Yield the URL at which pods reach a server on this machine's loopback interface."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", urlsplit(url).port)) as upstream:
                threading.Thread(target=_copy, args=(self.request, upstream), daemon=True).start()
                _copy(upstream, self.request)

    address = os.environ["OAH_TEST_ADDRESS"]
    with socketserver.ThreadingTCPServer((address, 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{address}:{server.server_address[1]}"
        finally:
            server.shutdown()


class Release(contextlib.ExitStack):
    """The release `oah`, sized for two cores."""

    def __init__(self, directory):
        super().__init__()
        self._directory = directory
        self._registry = os.environ["OAH_TEST_REGISTRY"]
        self._port = free_port()
        self._env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": os.path.abspath(os.environ["OAH_TEST_KUBECONFIG"]),
            "OAH_API_URL": f"http://127.0.0.1:{self._port}",
        }
        (directory / "deploy").symlink_to(ROOT / "deploy")

    def shell(self, command, text=""):
        done = subprocess.run(
            ["bash", "-c", command], cwd=self._directory, env=self._env, input=text, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def follow_guide(self):
        """Run the guide's commands, and return the repository that should now have a pull request."""
        assert not self.shell("kubectl get namespace oah --ignore-not-found"), "the cluster is already in use"
        self.callback(self.shell, "kubectl delete namespace oah --ignore-not-found --wait=false")
        self.model = self.enter_context(mock_model())
        self.model_url = self.enter_context(exposed(self.model.url))
        self.forge = self.enter_context(gitea_server())
        self.forge_url = self.enter_context(exposed(self.forge.url))
        repository = self.forge.create({"README.md": b"A shop\n"})
        (self._directory / "oah-values.yaml").write_text(self.adapt(guide.EVALUATION_VALUES))

        install, create_key, forward, *others = guide.commands("Get a first pull request")
        self._install = install
        self.set_pools({})
        self._env["OAH_API_KEY"] = self.shell(f"{create_key}; printenv OAH_API_KEY").strip()
        self._forward(forward)
        self.admin = self.connect(self._env["OAH_API_KEY"])
        prompt = shlex.quote('[[use:Write {"file_path": "hello.txt", "content": "hi"}]]')
        for command in map(self.adapt, others):
            typed = {"ANTHROPIC_API_KEY": KEY, "GIT_TOKEN": self.forge.token}.get(command.split()[3], "")
            ours = command.replace("team/shop", f"bot/{repository.name}").replace('"Create hello.txt"', prompt)
            self.shell(ours, typed)
        return repository

    def adapt(self, text):
        """Replace the manual's example addresses."""
        replacements = {
            "images.example.com": self._registry,
            "postgres:17": f"{self._registry}/stores:test",
            "https://git.example.com": self.forge_url,
            "https://api.anthropic.com": self.model_url,
        }
        return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text)

    def set_pools(self, pools):
        """Install or upgrade the release, with these pools besides the guide's."""
        stores = f"{self._registry}/stores:test"
        values = {
            "image": {"tag": "test"},
            "evaluation": {"postgresImage": stores, "valkeyImage": stores},
            "api": {"replicas": 1},
            "controller": {"replicas": 1, "scaling": {"downWindow": 2, "downCooldownSeconds": 5}},
            "gateway": {"enabled": False},
            "worker": {"resources": {"requests": {"cpu": "100m"}}},
            "pools": pools,
        }
        extra = shlex.quote(os.path.abspath(os.environ.get("OAH_TEST_VALUES", os.devnull)))
        self.shell(f"{self._install} -f - -f {extra}", yaml.safe_dump(values))

    def _forward(self, command):
        argv = command.replace("8787 &", f"{self._port}:8787").split()
        log = self._directory / "port-forward.log"
        process = self.enter_context(subprocess.Popen(argv, env=self._env, stdout=self.enter_context(log.open("w"))))
        self.callback(process.terminate)
        until(lambda: "Forwarding" in log.read_text())

    def connect(self, key):
        return self.enter_context(Client(self._env["OAH_API_URL"], key))

    def add_team(self, name):
        """Return the client of a new workspace that has bound keys for both agents, and the forge's token."""
        self.admin.create_workspace(name)
        for secret in ("ANTHROPIC_API_KEY", "OPENAI_API_KEY"):
            self.admin.set_secret(secret, KEY, origin=self.model_url, workspace=name)
        self.admin.set_secret("GIT_TOKEN", self.forge.token, workspace=name)
        return self.connect(self.shell(f"oah key create --name {name} --workspace {name}").strip())

    def pods(self, pool):
        listed = json.loads(self.shell(f"kubectl -n oah get pods -l pool={pool} -o json"))["items"]
        return {each["metadata"]["name"]: each for each in listed}

    def workers(self, pool):
        return {each["name"]: each for each in self.admin.workers() if each["pool"] == pool}
