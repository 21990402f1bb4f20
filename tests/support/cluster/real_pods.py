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
from prometheus_client.parser import text_string_to_metric_families

from oah.adapters.mock_model import mock_model
from oah.cli.supervisor.stack import free_port
from oah.client import Client
from tests.support import eventually
from tests.support.cluster import guide
from tests.support.servers.gitea import gitea_server
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE

KEY = "sk-dummy-4f9a1c07e2b85d36"
WAIT = 300
INSTALL, CREATE_KEY, FORWARD, *FIRST_STEPS = guide.commands("Get a first pull request")
ON_DEMAND = {"minimum": 0, "spares": 0}
# A session's own /tmp is stored in the data directory. Without namespaces, it is the container's.
FIND_HOLD = "find /tmp /var/lib/oah -ignore_readdir_race -name held"


def until(probe):
    return eventually(probe, within=WAIT / PATIENCE, every=1)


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
        self.model_url = self.forge_url = "http://127.0.0.1:1"  # Only `follow_guide` starts these servers.
        (directory / "deploy").symlink_to(ROOT / "deploy")

    def shell(self, command, text=""):
        done = subprocess.run(
            ["bash", "-c", command], cwd=self._directory, env=self._env, input=text, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def install(self, pools, **options):
        """Install the release as the guide does, and connect to it. The options are those of `set_pools`."""
        assert not self.shell("kubectl get namespace oah --ignore-not-found"), "the cluster is already in use"
        self.callback(self._remove)
        self.set_pools(pools, **options)
        self._env["OAH_API_KEY"] = self.shell(f"{CREATE_KEY}; printenv OAH_API_KEY").strip()
        self._forwarding = self.enter_context(contextlib.ExitStack())
        self.forward()
        self.admin = self.connect(self._env["OAH_API_KEY"])

    def _remove(self):
        """A busy pod would use its whole grace period."""
        self.shell("kubectl delete namespace oah --ignore-not-found --wait=false")
        remaining = "kubectl -n oah delete pods --all --now >&2; kubectl get namespace oah --ignore-not-found"
        until(lambda: not self.shell(remaining))

    def follow_guide(self):
        """Run the guide's commands, and return the repository that should now have a pull request."""
        self.model = self.enter_context(mock_model())
        self.model_url = self.enter_context(exposed(self.model.url))
        self.forge = self.enter_context(gitea_server())
        self.forge_url = self.enter_context(exposed(self.forge.url))
        repository = self.forge.create({"README.md": b"A shop\n"})
        self.install({})
        prompt = shlex.quote('[[use:Write {"file_path": "hello.txt", "content": "hi"}]]')
        for command in map(self.adapt, FIRST_STEPS):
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

    def set_pools(self, pools, *, wait=True, chart="deploy/helm/oah", image=None):
        """Install or upgrade the release, with these pools besides the guide's. `image` replaces both of its images."""
        (self._directory / "oah-values.yaml").write_text(self.adapt(guide.EVALUATION_VALUES))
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
        if image is not None:
            values["image"]["repository"] = f"{self._registry}/{image}"
            values["worker"]["image"] = {"repository": f"{self._registry}/{image}"}
        extra = shlex.quote(os.path.abspath(os.environ.get("OAH_TEST_VALUES", os.devnull)))
        command = INSTALL.replace("deploy/helm/oah", str(chart)).removesuffix("" if wait else " --wait")
        self.shell(f"{command} -f - -f {extra}", self.adapt(yaml.safe_dump(values)))

    def forward(self):
        """Forward the API's port. An upgrade that replaces the API's pod ends that, so call it again afterwards."""
        stack = self._forwarding
        stack.close()
        until(lambda: len(self._list_pods("app.kubernetes.io/component=api")) == 1)
        argv = FORWARD.replace("8787 &", f"{self._port}:8787").split()
        log = self._directory / "port-forward.log"
        process = stack.enter_context(subprocess.Popen(argv, env=self._env, stdout=stack.enter_context(log.open("w"))))
        stack.callback(process.terminate)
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
        return self._list_pods(f"pool={pool}")

    def _list_pods(self, selector):
        listed = json.loads(self.shell(f"kubectl -n oah get pods -l {selector} -o json"))["items"]
        return {each["metadata"]["name"]: each for each in listed}

    def metric(self, name, *, pod=None, **labels):
        """Return the sum of a metric's series with these labels, from a worker's pod or from the controllers."""
        pods = [pod] if pod else self._list_pods("app.kubernetes.io/component=controller")
        paths = (f"/api/v1/namespaces/oah/pods/{each}:{8789 if pod else 8788}/proxy/metrics" for each in pods)
        texts = (self.shell(f"kubectl get --raw {path}") for path in paths)
        samples = (each for text in texts for family in text_string_to_metric_families(text) for each in family.samples)
        return sum(each.value for each in samples if each.name == name and labels.items() <= each.labels.items())

    def doctor(self):
        """Return the report of `oah doctor`, without its line breaks."""
        return " ".join(self.shell("oah doctor || true").split())

    def workers(self, pool):
        return {each["name"]: each for each in self.admin.workers() if each["pool"] == pool}


class Script:
    """A session of the agent `shell`. `run` is its latest run."""

    def __init__(self, release, pool):
        self._release = release
        self.client = release.admin
        self.id = self.client.create_session("shell", pool=pool)["id"]

    def submit(self, command, **options):
        self.run = self.client.submit(self.id, command, **options)["id"]
        return self

    def hold(self, command, **options):
        """Start a run that executes the command, and then waits in this pod until `release` is called."""
        wait = "touch /tmp/held; while [ -e /tmp/held ]; do sleep 0.5; done"
        self.submit(f"[ -e first ] || {{ {command}; hostname > first; {wait}; }}; cat *.txt", **options)
        until(lambda: self.inside(FIND_HOLD))
        return self

    def release(self):
        self.inside(f"{FIND_HOLD} -delete")
        return self

    def inside(self, command, container="worker"):
        return self._release.shell(f"kubectl -n oah exec {self.pod} -c {container} -- sh -c {shlex.quote(command)}")

    def result(self):
        self.client.wait(self.run, timeout=WAIT)
        return self.client.result(self.run)

    def output(self):
        """Return the output of a run that must complete without a warning."""
        result = self.result()
        assert (result["status"], result["warnings"]) == ("completed", []), result
        return result["output"].strip()

    @property
    def attempts(self):
        return self.client.attempts(self.run)

    @property
    def pod(self):
        return until(lambda: self.attempts)[-1]["worker_id"].partition(".")[0]

    @property
    def wait_reason(self):
        return self.client.run(self.run)["wait_reason"]

    def close(self):
        self.client.close_session(self.id)
