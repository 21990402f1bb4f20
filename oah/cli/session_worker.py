"""The worker process for one `oah exec` session. See `oah.cli.supervisor.session_workers`."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.connection import load_settings
from oah.cli.supervisor.control import request_secrets
from oah.cli.supervisor.session_workers import WorkerRequest
from oah.cli.supervisor.stack import allow_repositories
from oah.runtime.gc_tuning import pause_gc
from oah.runtime.project_data import find_shared_git_dir


@click.command(cls=ServeCommand)
@click.argument("name")
@click.argument("lifeline", type=int)
@click.pass_context
def session_worker_run(ctx: click.Context, /, name: str, lifeline: int) -> None:
    """Load the libraries, wait for a request on the parent's pipe, and serve its session's pool."""
    watch_parent: Callable[[], None] = ctx.obj
    with pause_gc():
        from oah.adapters.agents.factory import preload_drivers
        from oah.adapters.agents.profiles import load_profiles
        from oah.bootstrap.prices import preload_prices
        from oah.bootstrap.worker import run_worker

        preload_drivers(load_profiles().values())
        preload_prices()
        with os.fdopen(lifeline, "rb", closefd=False) as pipe:
            line = pipe.readline()
        if not line.endswith(b"\n"):
            return
        watch_parent()
        request = WorkerRequest(**json.loads(line))
        _apply(request)
        settings = load_settings(worker={"name": name, "pool": request.session["pool"], "check_profiles": "program"})

        def read_secrets(session_id: str) -> Mapping[str, str]:
            if request.secrets is None:
                return request_secrets(settings.data_dir, session_id)
            return request.secrets if session_id == request.session["id"] else {}

        ctx.exit(run_worker(settings, caller_secrets=read_secrets))


def _apply(request: WorkerRequest) -> None:
    """Put the caller's variables into the environment, from which the worker takes its settings."""
    for name, value in request.variables.items():
        if name == "PATH":
            os.environ[name] = os.pathsep.join(filter(None, (value, os.environ.get(name))))
        elif value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    worktree = request.session["worktree"]
    allowed = [worktree["repo"], str(find_shared_git_dir(Path(worktree["repo"])))] if worktree else []
    os.environ.update(allow_repositories(load_settings(), *allowed))
