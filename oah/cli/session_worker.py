"""The worker process for one `oah exec` session. See `oah.cli.supervisor.session_workers`."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping

import click

from oah.cli.commands.serve import ServeCommand
from oah.cli.connection import load_settings
from oah.cli.supervisor.session_workers import WorkerRequest
from oah.cli.supervisor.stack import allow_repositories
from oah.runtime.gc_tuning import pause_gc


@click.command(cls=ServeCommand)
@click.argument("name")
@click.argument("lifeline", type=int)
@click.pass_context
def session_worker_run(ctx: click.Context, /, name: str, lifeline: int) -> None:
    """Load the libraries, wait for a request on the parent's pipe, and serve its session's pool."""
    watch_parent: Callable[[], None] = ctx.obj
    with pause_gc():
        from oah.bootstrap.worker import run_worker

        with os.fdopen(lifeline, "rb", closefd=False) as pipe:
            line = pipe.readline()
        if not line.endswith(b"\n"):
            return
        watch_parent()
        request = WorkerRequest(**json.loads(line))
        secrets = {request.session["id"]: _apply(request)}
        options = {"name": name, "pool": request.session["pool"], "check_profiles": "program"}
        ctx.exit(run_worker(load_settings(worker=options), caller_secrets=lambda each: secrets.get(each, {})))


def _apply(request: WorkerRequest) -> Mapping[str, str]:
    """Put the caller's variables into the environment, from which the worker takes its settings. Return the secrets."""
    for name, value in request.variables.items():
        if name == "PATH":
            os.environ[name] = os.pathsep.join(filter(None, (value, os.environ.get(name))))
        elif value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    settings, session, secrets = load_settings(), request.session, request.secrets
    if secrets is None:
        from oah.cli.commands.start.caller_environment import CallerEnvironment
        from oah.cli.commands.start.local_profiles import find_profile

        caller = CallerEnvironment(session["agent"], find_profile(settings.data_dir, session["agent"]))
        secrets = caller.worker_secrets(session, settings.data_dir)
    os.environ.update(allow_repositories(settings, *([session["worktree"]["repo"]] if session["worktree"] else [])))
    return secrets
