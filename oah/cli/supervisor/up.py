"""The supervisor process of `oah up`.

The command validates the settings and then replaces itself with this module. The libraries that it needed for that take
twice the memory of the supervisor, so this module must not import them.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import NoReturn

import click

from oah.adapters.processes.state_file import PoolStateFile
from oah.cli.errors import Exit, OneLineErrors, print_error
from oah.cli.supervisor.exec_sessions import ExecSessions
from oah.cli.supervisor.log_output import InterruptCounter, LogOutput, report_child_exit, stop_stack
from oah.cli.supervisor.session_workers import SessionWorkers
from oah.cli.supervisor.stack import EMBEDDED_URL, WORKER, ChildExit, LocalStack, StackPlan, key_path, shell_hint
from oah.cli.supervisor.worker_pool import LocalWorkerPool
from oah.runtime.running_stack import publish_settings

_MAX_STARTUP_FAILURES = 3
"""Number of consecutive exits of one child after which startup is abandoned."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SupervisorConfig:
    """The supervisor's input. `scaled_pool` is None for a fixed number of workers, and `bus_url` is only printed."""

    plan: StackPlan
    scaled_pool: str | None
    bus_url: str
    grace_seconds: float


def exec_supervisor(config: SupervisorConfig, *, lock: int) -> NoReturn:
    """Replace this process with the supervisor, which keeps the descriptor `lock` open until it exits."""
    # The plan may contain a password, so it is passed in an unnamed file. The arguments are repeated for `ps`.
    with tempfile.TemporaryFile("w+", encoding="utf-8", dir=config.plan.data_dir) as file:
        json.dump(asdict(config), file, default=os.fspath)
        file.seek(0)
        for descriptor in (file.fileno(), lock):
            os.set_inheritable(descriptor, True)  # noqa: FBT003 - positional-only argument
        sys.stdout.flush()
        os.execv(sys.executable, [sys.executable, "-P", "-m", __name__, str(file.fileno()), "oah", *sys.argv[1:]])


@click.command(cls=OneLineErrors)
@click.argument("descriptor", type=int)
def main(descriptor: int) -> Exit:
    """Read the configuration from a file descriptor and run the stack."""
    with os.fdopen(descriptor, encoding="utf-8") as file:
        fields = json.load(file)
    plan = fields.pop("plan")
    return _run(SupervisorConfig(plan=StackPlan(Path(plan.pop("data_dir")), **plan), **fields))


def _run(config: SupervisorConfig) -> Exit:
    """Run the stack until it stops and return the exit code."""
    plan = config.plan
    output = LogOutput(names=tuple(spec.name for spec in plan.specs()))
    stack = LocalStack(plan, sink=output)
    worker_pool = None
    if config.scaled_pool is not None:
        state_file = PoolStateFile(plan.data_dir, config.scaled_pool)
        worker_pool = LocalWorkerPool(stack, state_file, output.log, count=plan.workers, prefix=WORKER)
    session_workers = SessionWorkers(plan, sink=output)
    exec_sessions = ExecSessions(plan, session_workers, output.log, has_workers=bool(plan.workers or worker_pool))
    interrupts = InterruptCounter()
    interrupts.install()
    broker = EMBEDDED_URL if plan.redis_url == EMBEDDED_URL else None  # Another URL may contain a password.
    try:
        with publish_settings(
            plan.data_dir, {"api_url": plan.url, "gateway_port": plan.gateway_port, "redis_url": broker}
        ):
            stack.start()
            exec_sessions.start()
            return _supervise(stack, output, interrupts, worker_pool, config.bus_url)
    finally:
        exec_sessions.stop()
        stop_stack(stack, output, interrupts, grace=config.grace_seconds, session_workers=session_workers)


def _supervise(
    stack: LocalStack, lines: LogOutput, interrupts: InterruptCounter, worker_pool: LocalWorkerPool | None, bus_url: str
) -> Exit:
    """Supervise the children until interrupted or until startup fails."""
    ready = False
    while not interrupts.count:
        for child_exit in stack.restart_dead():
            if not ready and (code := check_startup_failure(child_exit)) is not None:
                return code
            report_child_exit(child_exit, lines)
        if worker_pool is not None:
            worker_pool()
        if not ready and stack.can_run() and stack.ready():
            ready = True
            _print_ready_banner(stack, lines, bus_url)
        interrupts.wait(0.1 if not ready else 0.25)
    return Exit.DONE


def check_startup_failure(child_exit: ChildExit) -> Exit | None:
    """Report a fatal startup failure and return its exit code, or return None to keep retrying."""
    if child_exit.exit_code == Exit.USAGE:
        print_error(f"{child_exit.name} cannot run with these settings", hint="see its output above")
        return Exit.USAGE
    if child_exit.in_a_row >= _MAX_STARTUP_FAILURES:
        print_error(f"{child_exit.name} failed to start", hint="see its output above")
        return Exit.UNAVAILABLE
    return None


def _print_ready_banner(stack: LocalStack, lines: LogOutput, bus_url: str) -> None:
    plan = stack.plan
    lines.log(f"ready: {plan.url}", bold=True)
    key = key_path(plan.data_dir)
    lines.log(
        f"key:   {key}" if key.exists() else "key:   use an existing key of this database (oah key list --direct)"
    )
    lines.log(f"in another terminal: {shell_hint(plan)} ; oah session create --agent shell")
    lines.log(f"web:   {plan.url}/console (sign in with: oah console)")
    lines.log(f"bus:   {bus_url}")
    if plan.gateway_port is not None:
        lines.log(f"NATS:  nats://{plan.host}:{plan.gateway_port}")
    lines.log("press Ctrl-C to stop, or twice to stop without waiting for runs")


if __name__ == "__main__":
    main(sys.argv[1:2])
