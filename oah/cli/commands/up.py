"""`oah up`: run a complete development stack in one terminal.

The supervisor merges child output, restarts crashed children and is the only process that receives Ctrl-C. The first
Ctrl-C lets runs finish or return to their queues. The second stops immediately.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.adapters.processes.state_file import PoolStateFile
from oah.cli.commands.serve import ServeCommand
from oah.cli.connection import load_settings
from oah.cli.errors import Exit, print_error
from oah.cli.running_stack import publish_settings
from oah.cli.supervisor.instance_lock import instance_lock
from oah.cli.supervisor.log_output import InterruptCounter, LogOutput, report_child_exit, stop_stack
from oah.cli.supervisor.stack import (
    EMBEDDED_URL,
    WORKER,
    ChildExit,
    LocalStack,
    key_path,
    plan_from_settings,
    require_port,
    shell_hint,
)
from oah.cli.supervisor.worker_pool import LocalWorkerPool, WorkerRange, WorkerRangeParam, build_scaling_env
from oah.core.parsing.masking import mask_url

if TYPE_CHECKING:
    from oah.settings import Settings

_GATEWAY_HINT = "choose another port with --gateway-port, or pass --no-gateway"
_MAX_STARTUP_FAILURES = 3
"""Number of consecutive exits of one child after which startup is abandoned."""


@click.command(cls=ServeCommand)
@click.option(
    "--workers",
    type=WorkerRangeParam(most=64),
    default="2",
    show_default=True,
    help="Number of worker processes, or MIN..MAX to scale with the load.",
)
@click.option("--slots", type=click.IntRange(1, 512), help="Concurrent runs per worker. Default: 8.")
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the database, keys and recordings. Default: .oah.",
)
@click.option("--port", "api_port", type=click.IntRange(1, 65535), help="API port. Default: 8787.")
@click.option("--gateway/--no-gateway", default=True, show_default=True, help="Run the gateway for NATS clients.")
@click.option("--gateway-port", type=click.IntRange(1, 65535), help="Port for NATS clients. Default: 4222.")
@click.pass_context
def up(ctx: click.Context, /, *, workers: WorkerRange, slots: int | None, gateway: bool, **options: Any) -> None:
    """Run a complete OAH stack on this machine.

    Starts the broker, API, controller, event bus relay, gateway and workers. Ctrl-C stops them all.
    """
    settings = load_settings(**options)
    with instance_lock(settings.data_dir):
        ctx.exit(_run(settings, workers=workers, slots=slots, gateway=gateway))


def _run(settings: Settings, *, workers: WorkerRange, slots: int | None, gateway: bool) -> Exit:
    """Run the stack until it stops and return the exit code."""
    from oah.bootstrap.bus_url import resolve_bus_url

    require_port(settings.api_host, settings.api_port)
    if gateway:
        require_port(settings.gateway.host, settings.gateway_listens_at, hint=_GATEWAY_HINT)
    plan = plan_from_settings(settings, workers=workers.least, slots=slots, gateway=gateway)
    plan = replace(plan, env={**plan.env, "OAH_BUS__IN_CONTROLLER": str(_runs_relay(settings))})
    bus_url = mask_url(resolve_bus_url(settings, redis_url=plan.redis_url)) if _runs_relay(settings) else "off"
    worker_pool = None
    if workers.elastic:
        plan = replace(plan, env={**plan.env, **build_scaling_env(workers, settings)})
    output = LogOutput(names=tuple(spec.name for spec in plan.specs()))
    stack = LocalStack(plan, sink=output)
    if workers.elastic:
        state_file = PoolStateFile(settings.data_dir, settings.worker.pool)
        worker_pool = LocalWorkerPool(stack, state_file, output.log, count=workers.least, prefix=WORKER)
    interrupts = InterruptCounter()
    interrupts.install()
    broker = EMBEDDED_URL if plan.redis_url == EMBEDDED_URL else None  # Another URL may contain a password.
    code = Exit.FAILED
    try:
        with publish_settings(
            plan.data_dir, {"api_url": plan.url, "gateway_port": plan.gateway_port, "redis_url": broker}
        ):
            stack.start()
            code = _supervise(stack, output, interrupts, worker_pool, bus_url)
    finally:
        stop_stack(stack, output, interrupts, grace=settings.worker.drain_grace_seconds + 5)
    return code


def _runs_relay(settings: Settings) -> bool:
    """Return true unless the user has turned the relay off. Inside the controller it needs no extra process."""
    if settings.bus.url is None and "+cluster://" in settings.broker:
        return False  # The bus cannot use Redis Cluster.
    return settings.bus.in_controller or "in_controller" not in settings.bus.model_fields_set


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
