"""Measure the CPU time of one small change, beside a shell script with git and the previous release.

Each change clones a new repository over HTTP, edits one line, runs a check, commits and pushes. OAH's time is that of
the worker with all of its processes, until it is quiet again. The git server is not counted on either side.
"""

import os
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from statistics import median

from benchmarks.previous_release import PROJECT, previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import cpu_seconds
from oah.testing.fleet import Fleet
from tests.compatibility.versions import PREVIOUS
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.servers_redis import RealServer, valkey_binary

FILES = 200
ROUNDS = 7
EDIT = "date +%N >> src/0.txt"
CHECK = "test -s src/0.txt"
SCRIPT = (
    f'git clone -q "$1" clone; cd clone; {EDIT}; {CHECK}; '
    "git -c user.name=a -c user.email=a@example.org commit -qam change; git push -q origin HEAD:refs/heads/change"
)
FIRST, LATER = "One change to a new repository", "A later pushed turn"
_QUIET_SECONDS = 0.02
"""The CPU time in half a second below which a worker counts as idle."""


class GitServer(ThreadingHTTPServer):
    """Serves the repositories in a directory with `git http-backend`."""

    def __init__(self, root: Path) -> None:
        super().__init__(("127.0.0.1", 0), _GitHandler)
        self.root = root
        self.url = f"http://127.0.0.1:{self.server_port}/"

    def add_repository(self) -> str:
        """Create a repository that shares no content with the others, and return its URL."""
        name = os.urandom(4).hex()
        files = {f"src/{number}.txt": os.urandom(1500).hex("\n", 40).encode() for number in range(FILES)}
        git(self.root, "clone", "-q", "--bare", str(create_repository(self.root / name, files)), f"{name}.git")
        return f"{self.url}{name}.git"


class _GitHandler(BaseHTTPRequestHandler):
    server: GitServer

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        env = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in self.headers.items()}
        env |= {"GIT_PROJECT_ROOT": str(self.server.root), "GIT_HTTP_EXPORT_ALL": "1", "REMOTE_USER": "bench"}
        env |= {"PATH_INFO": path, "QUERY_STRING": query, "REQUEST_METHOD": self.command}
        env |= {"CONTENT_TYPE": self.headers.get("Content-Type", ""), "PATH": os.defpath}
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n" + subprocess.check_output(["git", "http-backend"], env=env, input=body))

    do_POST = do_GET  # noqa: N815 - the base class looks for this name


@contextmanager
def deploy(source: Path, server: GitServer) -> Iterator[Fleet]:
    """Start the release whose package is in `source`, with one worker."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-", dir="/var/tmp")))
        redis = RealServer("valkey", valkey_binary())
        stack.callback(redis.remove)
        redis.start()
        env = {"PYTHONPATH": str(source), "OAH_WORKER__PROFILES": '["exec"]', "OAH_WORKER__REPOSITORIES": server.url}
        yield stack.enter_context(Fleet(root / "data", workers=1, redis_url=redis.url, lease_seconds=30, env=env))


def measure_change(fleet: Fleet, url: str) -> dict[str, float]:
    """Return the worker's CPU seconds for a new session's first pushed turn, and for its second."""
    client, results = fleet.client, {}
    session = client.create_session("exec", repository={"url": url, "check": CHECK})["id"]
    for name in (FIRST, LATER):
        before = _read_cpu_when_quiet(fleet)
        result = client.result(client.wait(client.submit(session, EDIT, publish={}), timeout=300))
        results[name] = _read_cpu_when_quiet(fleet) - before
        if result["error"] or result["warnings"] or not result["publication"]:
            raise RuntimeError(f"the change was not pushed cleanly: {result}")
    client.close_session(session)
    return results


def _read_cpu_when_quiet(fleet: Fleet) -> float:
    worker = [fleet.pids["worker-1"]]
    while True:
        before = cpu_seconds(worker)
        time.sleep(0.5)
        if (after := cpu_seconds(worker)) - before <= _QUIET_SECONDS:
            return after


def measure_script(url: str) -> float:
    """Return the CPU seconds of the same change by a script."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        env = {"PATH": os.defpath, "HOME": directory}
        process = subprocess.Popen(["sh", "-ec", SCRIPT, "sh", url], cwd=directory, env=env)
        _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise RuntimeError("the script failed")
    return usage.ru_utime + usage.ru_stime


def measure(*, quick: bool) -> Report:
    """Alternate the script and both releases, and report the medians. The first round only warms the workers."""
    machine = describe_machine()
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        server = stack.enter_context(GitServer(Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        sources = {"OAH": PROJECT, PREVIOUS: stack.enter_context(previous_source())}
        fleets = {name: stack.enter_context(deploy(source, server)) for name, source in sources.items()}
        for number in range(1 + (1 if quick else ROUNDS)):
            progress(f"round {number}")
            samples["script", FIRST].append(measure_script(server.add_repository()))
            for name, fleet in fleets.items():
                for kind, seconds in measure_change(fleet, server.add_repository()).items():
                    samples[name, kind].append(seconds)
    cpu = {key: median(values[1:]) for key, values in samples.items()}
    script = cpu["script", FIRST]
    rows: list[list[str | float | None]] = [
        [FIRST, cpu["OAH", FIRST], f"{cpu['OAH', FIRST] / script:.1f} ×"],
        [LATER, cpu["OAH", LATER], None],
        ["The script", script, None],
    ]
    compared: list[list[str | float]] = [
        [kind, cpu["OAH", kind], cpu[PREVIOUS, kind], f"{cpu['OAH', kind] / cpu[PREVIOUS, kind]:.2f} ×"]
        for kind in (FIRST, LATER)
    ]
    return Report(
        f"{table(['Measure', 'CPU, s', '÷ the script'], rows)}\n\n{machine}",
        comparison=table(["CPU, s", "OAH", f"OAH {PREVIOUS}", "Ratio"], compared),
    )
