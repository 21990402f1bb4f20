"""Install the chart in a namespace of a test cluster, and use the installation."""

import json

from oah.client import Client
from tests.support import eventually

SMALL = "api.replicas=1,controller.replicas=1,gateway.replicas=0,worker.replicas=1"
WRITE, READ = "echo work > f.txt; echo home > ~/h.txt", "cat f.txt ~/h.txt"


def until(probe, description):
    return eventually(probe, within=80, every=0.5, description=description)


class Installation:
    """OAH in a namespace of its own, with its own database, Redis and disks."""

    def __init__(self, plane, namespace, kubelet, stack, urls):
        self.urls = urls
        self.plane, self.namespace, self.kubelet, self._stack = plane, namespace, kubelet, stack
        self._key = None

    def kubectl(self, arguments):
        return self.plane.run(f"kubectl -n {self.namespace} {arguments}")

    def helm(self, arguments, values=None):
        return self.plane.run(f"helm -n {self.namespace} {arguments}", json.dumps(values))

    def deploy(self, values, extra=""):
        return self.helm(
            f"upgrade --install oah deploy/helm/oah -f - --set secret.existing=oah,{SMALL} {extra}", values
        )

    def secret(self, name, data):
        self.kubectl(f"create secret generic {name} " + " ".join(f"--from-literal={k}={v}" for k, v in data.items()))

    def pod(self, prefix):
        return until(lambda: self.kubelet.running(prefix), prefix)[-1]

    def await_rollout(self, workloads="deploy,sts"):
        self.kubectl(f"rollout status {workloads} --timeout=240s")
        api = self.pod("oah-api")
        self._key = self._key or api.exec("oah key create --name admin --scope admin --direct").stdout.strip()
        self.client = self._stack.enter_context(Client(api.url, self._key))

    def complete(self, session, text):
        run = self.client.wait(self.client.submit(session, text)["id"], timeout=240)
        assert run["status"] == "completed", run
        return run["id"]

    def output(self, session, text):
        return self.client.output(self.complete(session, text)).split()

    def doctor(self, prefix):
        findings = json.loads(self.pod(prefix).exec("oah doctor --direct --json").stdout)["findings"]
        return {each["check"]: each["level"] for each in findings}

    def check_isolation(self, session):
        """Another session reads neither this one's files nor the credentials of the worker and its init process."""
        work, home = self.output(session, f"{WRITE}; echo $PWD $HOME")
        search = f"cat {work}/f.txt {home}/h.txt 2>/dev/null; grep -ls OAH_DATABASE_URL /proc/[0-9]*/environ"
        other = self.client.create_session("shell")["id"]
        assert self.output(other, f"{search}; touch /tmp/mine && echo nothing") == ["nothing"]
        self.client.close_session(other)

    def check_artifacts(self, session):
        """The API serves a recording, and an output that is too long for the run's row."""
        run = self.complete(session, "seq -f %099g 12000")
        assert [int(word) for word in self.client.output(run).split()] == list(range(1, 12001))
        assert len(self.client.recording(run)) > 1_200_000
