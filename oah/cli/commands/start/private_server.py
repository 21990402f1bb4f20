"""The server that `oah exec` runs for one prompt if the user has none.

It keeps its data in the project's `.oah`, so history, rules and kept sessions last. Each session has a pool of its
own. Several commands can therefore share the directory, and a worker with the caller's keys takes no other work.
"""

from __future__ import annotations

import fcntl
import itertools
import os
import secrets
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.up import prepare_data_dir
from oah.cli.connection import Connection, load_settings, read_admin_key
from oah.cli.supervisor.stack import LocalStack, StackPlan, allow_repositories, free_port, is_port_in_use
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.policy.agent_choice import choose_agent
from oah.core.policy.caller import POOL_PREFIX
from oah.errors import InvalidRequest, OahError

if TYPE_CHECKING:
    from oah.cli.output import Document
    from oah.client import Client
    from oah.core.dialogue.config.profile import Profile
    from oah.settings import Settings

_DATA_GROUPS = ("secret", "repo", "workspace", "usage")
_DATA_COMMANDS = (
    *(f"run {name}" for name in ("list", "show", "diff", "logs", "result", "steps", "attempts")),
    *(f"session {name}" for name in ("list", "show", "diff", "apply", "fork", "close", "upload")),
)
_SETUP_COMMANDS = ("secret set", "repo add", "workspace update")
_WORKER_COMMANDS = ("session publish", "session files", "session download")
_LOCK_FILE = "exec.lock"
_START_SECONDS = 120
_STOP_SECONDS = 15


def finds_server(connection: Connection) -> bool:
    """Return whether a server is configured, or one on the default port accepts this project's key."""
    if connection.has_server:
        return True
    try:
        return is_port_in_use("127.0.0.1", connection.settings.api_port) and bool(
            connection.configured_client.identity()
        )
    except (OahError, ValueError):
        return False


def load_local_profiles(settings: Settings) -> dict[str, Profile]:
    """Return the built-in profiles and those of the data directory."""
    from oah.adapters.agents.profiles import read_catalogue

    return read_catalogue(settings.data_dir / PROFILES_DIR).profiles


def choose_installed(
    profiles: Mapping[str, Profile], installed: Collection[str], configured: Collection[str] = ()
) -> str:
    """Choose among the recommended profiles. Raises InvalidRequest."""
    from oah.core.dialogue.config.profile import list_recommended

    return choose_agent(list_recommended(profiles), installed, configured)


def start_for_command(connection: Connection) -> Client | None:
    """Start a private server if the current command can work on the data that `oah exec` has left."""
    context = click.get_current_context(silent=True)
    if context is None:  # another thread
        return None
    group, command = context.find_root().invoked_subcommand, " ".join(context.command_path.split()[-2:])
    if not (group in _DATA_GROUPS or command in (*_DATA_COMMANDS, *_WORKER_COMMANDS)):
        return None
    server = PrivateServer(connection.settings, context.with_resource(ExitStack()))
    has_data = (server.settings.data_dir / _LOCK_FILE).exists()
    if not (has_data or command in _SETUP_COMMANDS) or finds_server(connection):
        return None
    client = server.start()
    if command in _WORKER_COMMANDS:
        session = client.session(context.params["session_id"])
        if session["pool"].startswith(POOL_PREFIX):
            server.serve(session)
    return client


class PrivateServer:
    """An API with a controller, and one worker. `cleanup` stops them, and they also exit with this process."""

    def __init__(self, settings: Settings, cleanup: ExitStack) -> None:
        named = "data_dir" in settings.model_fields_set
        self.settings = settings if named else load_settings(data_dir=_find_project() / ".oah")
        self._cleanup = cleanup
        self._profiles = load_local_profiles(self.settings)
        ports = dict.fromkeys(("OAH_CONTROLLER__PORT", "OAH_WORKER__PORT"), "0")
        self._plan = StackPlan(self.settings.data_dir, workers=0, port=free_port(), one_server=True, env=ports)

    def start(self) -> Client:
        """Start the API and return a client for it. Raises Unavailable."""
        from oah.client import Client

        data_dir = self.settings.data_dir
        click.echo(f"starting a private server for this command, with its data in {data_dir}", err=True)
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._name = self._cleanup.enter_context(_reserve_name(data_dir))
        log = self._cleanup.enter_context((data_dir / f"{self._name}.log").open("w", encoding="utf-8", buffering=1))
        self._stack = LocalStack(self._plan, sink=lambda name, line: print(name, line, file=log))
        self._cleanup.callback(self._stack.stop, grace=_STOP_SECONDS)
        with (data_dir / _LOCK_FILE).open("w") as lock:  # Only one command creates the database and the admin key.
            fcntl.flock(lock, fcntl.LOCK_EX)
            prepare_data_dir(self.settings)
            self._stack.start()
            self._stack.wait_ready(within=_START_SECONDS)
        return self._cleanup.enter_context(Client(self._plan.url, read_admin_key(data_dir)))

    def choose_agent(self) -> str:
        """Return the installed coding agent, or among several the one with a key. Raises InvalidRequest."""
        installed = [name for name in self._profiles if self._find_fault(name) is None]
        configured = [name for name in installed if self._describe_caller(name).exported]
        return choose_installed(self._profiles, installed, configured)

    def session_fields(self, agent: str, spec: Mapping[str, Any], default_env: Mapping[str, Any]) -> dict[str, Any]:
        """Return a new session's pool, and the fields that come from the caller. Raises InvalidRequest."""
        if fault := self._find_fault(agent):
            raise InvalidRequest(f"cannot run the agent '{agent}': {fault}", code="program_not_found")
        fields = self._describe_caller(agent).session_fields(spec, default_env)
        return {"pool": POOL_PREFIX + secrets.token_hex(6), **fields}

    def serve(self, session: Document) -> None:
        """Start the worker for a session. Raises InvalidRequest or Unavailable."""
        values = self._describe_caller(session["agent"]).worker_secrets(session, self.settings.data_dir)
        keys = {f"OAH_SECRET_{name}": value for name, value in values.items()}
        worker = {"POOL": session["pool"], "DRAIN_GRACE_SECONDS": "0", "CHECK_PROFILES": "program"}
        env = {**self._plan.env, **keys, **{f"OAH_WORKER__{name}": value for name, value in worker.items()}}
        env |= allow_repositories(self.settings, *([session["worktree"]["repo"]] if session["worktree"] else []))
        self._stack.plan = replace(self._plan, env=env)
        self._stack.want_workers([self._name])
        self._stack.wait_ready(within=_START_SECONDS, workers=True)
        self._cleanup.enter_context(self._stack.supervised())

    def _describe_caller(self, agent: str) -> CallerEnvironment:
        return CallerEnvironment(agent, self._profiles.get(agent))

    def _find_fault(self, agent: str) -> str | None:
        from oah.adapters.agents.version_probe import VersionProbe
        from oah.bootstrap.agent_path import agent_path

        profile = self._profiles.get(agent)
        return None if profile is None else VersionProbe(agent_path(self.settings)).locate(profile).fault


def _find_project() -> Path:
    """Return the root of the enclosing repository, unless the current directory has data of its own."""
    here = Path.cwd()
    roots = (each for each in (here, *here.parents) if (each / ".git").exists() and each.stat().st_uid == os.geteuid())
    return here if (here / ".oah").is_dir() else next(roots, here)


@contextmanager
def _reserve_name(data_dir: Path) -> Iterator[str]:
    """Hold the first free worker name. Reusing names lets a worker clean up after a killed predecessor."""
    for number in itertools.count(1):
        with (data_dir / f"exec-{number}.lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            yield f"exec-{number}"
            return
