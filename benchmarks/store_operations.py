"""Measure the CPU time of the store's frequent operations, in this process and in PostgreSQL together.

Usage: `python -m benchmarks.store_operations URL`. Each line of input starts one round, which prints a JSON object of
milliseconds by operation. The program also works with the previous release on the `PYTHONPATH`.
"""

import json
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psycopg

from benchmarks import workload
from oah.adapters.sql.store import open_store
from oah.adapters.system.ids import SystemIds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.runs.step import StepKind, StepReport
from oah.core.model.sessions.session import Session, SessionState
from oah.ports.store.protocol import NewRun, RunFence, Settlement, StartClaim, SubmitLimits
from oah.ports.store.runs.results import AgentStep

BATCH = 16
_BACKENDS = "SELECT pid FROM pg_stat_activity WHERE application_name = 'oah-measured'"
_USAGE = Usage(input_tokens=workload.INPUT_TOKENS, output_tokens=workload.OUTPUT_TOKENS, cost_usd=0.01)


class Operations:
    """A store with `BATCH` sessions."""

    def __init__(self, url: str) -> None:
        self._store = open_store(url, process="measured")
        self._store.migrate()
        self._observer = psycopg.connect(url, autocommit=True)
        self._ids = SystemIds()
        self._sessions = [SessionId(self._ids.new("ses")) for _ in range(BATCH)]
        self._milliseconds: Counter[str] = Counter()
        for each in self._sessions:
            session = Session(each, DEFAULT_WORKSPACE, Lane("default", "noop"), SessionState.OPEN, datetime.now(UTC))
            self._store.sessions.create_session(session)

    def measure_round(self) -> dict[str, float]:
        """Do each operation once for every session, and return its milliseconds per session."""
        store, outcome = self._store, Outcome(RunStatus.COMPLETED, report=RunReport(usage=_USAGE))
        fences = self._start_runs()
        with self._measured("A metered request"):
            for fence in fences:
                store.usage.list_limits(fence.run_id, DEFAULT_WORKSPACE)
                store.usage.find_key_throttle("digest")
                store.usage.record_usage(fence, Usage(input_tokens=1, cost_usd=0.001))
        with self._measured("A step"):
            last = {}
            for fence in fences:
                report = StepReport("1", StepKind.TOOL, workload.TOOL_NAME, data={"input": workload.TOOL_INPUT})
                last |= store.agent_steps.record([AgentStep(fence, report)])
        with self._measured("A stream's read"):
            for session_id, number in last.items():
                store.events.list_events_since({session_id: number - 1}, limit=1_000)
        with self._measured("Settling with usage, alone"):
            for fence in fences:
                store.attempts.settle([Settlement(fence, outcome)])
        fences = self._start_runs()
        with self._measured(f"Settling with usage, in a batch of {BATCH}"):
            store.attempts.settle([Settlement(fence, outcome) for fence in fences])
        return dict(self._milliseconds)

    def _start_runs(self) -> list[RunFence]:
        runs = [
            NewRun(id=RunId(self._ids.new("run")), session_id=each, workspace_id=DEFAULT_WORKSPACE, input="x")
            for each in self._sessions
        ]
        self._store.submissions.submit(runs, limits=SubmitLimits())
        token = ClaimToken(self._ids.nonce())
        self._store.attempts.start(WorkerId("w.1"), EpochId("e"), [StartClaim(each, token) for each in self._sessions])
        return [RunFence(run.session_id, run.id, 1, token) for run in runs]

    @contextmanager
    def _measured(self, name: str) -> Iterator[None]:
        backends = [Path(f"/proc/{pid}/schedstat") for (pid,) in self._observer.execute(_BACKENDS)]

        def read_nanoseconds() -> int:
            return time.process_time_ns() + sum(int(each.read_text().split()[0]) for each in backends)

        before = read_nanoseconds()
        yield
        self._milliseconds[name] = (read_nanoseconds() - before) / 1e6 / BATCH


if __name__ == "__main__":
    operations = Operations(sys.argv[1])
    operations.measure_round()  # This opens the connections and prepares the statements.
    for _ in sys.stdin:
        print(json.dumps(operations.measure_round()), flush=True)
