"""Measure what the worker's proxy adds to a warm turn, and its memory with many streams and a large download.

    python -m benchmarks.proxy [--agent claude-code-acp] [--rounds 15] [--streams 200] [--megabytes 1000]

Turns with and without a bound key alternate on one worker, against a model that answers at once. The download needs a
worker that can create namespaces.
"""

import argparse
import shlex
import statistics
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil

from benchmarks.deployment import seconds
from benchmarks.report import describe_machine, progress, table
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.mock_model import mock_model
from oah.client import Client
from oah.testing.fleet import Fleet
from tests.support.agents import real_agents

MEGABYTE = 1_000_000
KEY = "dummy-benchmark-key"
STREAMS_PER_SESSION = 50
EVENTS_PER_STREAM = 200
_EVENT = b'data: {"delta": {"text": "%s"}}\n\n' % (b"x" * 1_000)
_OPEN_STREAMS = """
import os, sys, urllib.request
from concurrent.futures import ThreadPoolExecutor
def read(_):
    request = urllib.request.Request(os.environ["OAH_PROXY_URL"], b"{}", {"x-api-key": os.environ["KEY"]})
    return len(urllib.request.urlopen(request).read())
count, size = map(int, sys.argv[1:])
assert set(ThreadPoolExecutor(count).map(read, range(count))) == {size}
"""


class _Server(ThreadingHTTPServer):
    request_queue_size = 1_024
    all_open: threading.Barrier


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def log_message(self, *args: object, **kwargs: object) -> None:
        pass

    def do_POST(self) -> None:
        """Stream events once all streams are open."""
        self.rfile.read(int(self.headers["content-length"]))
        self.server.all_open.wait(120)
        self._send(_EVENT, EVENTS_PER_STREAM)

    def do_GET(self) -> None:
        """Send as many megabytes as the path says."""
        self._send(bytes(MEGABYTE), int(self.path[1:]))

    def _send(self, part: bytes, count: int) -> None:
        self.send_response(200)
        self.send_header("content-length", str(len(part) * count))
        self.end_headers()
        for _ in range(count):
            self.wfile.write(part)


@contextmanager
def serve(streams: int) -> Iterator[str]:
    """Serve streams and downloads, and yield the host and the port."""
    with _Server(("127.0.0.2", 0), _Handler) as server:
        server.all_open = threading.Barrier(streams)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.2:{server.server_port}"
        finally:
            server.shutdown()


def complete(client: Client, prompts: Sequence[tuple[str, str]]) -> None:
    """Run a prompt in each session at the same time. Raises RuntimeError if one fails."""
    for run in [client.submit(session, prompt) for session, prompt in prompts]:
        if error := client.wait(run, timeout=600)["error"]:
            raise RuntimeError(f"{error}: {client.output(run['id'])[-500:]}")


def compare_turns(client: Client, agent: str, directory: Path, rounds: int) -> list[str | float]:
    """Return the median warm turn without and with the proxy, and their ratio."""
    progress("warm turns")
    rules = load_profiles()[agent].proxy
    assert rules is not None
    with mock_model(pause_seconds=0) as model:
        env = real_agents.environment(agent, model.url, directory)
        client.set_secret("MODEL", KEY, origin=model.url)
        bound = {**env, rules.keys[0]: {"secret": "MODEL"}}
        sessions = [client.create_session(agent, env=each)["id"] for each in (env, bound)]
        times = [
            [seconds(lambda session=session: complete(client, [(session, "Say hello")])) for session in sessions]
            for _ in range(rounds + 1)
        ]
        for session in sessions:
            client.close_session(session)
    direct, proxied = map(statistics.median, zip(*times[1:], strict=True))
    return [agent, direct, proxied, f"{proxied / direct:.2f} ×"]


def watch_memory(fleet: Fleet, label: str, prompts: Sequence[tuple[str, str]]) -> list[str | float]:
    """Return the duration of some runs, and the worker's memory before, at its peak and afterwards."""
    progress(label)
    worker, done = psutil.Process(fleet.pids["worker-1"]), threading.Event()
    samples = [worker.memory_info().rss]

    def sample() -> None:
        while not done.wait(0.05):
            with suppress(psutil.Error):
                samples.append(worker.memory_info().rss)

    threading.Thread(target=sample, daemon=True).start()
    try:
        duration = seconds(lambda: complete(fleet.client, prompts))
    finally:
        done.set()
    return [label, duration, *(size / 2**20 for size in (samples[0], max(samples), worker.memory_info().rss))]


def measure_memory(fleet: Fleet, streams: int, megabytes: int) -> list[list[str | float]]:
    """Run the streams three times, to show whether memory grows with each round, and then the download."""
    client = fleet.client
    counts = [min(STREAMS_PER_SESSION, streams - first) for first in range(0, streams, STREAMS_PER_SESSION)]
    with serve(streams) as address:
        client.set_secret("STREAMS", KEY, origin=f"http://{address}")
        script = shlex.join((sys.executable, "-c", _OPEN_STREAMS))
        prompts = [
            (
                client.create_session("shell", env={"KEY": {"secret": "STREAMS"}})["id"],
                f"{script} {count} {len(_EVENT) * EVENTS_PER_STREAM}",
            )
            for count in counts
        ]
        rows = [watch_memory(fleet, f"{streams} streams, round {number}", prompts) for number in (1, 2, 3)]
        session = client.create_session("shell", allowed_hosts=[address])["id"]
        download = f"curl --fail --silent --show-error --proxytunnel --output /dev/null http://{address}/{megabytes}"
        return [*rows, watch_memory(fleet, f"A download of {megabytes} MB", [(session, download)])]


def main() -> None:
    """Print both tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agent", default="claude-code-acp")
    for option, default in (("--rounds", 15), ("--streams", 200), ("--megabytes", 1_000)):
        parser.add_argument(option, type=int, default=default)
    options = parser.parse_args()
    slots = options.streams // STREAMS_PER_SESSION + 1
    env = {"PATH": real_agents.path(real_agents.package_of(options.agent)), "OAH_WORKER__SLOTS_MIN": str(slots)}
    with (
        tempfile.TemporaryDirectory() as name,
        Fleet(Path(name, "d"), workers=1, slots=slots, lease_seconds=30, env=env, ready_within=120) as fleet,
    ):
        turns = compare_turns(fleet.client, options.agent, Path(name), options.rounds)
        memory = measure_memory(fleet, options.streams, options.megabytes)
    print(table(["Warm turn", "Direct, s", "Through the proxy, s", "Ratio"], [turns]), end="\n\n")
    print(table(["Load", "Duration, s", "Worker before, MiB", "Peak, MiB", "After, MiB"], memory), end="\n\n")
    print(describe_machine())


if __name__ == "__main__":
    main()
