"""Record a worker's processes on disk so that its successor can kill any that survive.

Each incarnation (one process lifetime of a worker) creates a file before its first fork. The first line holds the boot
ID, worker ID and tag block. Each further line holds the PID and start time of a host or agent. Tags find daemonised
processes, and PIDs find those that could not be tagged. A file from the current boot is removed only after two scans
find none of its processes alive.
"""

import contextlib
import json
import os
import resource
import secrets
import signal
import threading
import time
from pathlib import Path

from oah.adapters.agents.host import tree
from oah.files.atomic import write_atomic
from oah.ports.terminal import SweepReport

_SUFFIX = ".incarnation"
_COMPACT_AFTER_LINES = 1000


def choose_tag_block() -> int:
    """Return the first tag of a random block.

    Inside another agent, the block is chosen below that agent's tag if there is room, because the limit cannot be
    raised.
    """
    hard = resource.getrlimit(tree.RLIMIT_LOCKS)[1]
    blocks = 1 << 40
    if hard != resource.RLIM_INFINITY and hard // tree.TAG_BLOCK > 16:
        blocks = min(blocks, hard // tree.TAG_BLOCK)
    return (1 + secrets.randbelow(blocks - 1)) * tree.TAG_BLOCK


class ProcessJournal:
    """The current worker's process file. It is compacted to the live entries after about 1,000 appended lines."""

    def __init__(self, directory: Path, worker_id: str) -> None:
        self.block = choose_tag_block()
        self._directory = directory
        self._path = directory / f"{self.block:x}{_SUFFIX}"
        self._header = {
            "boot": _boot_id(),
            "worker": worker_id,
            "block": self.block,
            "pid": os.getpid(),
            "start": tree.start_time(os.getpid()),
        }
        self._lock = threading.Lock()
        self._file: int | None = None
        self._living: dict[int, dict[str, object]] = {}
        self._written = 0

    def begin(self) -> None:
        """Durably write the header. This must happen before the first fork. Idempotent."""
        with self._lock:
            if self._file is None:
                self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
                self._rewrite()

    def record(self, kind: str, pid: int) -> None:
        """Record a started process. `kind` is `host` or `agent`."""
        with self._lock:
            line: dict[str, object] = {kind: pid, "start": tree.start_time(pid)}
            self._living[pid] = line
            if self._file is None:
                return
            os.write(self._file, _encode_line(line))
            self._written += 1
            if self._written > _COMPACT_AFTER_LINES + 2 * len(self._living):
                self._rewrite()

    def remove(self, pid: int) -> None:
        """Drop a process whose tree is confirmed dead."""
        with self._lock:
            self._living.pop(pid, None)

    def end(self) -> None:
        """Delete the file. Call this only after all processes are confirmed dead."""
        with self._lock:
            if self._file is not None:
                os.close(self._file)
                self._file = None
                self._path.unlink(missing_ok=True)

    def _rewrite(self) -> None:
        lines = (self._header, *self._living.values())
        write_atomic(self._path, b"".join(map(_encode_line, lines)), mode=0o600)
        if self._file is not None:
            os.close(self._file)  # This frees a descriptor for the next line, even at the limit of open files.
            self._file = None
        self._file = os.open(self._path, os.O_WRONLY | os.O_APPEND)
        self._written = 0


def _encode_line(line: dict[str, object]) -> bytes:
    return json.dumps(line).encode() + b"\n"


def sweep(directory: Path, *, limit_seconds: float) -> SweepReport:
    """Kill the processes recorded in `directory` and verify that they exited.

    The caller must hold the worker name's lock.
    """
    incarnations, killed, survivors = 0, 0, set[int]()
    for path in sorted(directory.glob(f"*{_SUFFIX}")):
        incarnations += 1
        lines = _read_entries(path)
        if not lines or lines[0].get("boot") != _boot_id() or _has_live_worker(lines[0]):
            path.unlink(missing_ok=True)
            continue
        died, remaining = _kill(lines, time.monotonic() + limit_seconds)
        killed += died
        survivors |= remaining
        if not remaining:
            path.unlink(missing_ok=True)
    return SweepReport(incarnations=incarnations, killed=killed, left=tuple(sorted(survivors)))


def _has_live_worker(header: dict[str, object]) -> bool:
    """Return whether the file was copied from the directory of another worker that is still running."""
    pid = _int_or_zero(header.get("pid"))
    if pid in (0, os.getpid()) or tree.start_time(pid) != header.get("start"):
        return False
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())  # It is empty once the process exits.
    except OSError:
        return False


def _kill(lines: list[dict[str, object]], end: float) -> tuple[int, set[int]]:
    scanner = tree.Scanner(os.getsid(0))
    block = _int_or_zero(lines[0].get("block"))
    orphans = tree.Tree(0, 0, block, block=True)
    for line in lines[1:]:
        pid, start = _int_or_zero(line.get("host") or line.get("agent")), _int_or_zero(line.get("start"))
        process = tree.read_process(pid) if pid else None
        if process is not None and process.start == start:
            orphans.known[pid] = start
            if "host" in line:
                tree.send_signal(pid, signal.SIGKILL)
    seen: set[int] = set()
    pause = 0.001
    while True:
        alive = tree.kill_round([orphans], scanner)
        seen |= set(orphans.known) if alive else set()
        if orphans.empty:
            return len(seen), set()
        if time.monotonic() > end:
            return len(seen), set(orphans.known)
        time.sleep(pause if alive else 0)
        pause = min(pause * 2, 0.1)


def _int_or_zero(value: object) -> int:
    return value if isinstance(value, int) else 0


def _read_entries(path: Path) -> list[dict[str, object]]:
    found: list[dict[str, object]] = []
    for text in path.read_text(errors="replace").splitlines():
        with contextlib.suppress(ValueError):  # a killed worker may leave a partial last line
            line = json.loads(text)
            if isinstance(line, dict):
                found.append(line)
    return found


def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
