"""The supervisor process of `oah up`.

The command validates the settings and then replaces itself with this module. The libraries that it needed for that take
twice the memory of the supervisor, so this module must not import them.
"""

import json
import os
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, NoReturn

import click

from oah.adapters.processes.state_file import PoolStateFile
from oah.cli.errors import Exit, OneLineErrors, print_error
from oah.cli.server_access.connection import read_admin_key
from oah.cli.supervisor.caller_key_cache import CallerKeyCache, CallerKeyReader
from oah.cli.supervisor.control import listen
from oah.cli.supervisor.control_server import ControlServer
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.log_output import InterruptCounter, LogOutput, report_child_exit, stop_stack
from oah.cli.supervisor.stack import (
    EMBEDDED_URL,
    REPOSITORIES_VARIABLE,
    WORKER,
    ChildExit,
    LocalStack,
    StackPlan,
    key_path,
    shell_hint,
)
from oah.cli.supervisor.supervisor import Supervisor
from oah.cli.supervisor.worker_pool import LocalWorkerPool
from oah.cli.supervisor.worker_process import WorkerProcess
from oah.core.policy.sessions.supervision import Ending, Forever
from oah.runtime.listeners import format_address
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
    session_worker = WorkerProcess(plan, sink=output)
    interrupts = InterruptCounter()
    interrupts.install()
    broker = EMBEDDED_URL if plan.redis_url == EMBEDDED_URL else None  # Another URL may contain a password.
    published = {"api_url": plan.url, "gateway_port": plan.gateway_port, "redis_url": broker}
    with ExitStack() as cleanup:
        cleanup.callback(
            stop_stack, stack, output, interrupts, grace=config.grace_seconds, session_worker=session_worker
        )
        cleanup.enter_context(publish_settings(plan.data_dir, published))
        stack.start()
        supervisor = _serve_sessions(plan, session_worker, output, has_workers=bool(plan.workers or worker_pool))
        cleanup.callback(supervisor.end, Ending.STOPPED)

        def maintain() -> bool:
            if worker_pool is not None:
                worker_pool()
            session_worker.maintain()
            return not supervisor.is_over

        return _supervise(stack, output, interrupts, maintain, config.bus_url)


def _serve_sessions(plan: StackPlan, worker: WorkerProcess, lines: LogOutput, *, has_workers: bool) -> Supervisor:
    """Accept the commands of `oah exec`. A private server on the same directory notices this and exits."""

    def describe() -> dict[str, Any]:
        can_poll = read_admin_key(plan.data_dir) is not None  # Otherwise, no pool would ever be found idle.
        repositories = json.loads(plan.env.get(REPOSITORIES_VARIABLE, "[]"))
        return {"url": plan.url, "has_workers": has_workers and can_poll, "repositories": repositories}

    listener = token = None
    try:
        listener, token = listen(plan.data_dir)
    except OSError as error:
        lines.log(f"oah exec cannot pass its keys to this server: {error}")
    api = LocalApi(plan)
    key_cache = CallerKeyCache(CallerKeyReader(plan.data_dir, plan.environment(), api.get_session))
    key_cache.offer(plan.environment())
    supervisor = Supervisor(Forever(), data_dir=plan.data_dir, token=token, api=api, key_cache=key_cache, worker=worker)
    if listener is not None and token is not None:
        ControlServer(supervisor, describe).accept(listener, token)
    threading.Thread(target=supervisor.run, name="supervisor", daemon=True).start()
    return supervisor


def _supervise(
    stack: LocalStack, lines: LogOutput, interrupts: InterruptCounter, maintain: Callable[[], bool], bus_url: str
) -> Exit:
    """Supervise the children until interrupted, until `maintain` returns false or until startup fails."""
    ready = False
    while not interrupts.count and maintain():
        for child_exit in stack.restart_dead():
            if not ready and (code := check_startup_failure(child_exit)) is not None:
                return code
            report_child_exit(child_exit, lines)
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
        lines.log(f"NATS:  nats://{format_address(plan.host, plan.gateway_port)}")
    lines.log("press Ctrl-C to stop, or twice to stop without waiting for runs")


if __name__ == "__main__":
    main(sys.argv[1:2])
