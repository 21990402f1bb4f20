"""A PTY host and agents on it, without a worker around them."""

import contextlib
import itertools
import os
import resource
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

from oah.adapters.agents.drivers.base import DriverContext, PtyAgent
from oah.adapters.agents.factory import PtyAgentFactory
from oah.adapters.agents.host_client.client import PtyHostClient
from oah.adapters.agents.host_client.connection import boottime
from oah.adapters.agents.host_client.process import PtyProcess
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.agents.terminal.recording import RecordingWriter
from oah.adapters.blobs.directory import DirectoryBlobs
from oah.ports.agent import AgentSpec, KillEscalation, TurnRequest, TurnResult
from oah.ports.terminal import SpawnSpec
from oah.testing import processes
from tests.support.agents.turns import HeldTurn
from tests.support.waiting import eventually

TESTING_AGENTS = Path(__file__).parents[3] / "oah" / "testing" / "agents.d"
SHORT = timedelta(seconds=0.3)
QUICK_LADDER = KillEscalation(key=SHORT, interrupt=SHORT, terminate=SHORT)
LONG = timedelta(seconds=20)
MARGIN_SECONDS = 600.0
"""A host that stalls for half its margin freezes its agents until a worker confirms them, and no worker runs here."""

_numbers = itertools.count(1)


def resident_kib(pid: int) -> int:
    """Return a process's resident memory in KiB."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize() // 1024


@contextlib.contextmanager
def watched_memory(*pids: int) -> Iterator[dict[int, int]]:
    """Track peak memory growth in KiB by PID. The dict is filled when the block exits."""
    before = {pid: resident_kib(pid) for pid in pids}
    peak = dict(before)
    over = threading.Event()

    def poll_once() -> None:
        while not over.wait(0.02):
            peak.update((pid, max(peak[pid], resident_kib(pid))) for pid in pids)

    thread = threading.Thread(target=poll_once, daemon=True)
    thread.start()
    grown: dict[int, int] = {}
    try:
        yield grown
    finally:
        over.set()
        thread.join()
        grown.update((pid, peak[pid] - before[pid]) for pid in pids)


def flood_input(profile: str, size: int) -> str:
    """Return the input that makes an agent print `size` bytes and then "over".

    A shell prints one very long line, the worst case for line scanning. The full-screen agent prints many lines.
    """
    if profile == "inky":
        return f"[[flood {size}]]\n[[say over]]"
    return f"head -c {size} /dev/zero | tr '\\0' x; echo; echo over"


def sleep_argument(number: int) -> str:
    """An argument for `sleep` that only this test of this process uses."""
    return f"{number}.{os.getpid()}"


def sleeping_pids(number: int) -> list[int]:
    """Return the live processes that use this `sleep` argument."""
    return processes.with_argument(sleep_argument(number))


def pass_time(seconds: float) -> None:
    """Wait `seconds` of CLOCK_BOOTTIME. Use this only to test time-based rules, never to wait for an event."""
    end = boottime() + seconds
    eventually(lambda: boottime() >= end, within=seconds + 10, description=f"{seconds} s")


def spec(*argv: str, life: float = 60.0, agent_id: str | None = None, **more: object) -> SpawnSpec:
    values: dict[str, object] = {
        "agent_id": agent_id or f"agent-{next(_numbers)}",
        "argv": argv,
        "env": {"PATH": "/usr/bin:/bin", "TERM": "dumb"},
        "cwd": "/",
        "session_id": "ses_1",
        "run_id": "run_1",
        "attempt": 1,
        "worker_id": "w.1",
        "deadline_boottime": boottime() + life,
        **more,
    }
    return SpawnSpec(**values)  # type: ignore[arg-type]


@contextlib.contextmanager
def pty_host(directory: Path, *, margin: float = MARGIN_SECONDS, **more: object) -> Iterator[PtyHostClient]:
    """Run a PTY host and assert that no process survives it."""
    host = PtyHostClient(
        state_dir=directory / "incarnations", worker_id="w.1", margin=timedelta(seconds=margin), **more
    )  # type: ignore[arg-type]
    host.start()
    try:
        yield host
    finally:
        assert host.stop(), f"processes of {host.live_agent_ids()} are left"


def read_all(process: PtyProcess, *, within: float = 20.0) -> bytes:
    """Read the terminal until EOF."""
    chunks: list[bytes] = []

    def ended() -> bool:
        data = process.terminal.read(1 << 20, timedelta(seconds=0.05))
        chunks.append(data or b"")
        return data == b""

    eventually(ended, within=within, description="the terminal's end")
    return b"".join(chunks)


def read_until(process: PtyProcess, text: bytes, *, within: float = 20.0) -> bytes:
    """Read until `text` appears and return all output read."""
    seen = bytearray()

    def found() -> bool:
        seen.extend(process.terminal.read(65536, timedelta(seconds=0.05)) or b"")
        return text in seen

    eventually(found, within=within, description=f"{text!r} in the output")
    return bytes(seen)


@dataclass
class Bench:
    """Agents of all profiles over one host."""

    directory: Path
    host: PtyHostClient
    agents: PtyAgentFactory
    blobs: DirectoryBlobs
    runs: Iterator[int] = field(default_factory=lambda: itertools.count(1))
    opened: list[PtyAgent] = field(default_factory=list)

    def open(self, profile: str, **more: object) -> PtyAgent:
        values: dict[str, object] = {
            "agent_id": f"agent-{next(_numbers)}",
            "session_id": "ses_1",
            "workspace_id": "default",
            "profile": profile,
            "run_id": "run_0",
            "attempt": 1,
            "worker_id": "w.1",
            "cwd": str(self.directory),
            "home": str(self.directory / "home"),
            "deadline_boottime": boottime() + 120,
            **more,
        }
        agent = self.agents.open(AgentSpec(**values))  # type: ignore[arg-type]
        self.opened.append(agent)
        return agent

    def fresh(self) -> Bench:
        """Reset run numbering for the next test."""
        self.runs = itertools.count(1)
        return self

    def close_agents(self) -> None:
        """Close all opened agents and assert that no process remains."""
        while self.opened:
            assert self.opened.pop().close(timedelta(0))
        assert self.host.live_agent_ids() == ()

    def turn(
        self,
        agent: PtyAgent,
        text: str,
        *,
        control: HeldTurn | None = None,
        timeout: float | None = 30.0,
        ladder: KillEscalation = QUICK_LADDER,
        **more: Any,
    ) -> TurnResult:
        run_id = f"run_{next(self.runs)}"
        agent.bind(run_id=run_id, attempt=1)
        limit = None if timeout is None else timedelta(seconds=timeout)
        request = TurnRequest(run_id=run_id, attempt=1, input=text, timeout=limit, ladder=ladder, **more)
        return agent.run_turn(request, control or HeldTurn())

    def once(self, text: str, **more: object) -> TurnResult:
        """A turn of a fresh `exec` agent."""
        return self.turn(self.open("exec"), text, **more)  # type: ignore[arg-type]


@contextlib.contextmanager
def bench(directory: Path, *, margin: float = MARGIN_SECONDS, profiles: Path = TESTING_AGENTS) -> Iterator[Bench]:
    """Host, agents and recordings below one directory."""
    blobs, writer = DirectoryBlobs(directory / "blobs"), RecordingWriter(seconds=0.5)
    writer.start()
    with pty_host(directory, margin=margin) as host:
        around = DriverContext(host, blobs, writer, directory / "scratch")
        agents = PtyAgentFactory(load_profiles(profiles), around)
        agents.prepare()
        made = Bench(directory, host, agents, blobs)
        yield made
        made.close_agents()
    writer.stop()
