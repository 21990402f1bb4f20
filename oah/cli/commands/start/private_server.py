"""The server that `oah exec` runs if the user has none.

It keeps each project's data, so history, rules and sessions last. Each session has a pool of its own.
Several commands can therefore share the directory, and a worker with the caller's keys takes no other work.

In a script, the server ends with the command. In a terminal, it stays for the next prompt.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

import oah
from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.local_profiles import find_profile, stamp_program
from oah.cli.commands.start.user_environment import UserEnvironmentReader
from oah.cli.connection import Connection, load_settings, read_admin_key
from oah.cli.data.placement import find_private_data_dir, open_private_data
from oah.cli.errors import print_warning
from oah.cli.notices import print_once
from oah.cli.supervisor import idle_server
from oah.cli.supervisor.control import SupervisorLink
from oah.cli.supervisor.private_stack import PrivateStack
from oah.cli.supervisor.session_workers import WorkerRequest
from oah.cli.supervisor.stack import EMBEDDED_URL, EXEC_LOCK_FILE, StackPlan, free_port, is_port_in_use
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.model.user_configuration import CONFIGURATION_SECRET
from oah.core.model.user_environment import USER_SECRET
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.errors import OahError, Unavailable
from oah.files import locks
from oah.runtime.credentials import credentials_path
from oah.runtime.exec_records import ExecRecords
from oah.runtime.project_data import INSIDE, find_outside, find_project, find_shared_git_dir, locate_data

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core import documents

_DATA_GROUPS = ("secret", "repo", "workspace", "usage", "requeue", "recovery", "quarantine")
_DATA_COMMANDS = (
    *(f"run {name}" for name in ("list", "show", "diff", "logs", "result", "steps", "attempts", "wait", "cancel")),
    *(f"session {name}" for name in ("list", "show", "diff", "apply", "discard", "fork", "close", "reopen", "upload")),
)
_SETUP_COMMANDS = ("secret set", "repo add", "workspace update")
_WORKER_COMMANDS = ("session publish", "session files", "session download")
_VIEWS = ("console", "top", "doctor", "agent list")
_SUBMITTING_COMMANDS = (
    *(f"run {name}" for name in ("submit", "batch", "steer", "requeue")),
    *("console", "session send", "session wake", "schedule trigger"),
)
"""They leave runs that no command provides a worker for."""
_PLAN_ENV = {"OAH_CONTROLLER__PORT": "0", "OAH_WORKER__DRAIN_GRACE_SECONDS": "0"}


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


def has_private_data() -> bool:
    """Return whether the project has the results of an earlier command."""
    return (find_private_data_dir() / EXEC_LOCK_FILE).exists()


def has_only_private_server(connection: Connection) -> bool:
    """Return whether the user's runs are those that `oah exec` has left without a server."""
    return not finds_server(connection) and has_private_data()


def start_for_command(connection: Connection) -> Client | None:
    """Use the running private server, or start one if the current command can work on the project's data."""
    context = click.get_current_context(silent=True)
    if context is None:  # another thread
        return None
    command = context.command_path.removeprefix(context.find_root().command_path).strip()
    if not (has_private_data() or command in (*_SETUP_COMMANDS, "console")):
        if not connection.url_is_given and not is_port_in_use("127.0.0.1", connection.settings.api_port):
            report_nearby_project()
        return None
    if not (_may_start(command) or _is_running()) or finds_server(connection):
        return None
    server = PrivateHost.open(context.with_resource(ExitStack()))
    client = server.start(with_worker=command in _WORKER_COMMANDS, stay=command in _SUBMITTING_COMMANDS)
    connection.use_private_server(server.url)
    if command in _SUBMITTING_COMMANDS:
        server.attend(None)
    if command in _WORKER_COMMANDS:
        session, records = client.session(context.params["session_id"]), ExecRecords(server.data_dir)
        if is_exec_pool(session["pool"]) or records.has(session["id"]):
            records.add(session["id"], session["pool"])
            server.serve(build_request(session, server.data_dir))
    return client


def report_nearby_project() -> None:
    """Name the project that the user may have meant: the main checkout of this worktree, or a parent directory."""
    project = find_project()
    for other in (find_shared_git_dir(project).parent, *project.parents):
        if other != project and os.path.exists(locate_data(other) / EXEC_LOCK_FILE):
            print_warning(f"{project} is a project of its own; for the sessions of {other}, run the command there")
            return


def _may_start(command: str) -> bool:
    """Return whether a command starts a private server. A script may use a view as its own server's health check."""
    if command not in _VIEWS:
        return command.partition(" ")[0] in _DATA_GROUPS or command in (*_DATA_COMMANDS, *_WORKER_COMMANDS)
    record = find_outside(find_project())
    return leads_terminal() or (record is not None and not record.for_servers)


def _is_running() -> bool:
    link = SupervisorLink.connect(find_private_data_dir())
    if link is not None:
        link.close()
    return link is not None


def build_request(session: documents.Session, data_dir: Path) -> WorkerRequest:
    """Describe the worker that this user's environment calls for. Raises InvalidRequest."""
    profile = find_profile(data_dir, session["agent"])
    caller = CallerEnvironment(session["agent"], profile)
    secrets = {}
    inherited: set[str] = set()
    if profile is not None:
        reader = UserEnvironmentReader(session, profile)
        if (user := reader.read(ExecRecords(data_dir).get_environment(session["id"]))) is not None:
            secrets[USER_SECRET] = user.encode()
        if reader.configuration is not None:
            secrets[CONFIGURATION_SECRET] = reader.configuration.encode()
        inherited = reader.entries
        print_once(data_dir, *reader.notices, again=not session.get("last_run"))
    secrets |= caller.worker_secrets(session, data_dir, program=stamp_program(profile), inherited=inherited)
    return WorkerRequest(session=session, variables=caller.variables(session), secrets=secrets)


def leads_terminal() -> bool:
    """Return whether a person typed this command: it leads its terminal's foreground process group, outside CI."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpid() and not os.environ.get("CI")
    return False


class PrivateHost:
    """A command's use of a private server. `cleanup` ends it."""

    def __init__(self, data_dir: Path, cleanup: ExitStack) -> None:
        self.data_dir, self._cleanup = data_dir, cleanup
        self._placement = cleanup.enter_context(ExitStack())
        self._link: SupervisorLink | None = None
        self._stack: PrivateStack | None = None

    @classmethod
    def open(cls, cleanup: ExitStack) -> PrivateHost:
        """Prepare the project's data directory, which then stays in place until `start` returns. Raises Conflict."""
        with ExitStack() as placement:
            host = cls(placement.enter_context(open_private_data()), cleanup)
            host._placement.push(placement.pop_all())
        return host

    @classmethod
    def find_idle(cls, cleanup: ExitStack) -> PrivateHost | None:
        """Return the server that an earlier command with the same settings has left, without loading the settings."""
        server = cls(Path(os.environ.get("OAH_DATA_DIR") or locate_data(find_project())).absolute(), cleanup)
        return server if server._join(replace=False) else None

    @property
    def stays(self) -> bool:
        """Whether the server outlasts this command."""
        return self._link is not None

    @property
    def url(self) -> str:
        """The base URL of the started server's API."""
        return self._link.url if self._link else self._require_stack().plan.url

    def start(self, *, with_worker: bool, stay: bool = False, meanwhile: Callable[[], object] = tuple) -> Client:
        """Join the idle server or start one, and return a client for it. Raises Unavailable.

        `meanwhile` is called while a new server loads.
        """
        if self._link is None:
            with locks.locked(self.data_dir / EXEC_LOCK_FILE):  # Only one command creates the database and keys.
                if not self._join():
                    self._launch(meanwhile, with_worker=with_worker, stay=stay)
                    if with_worker and leads_terminal():
                        click.echo("the server is ready; starting a worker and the agent", err=True)
        self._placement.close()
        from oah.client import Client

        return self._cleanup.enter_context(Client(self.url, read_admin_key(self.data_dir)))

    def serve(self, request: WorkerRequest) -> None:
        """Get a ready worker for a session. Raises Unavailable."""
        if self._link is not None:
            self._link.serve(request)
            return
        self._require_stack().workers.acquire_ready(request)
        self._cleanup.enter_context(self._require_stack().maintained())

    def attend(self, session_id: str | None) -> None:
        """Keep working after this command, for one session or with None for all. Raises Unavailable."""
        if self._link is None:
            hint = "use `oah up`, or a data directory on a file system with sockets"
            raise Unavailable(f"the private server on {self.data_dir} cannot outlast this command", hint=hint)
        self._link.attend(session_id)

    def _require_stack(self) -> PrivateStack:
        assert self._stack is not None  # set by `start`
        return self._stack

    def _join(self, *, replace: bool = True) -> bool:
        """Connect to the idle server. If it has other settings or another version, `replace` stops it."""
        link = SupervisorLink.connect(self.data_dir)
        if link is None:
            return False
        if link.fingerprint == _compute_fingerprint(self.data_dir):
            self._link = link
            self._cleanup.callback(link.close)
        elif link.fingerprint is None or not replace:  # `oah up` has no fingerprint.
            link.close()
        else:
            link.stop(wait=False)
        return self._link is not None

    def _launch(self, meanwhile: Callable[[], object], *, with_worker: bool, stay: bool) -> None:
        plan = StackPlan(self.data_dir, workers=0, port=free_port(), one_server=True, env=_PLAN_ENV)
        _validate_secrets_key(self.data_dir)
        if stay:
            with suppress(OSError):  # Some file systems have no sockets.
                idle_server.launch(plan, _compute_fingerprint(self.data_dir))
                lifetime = "it stops when it has been idle, or with `oah down`"
                click.echo(f"starting a private server with its data in {self.data_dir}; {lifetime}", err=True)
                meanwhile()
                self._report_isolation()
            if self._join():
                return
        click.echo(f"starting a private server for this command, with its data in {self.data_dir}", err=True)
        self._stack = self._cleanup.enter_context(PrivateStack(plan, with_worker=with_worker))
        meanwhile()
        if with_worker:
            self._report_isolation()
        self._stack.wait_ready()

    def _report_isolation(self) -> None:
        from oah.bootstrap.sandbox import describe_isolation_limits

        settings = load_settings(data_dir=self.data_dir, redis_url=EMBEDDED_URL)
        print_once(self.data_dir, *describe_isolation_limits(settings))


def _validate_secrets_key(data_dir: Path) -> None:
    from oah.cli.commands.start.up import validate_secrets_key

    validate_secrets_key(load_settings(data_dir=data_dir))


def _compute_fingerprint(data_dir: Path) -> str:
    """Digest the version of OAH and everything that a server reads only at its start."""
    variables = sorted(each for each in os.environ.items() if each[0].upper().startswith("OAH_"))
    files = [Path(oah.__file__), Path(os.environ.get("OAH_CONFIG") or "oah.toml"), credentials_path()]
    project = None if os.environ.get("OAH_DATA_DIR") else find_project()
    # A new server follows a renamed project, and finds profiles that the checkout has gained.
    place = (str(project), os.path.isdir(project / INSIDE / PROFILES_DIR)) if project else None
    stamps = []
    for file in (*files, *sorted((data_dir / PROFILES_DIR).glob("*.toml"))):
        with suppress(OSError):
            stamps.append((str(file.absolute()), file.stat().st_ctime_ns))
    return hashlib.sha256(ascii((oah.__version__, sys.executable, variables, stamps, place)).encode()).hexdigest()
