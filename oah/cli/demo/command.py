"""`python -m oah.cli.demo`: demonstrate recovery from a worker crash.

The demo starts an embedded Redis server, an API, a controller and two workers on SQLite, and submits about twenty
`shell` and `python` runs. It kills one worker with SIGKILL during a run, which the other worker then takes over.

It exits with 0 only if every run completes and the interrupted run was recovered. The data directory is kept so that
the recordings can be played.
"""

import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import click

from oah.cli.demo.state import DemoState
from oah.cli.display.waiting import describe_state
from oah.cli.errors import Exit, OneLineErrors, print_error
from oah.cli.server_access.connection import read_admin_key
from oah.cli.supervisor.stack import LocalStack, StackPlan, free_port
from oah.errors import Unavailable
lazy from oah.cli.demo.display import DemoDisplay, format_summary
lazy from oah.client import Client, SubmitItem
lazy from oah.core import documents

LEASE_SECONDS = 6
"""The minimum allowed lease. Recovery takes slightly longer than one lease period."""
WORKERS = 2
SLOTS = 3
START_SECONDS = 45.0
FINISH_SECONDS = 90.0
POLL_SECONDS = 0.2
KILL_AFTER_SECONDS = 1.0

VICTIM_INPUT = "for i in $(seq 1 30); do echo working $i; sleep 0.2; done; echo survived"
_STEPS = "for i in 1 2 3; do echo step $i; sleep 0.3; done"
SHELL_INPUTS = ("pwd; uname -s", _STEPS, "echo $((1 + 2 + 3 + 4 + 5))")
# These inputs share no interpreter state, because the killed worker may also own a Python session.
PYTHON_INPUTS = ("print('the answer is', 6 * 7)", "import time; time.sleep(0.5)", "print(sum(range(10**6)))")

type MessageSink = Callable[[str], None]


def demo_plan(data_dir: Path) -> StackPlan:
    """Build the demo's process plan, isolated from the user's OAH settings."""
    env = {
        "OAH_LEASE_SECONDS": str(LEASE_SECONDS),
        "OAH_DATABASE_URL": f"sqlite:///{data_dir / 'oah.db'}",
        "OAH_STALE_RUN_RECOVERY_STRATEGY": "requeue_running",
        "OAH_WORKER__DRAIN_GRACE_SECONDS": "5",
        # The demo's runs are tiny, so they may start on a busy machine.
        **{f"OAH_WORKER__PRESSURE__{resource}": "0" for resource in ("LOAD", "MEMORY", "DISK")},
        "OAH_WORKER__PORT": "0",
        "OAH_CONTROLLER__PORT": "0",
    }
    return StackPlan(data_dir=data_dir, workers=WORKERS, slots=SLOTS, port=free_port(), clean=True, env=env)


class FileLogSink:
    """Write child output to a file, leaving the screen to the demo display."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("a", encoding="utf-8")
        self._lock = threading.Lock()

    def __call__(self, name: str, line: str) -> None:
        """Append one line of a child's output."""
        with self._lock:
            self._file.write(f"{name} | {line}\n")
            self._file.flush()


def _wait(probe: Callable[[], bool], *, within: float, description: str) -> None:
    deadline = time.monotonic() + within
    while not probe():
        if time.monotonic() > deadline:
            raise Unavailable(f"timed out after {within:g} s waiting for {description}")
        time.sleep(POLL_SECONDS)


def submit_all(client: Client, state: DemoState) -> None:
    """Create four shell and two Python sessions and submit their runs in one batch.

    The run to be interrupted is the first in its session.
    """
    batch: list[SubmitItem] = []
    for agent, inputs, sessions in (("shell", SHELL_INPUTS, 4), ("python", PYTHON_INPUTS, 2)):
        for number in range(1, sessions + 1):
            session = client.create_session(agent, title=f"{agent} {number}")["id"]
            texts = inputs if state.sessions else (VICTIM_INPUT, *inputs)
            state.sessions[session] = agent
            batch += [{"session_id": session, "input": text} for text in texts]
    accepted = client.submit_many(batch)
    refused = [item["error"] for item in accepted if "error" in item]
    if refused:
        raise Unavailable(f"{len(refused)} runs were refused: {refused[0]}")
    state.runs = [item["id"] for item in accepted]
    state.victim = state.runs[0]


def refresh_runs(client: Client, state: DemoState) -> None:
    """Refresh the state of all demo runs."""
    for run in client.runs(limit=len(state.runs) + 1):
        if run["id"] in set(state.runs):
            state.seen[run["id"]] = run


def advance_scenario(stack: LocalStack, client: Client, state: DemoState, report: MessageSink) -> None:
    """Kill the worker that executes the target run, and restart it once the run is recovered."""
    victim = state.seen.get(state.victim)
    if victim is None:
        return
    if state.killed_worker is None:
        _kill_worker(stack, client, state, victim, report)
    elif state.recovered_after is None and victim["attempt"] > 1:
        state.recovered_after = time.monotonic() - state.killed_at
        report(f"recovered: attempt {victim['attempt']} of the run began {state.recovered_after:.1f} s after the kill")
    elif state.recovered_after is not None and not state.restarted:
        state.restarted = True
        stack.start_one(state.killed_worker)
        report(f"{state.killed_worker} restarted")


def _kill_worker(
    stack: LocalStack, client: Client, state: DemoState, victim: documents.Run, report: MessageSink
) -> None:
    """Kill the worker once the run has been running for a second, so that it is past startup."""
    worker_id = victim.get("worker_id")
    if victim["status"] != "running" or not worker_id:
        return
    if state.working_since is None:
        state.working_since = time.monotonic()
    if time.monotonic() - state.working_since < KILL_AFTER_SECONDS:
        return
    name = {worker["id"]: worker["name"] for worker in client.workers()}.get(worker_id)
    if name in stack.worker_names:
        pid = stack.kill(name)
        state.killed_at = time.monotonic()
        state.killed_worker, state.killed_id = name, worker_id
        report(f"kill -9 {pid}: {name} is killed while executing {state.victim}")


def find_failures(client: Client, state: DemoState) -> list[str]:
    """Return a message for each run that did not complete, and for each fault in the demo's kill and recovery.

    The list is empty if the demo succeeded.
    """
    failures = [
        f"{run['id']} {run['status']} {error.get('message', '') if (error := run.get('error')) else ''}".strip()
        for run in state.seen.values()
        if run["status"] != "completed"
    ]
    if state.killed_worker is None:
        victim = state.seen.get(state.victim)
        cause = describe_state(victim) if victim and victim["status"] == "queued" else "the target run ended too soon"
        return [*failures, f"no worker was killed: {cause}"]
    attempts = client.attempts(state.victim)
    if len(attempts) < 2 or attempts[0]["worker_id"] != state.killed_id:
        failures.append("the run of the killed worker was not recovered")
    elif attempts[-1]["worker_id"] == state.killed_id:
        failures.append("the last attempt is attributed to the killed worker")
    if "survived" not in str(client.result(state.victim).get("output")):
        failures.append("the recovered run did not produce the expected output")
    return failures


def run_demo(stack: LocalStack, state: DemoState, show: Callable[[DemoState, str | None], None]) -> list[str]:
    """Start the stack, submit the demo's runs, kill one worker, and wait for all runs to finish.

    Returns a message for each failure, or an empty list on success. The demo fails if a run does not complete in time,
    if no worker was killed, or if the killed worker's run is not recovered with the expected output.
    """
    stack.start()
    stack.wait_ready(within=START_SECONDS)
    with Client(stack.plan.url, read_admin_key(state.data_dir)) as client:
        _wait(lambda: len(client.workers()) == WORKERS, within=START_SECONDS, description="both workers to start")
        show(state, f"ready: {stack.plan.url}, {WORKERS} workers with {SLOTS} slots each")
        submit_all(client, state)
        show(state, f"submitted {len(state.runs)} runs to {len(state.sessions)} sessions")
        deadline = time.monotonic() + FINISH_SECONDS
        while not state.is_complete:
            if time.monotonic() > deadline:
                refresh_runs(client, state)
                return [*find_failures(client, state), f"not finished within {FINISH_SECONDS:g} s"]
            refresh_runs(client, state)
            advance_scenario(stack, client, state, lambda text: show(state, text))
            show(state, None)
            time.sleep(POLL_SECONDS)
        return find_failures(client, state)


class DemoCommand(OneLineErrors):
    """The command behind ``python -m oah.cli.demo``."""


@click.command(cls=DemoCommand)
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the demo's data, which is kept. Default: a new temporary directory.",
)
@click.pass_context
def demo(ctx: click.Context, /, *, data_dir: Path | None) -> None:
    """Run a local demo that recovers from a worker crash."""
    started_at = time.monotonic()
    directory = (data_dir or Path(tempfile.mkdtemp(prefix="oah-demo-"))).absolute()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    state = DemoState(directory)
    log_path = directory / "fleet.log"
    stack = LocalStack(demo_plan(directory), sink=FileLogSink(log_path))
    failures = ["interrupted"]
    try:
        with DemoDisplay(sys.stdout) as display:
            failures = run_demo(stack, state, display.show)
    finally:
        stack.stop(grace=8)
    for line in format_summary(state, elapsed=time.monotonic() - started_at):
        click.echo(line)
    for line in failures:
        print_error(line, hint=f"the process logs are in {log_path}")
    ctx.exit(Exit.FAILED if failures else Exit.DONE)
