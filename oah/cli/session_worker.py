"""The session worker process of `oah up`. See `oah.cli.supervisor.worker_process`."""

import json
import os
import signal
import threading
from collections.abc import Callable
from datetime import timedelta
from functools import partial

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.server_access.connection import load_settings
from oah.cli.supervisor.control import request_caller_keys
from oah.core.model.fleet.served_work import ServedWork
from oah.runtime.gc_tuning import pause_gc
lazy from oah.bootstrap.session_worker import SessionWorker
lazy from oah.bootstrap.startup import build_startup_gate
lazy from oah.resources.process import open_resources, run_process
lazy from oah.runtime.group import ComponentGroup
lazy from oah.worker.control.drain import resolve_shutdown_grace


@click.command(cls=ServeCommand)
@click.argument("name")
@click.argument("lifeline", type=int)
@click.pass_context
def session_worker_run(ctx: click.Context, /, name: str, lifeline: int) -> None:
    """Serve the pools that the parent names on its pipe, until it closes the pipe."""
    with pause_gc():
        settings = load_settings()
        resources = open_resources(settings, process="worker")
        worker = SessionWorker(
            resources,
            name,
            find_caller_keys=partial(request_caller_keys, settings.data_dir),
            on_drain=_stop,
            lends_path=True,
        )
        threading.Thread(target=_follow, args=(lifeline, worker.assign), name="parent-watch", daemon=True).start()
        gate = build_startup_gate(resources, "worker-prelude", resources.store.migrate, lambda: worker.components)
        grace = timedelta(seconds=settings.worker.drain_grace_seconds)
        group = ComponentGroup([gate], clock=resources.clock)
        ctx.exit(run_process(resources, group, grace=resolve_shutdown_grace(settings.worker.drain_then, grace)))


def _follow(lifeline: int, assign: Callable[[ServedWork], None]) -> None:
    try:
        with os.fdopen(lifeline, "rb") as pipe:
            for line in pipe:
                assign(ServedWork(**json.loads(line)))
    finally:
        _stop()


def _stop() -> None:
    os.kill(os.getpid(), signal.SIGTERM)
