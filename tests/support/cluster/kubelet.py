"""A stand-in kubelet for one namespace. It runs readiness probes, but does not restart containers."""

import contextlib
import ipaddress
import secrets
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import httpx
import psutil

from tests.support.cluster.sandbox import PodSandbox


class RunningPod:
    """Runs the init containers and then the main container."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        (self.container,) = sandbox.spec["containers"]
        self.log = sandbox.directory / "log"
        self.reported = None
        self.is_deleted = False
        self._pending = [*sandbox.spec.get("initContainers", ()), self.container]
        self._kill_at = None
        self._start_next()

    @property
    def url(self):
        port = next(each["containerPort"] for each in self.container["ports"] if each["name"] == "http")
        return f"http://{self.sandbox.address}:{port}"

    def phase(self):
        if self.process.poll() == 0 and self._pending and self._kill_at is None:
            self._start_next()
        return {None: "Running", 0: "Succeeded"}.get(self.process.returncode, "Failed")

    def terminate(self, grace):
        if self._kill_at is None:
            self._kill_at = time.monotonic() + grace
            self.send(signal.SIGTERM)
        elif time.monotonic() > self._kill_at:
            self.send(signal.SIGKILL)

    def send(self, signum):
        """Signal tini, the child of the sandbox's process 1."""
        with contextlib.suppress(psutil.NoSuchProcess):
            for init in psutil.Process(self.process.pid).children() if self.process.poll() is None else ():
                for child in init.children():
                    child.send_signal(signum)

    def exec(self, command):
        """Run a command with the container's environment, user and volumes, like `kubectl exec`."""
        return subprocess.run(**self.sandbox.command(self.container, command.split()), capture_output=True, text=True)

    def _start_next(self):
        with self.log.open("a") as log:
            command = self.sandbox.command(self._pending.pop(0))
            self.process = subprocess.Popen(
                **command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )


class Kubelet:
    """A context manager. A volume claim is the directory `disks / claim`. `oah-api` resolves to a ready API pod."""

    def __init__(self, plane, namespace, disks, mounts):
        self.disks = disks
        self.agent_bins = []
        self._plane, self._path = plane, f"/api/v1/namespaces/{namespace}/pods"
        self._hosts = disks / "hosts"
        self._hosts.touch()
        self.mounts = mounts | {"/etc/hosts": self._hosts}
        self._addresses = ipaddress.ip_network(
            f"127.{1 + secrets.randbelow(250)}.{secrets.randbelow(256)}.0/24"
        ).hosts()
        self._pods = {}
        self._probes = httpx.Client(trust_env=False, timeout=10)
        self._stop = threading.Event()
        self._executor = ThreadPoolExecutor(1)

    def __enter__(self):
        self._loop = self._executor.submit(self._run)
        return self

    def __exit__(self, *error):
        self._stop.set()
        for pod in list(self._pods.values()):
            pod.send(signal.SIGKILL)
        self._executor.shutdown()
        self._probes.close()
        for pod in self._pods.values():
            pod.process.kill()
            pod.process.wait()
            print(f"--- {pod.sandbox.name}\n{pod.log.read_text()[-3000:]}")
        self._loop.result()

    def running(self, prefix):
        """Return the live pods whose names start with `prefix`, oldest first."""
        if self._loop.done():
            self._loop.result()
        return [
            pod
            for pod in list(self._pods.values())
            if pod.sandbox.name.startswith(prefix) and pod.process.poll() is None
        ]

    def probe(self, pod):
        """Return the response to the pod's readiness probe, or None."""
        with contextlib.suppress(httpx.TransportError):
            if "readinessProbe" in pod.container:
                return self._probes.get(pod.url + pod.container["readinessProbe"]["httpGet"]["path"])
        return None

    def _run(self):
        while not self._stop.wait(1):
            self._tick()

    def _tick(self):
        for document in self._plane.get(self._path)["items"]:
            self._sync(document)

    def _admit(self, document):
        """Bind a pod to this node, and return whether it can start."""
        name, uid = document["metadata"]["name"], document["metadata"]["uid"]
        binding = {"metadata": {"name": name, "uid": uid}, "target": {"kind": "Node", "name": "node"}}
        return self._plane.http.post(f"{self._path}/{name}/binding", json=binding).is_success

    def _sync(self, document):
        metadata, http = document["metadata"], self._plane.http
        name, uid = metadata["name"], metadata["uid"]
        if uid not in self._pods:
            if not self._admit(document):
                return
            sandbox = PodSandbox(
                self._plane,
                document,
                str(next(self._addresses)),
                self.disks,
                mounts=self.mounts,
                agent_bins=self.agent_bins,
            )
            self._pods[uid] = RunningPod(sandbox)
        pod = self._pods[uid]
        phase = pod.phase()
        if "deletionTimestamp" not in metadata:
            self._report(pod, phase)
        elif phase == "Running":
            pod.terminate(metadata["deletionGracePeriodSeconds"])
        else:
            pod.is_deleted = True
            http.request(
                "DELETE", f"{self._path}/{name}", json={"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
            )

    def _report(self, pod, phase):
        response, name = self.probe(pod), pod.sandbox.name
        ready = response is not None and response.is_success
        if pod.reported == (phase, ready):
            return
        if ready and name.startswith("oah-api"):
            self._hosts.write_text(f"127.0.0.1 localhost oah-gateway\n{pod.sandbox.address} oah-api\n")
        status = self._build_status(pod, phase, ready)
        headers = {"Content-Type": "application/merge-patch+json"}
        if self._plane.http.patch(f"{self._path}/{name}/status", json={"status": status}, headers=headers).is_success:
            pod.reported = (phase, ready)

    def _build_status(self, pod, phase, ready):
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": datetime.now(UTC).isoformat()}
        return {"phase": phase, "podIP": pod.sandbox.address, "conditions": [condition]}
