"""Compile a schema, or validate a reply, in a process that has limits on CPU time and memory.

Results are cached, including the verdict that a job exceeds the limits. A repeated schema therefore starts no process.
"""

import hashlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import oah
from oah.core.model.ids import WorkspaceId
from oah.core.parsing.structured_output import Findings
from oah.errors import InvalidField, InvalidRequest, OverAllowance, Unavailable
from oah.ports.telemetry import Telemetry

COMPILE_CPU_SECONDS = 2
VALIDATE_CPU_SECONDS = 5
MEMORY_BYTES = 512 * 1024 * 1024
MAX_COMPILERS = 4
"""Processes that compile at once. A workspace gets one. Validations are limited by the worker's slots instead."""
MAX_WAITING = 4
"""A workspace's request threads that may wait for its compiler, once that has been busy for `BURST_SECONDS`."""
BURST_SECONDS = 1.0
_TIMEOUT_SECONDS = 120
_MAX_CACHED = 1_024
_PAST_LIMIT = (-signal.SIGXCPU, -signal.SIGABRT, -signal.SIGSEGV)
_PROGRAM = (
    "import sys; sys.path += sys.argv[3:]; from oah.adapters.schemas.child import main; main(*map(int, sys.argv[1:3]))"
)


@dataclass(eq=False)
class _Queue:
    """One workspace's requests that need a compiler. It exists while there are any."""

    since: float = field(default_factory=time.monotonic)
    places: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(MAX_WAITING))
    turn: threading.Lock = field(default_factory=threading.Lock)


class SchemaEvaluator:
    """Thread-safe implementation of `ReplyValidator`, which also checks the schemas of new runs."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._lock = threading.Lock()
        self._results: dict[bytes, Findings | None] = {}
        """Findings by a job's digest, oldest first. None means that the job exceeded a limit."""
        self._queues: WeakValueDictionary[WorkspaceId, _Queue] = WeakValueDictionary()
        self._compilers = threading.Semaphore(MAX_COMPILERS)

    def check(self, schema: Mapping[str, Any], workspace_id: WorkspaceId) -> None:
        """Compile a new run's schema. Raises `InvalidRequest`, `OverAllowance` or `Unavailable`."""
        job = json.dumps([schema, None]).encode()
        if _digest(job) in self._results:
            findings = self._evaluate(job, COMPILE_CPU_SECONDS)
        else:
            with self._take_turn(workspace_id):
                findings = self._evaluate(job, COMPILE_CPU_SECONDS)
        if findings is None:
            raise _build_limit_error("compiling output_schema", COMPILE_CPU_SECONDS)
        if findings.error is not None:
            raise InvalidField("output_schema", findings.error)

    def validate(self, schema: Mapping[str, Any], text: str) -> Findings:
        """See `ReplyValidator`."""
        findings = self._evaluate(json.dumps([schema, text]).encode(), VALIDATE_CPU_SECONDS)
        if findings is None:
            raise _build_limit_error("validating the reply against output_schema", VALIDATE_CPU_SECONDS)
        return findings

    @contextmanager
    def _take_turn(self, workspace_id: WorkspaceId) -> Generator[None]:
        with self._lock:
            queue = self._queues.setdefault(workspace_id, _Queue())
        if not queue.places.acquire(timeout=max(queue.since + BURST_SECONDS - time.monotonic(), 0)):
            self._telemetry.count("oah_schema_evaluations_total", outcome="refused")
            raise OverAllowance(
                "too many of the workspace's requests are waiting for their output_schema to be compiled",
                hint="send the request again later, or use a simpler schema",
                retry_after=timedelta(seconds=COMPILE_CPU_SECONDS),
            )
        try:
            with queue.turn, self._compilers:
                yield
        finally:
            queue.places.release()

    def _evaluate(self, job: bytes, cpu_seconds: int) -> Findings | None:
        digest = _digest(job)
        with self._lock:
            if digest in self._results:
                return self._results[digest]
        outcome = "failed"
        try:
            findings = _run_process(job, cpu_seconds)
            outcome = "over_limit" if findings is None else "finished"
        finally:
            self._telemetry.count("oah_schema_evaluations_total", outcome=outcome)
        with self._lock:
            self._results[digest] = findings
            if len(self._results) > _MAX_CACHED:
                del self._results[next(iter(self._results))]
        return findings


def _digest(job: bytes) -> bytes:
    return hashlib.sha256(job).digest()


def _run_process(job: bytes, cpu_seconds: int) -> Findings | None:
    """Evaluate a job in a new process. Return None if the job exceeds its CPU or memory limit.

    Raises `Unavailable` if the process cannot start, times out or fails for another reason.
    """
    paths = map(os.path.abspath, (_find_root(), *filter(None, sys.path)))
    try:
        done = subprocess.run(
            [sys.executable, "-I", "-S", "-c", _PROGRAM, str(cpu_seconds), str(MEMORY_BYTES), *paths],
            input=job,
            capture_output=True,
            cwd="/",
            env={name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"},
            start_new_session=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = error.strerror if isinstance(error, OSError) else "it did not finish in time"
        raise Unavailable(f"cannot run the process that evaluates output_schema: {reason}") from error
    if done.returncode in _PAST_LIMIT:
        return None
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2][:200]
        raise Unavailable(f"the process that evaluates output_schema ended with status {done.returncode}: {reason}")
    return Findings(*json.loads(done.stdout))


def _find_root() -> str:
    """Return the directory that contains `oah`. An editable installation does not put it on `sys.path`."""
    return str(Path(oah.__file__).resolve().parent.parent)


def _build_limit_error(work: str, cpu_seconds: int) -> InvalidRequest:
    return InvalidRequest(
        f"{work} needs more than {cpu_seconds} s of CPU time or {MEMORY_BYTES // 2**20} MiB of memory",
        code="schema_too_complex",
        hint="use fewer references and combinations, and shorter repetitions in patterns",
    )
