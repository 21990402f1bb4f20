"""Choose the server for `oah exec`: a private one, the user's own `oah up`, or any other."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Mapping
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.commands.start.continuation import Conversations, describe_missing_conversation
from oah.cli.commands.start.local_profiles import InstalledAgents, find_profile
from oah.cli.commands.start.private_server import (
    PrivateServer,
    build_request,
    find_private_data_dir,
    finds_server,
    leads_terminal,
)
from oah.cli.commands.start.user_settings import describe_unapplied_rules
from oah.cli.connection import Connection, is_inside_run, is_local, load_settings
from oah.cli.errors import print_warning
from oah.cli.supervisor.control import SupervisorLink
from oah.core.policy.caller import POOL_PREFIX
from oah.errors import Conflict, InvalidRequest
from oah.runtime.exec_records import ExecRecords
from oah.runtime.running_stack import read_published_settings

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core import documents


class ExecServer:
    """The server of one command. `cleanup` ends its use, and `continues` means that it must have a conversation.

    Attributes:
        shared: Whether other commands can reach the server, for example to answer a question.
        local: Whether the server's workers see this machine's directories.
        keeps_agent: Whether the session's agent stays for a later prompt.
    """

    def __init__(self, connection: Connection, cleanup: ExitStack, *, continues: bool) -> None:
        self._connection, self._cleanup = connection, cleanup
        self._private = None if connection.url_is_given or is_inside_run() else PrivateServer.find_idle(cleanup)
        if self._private is None and not finds_server(connection):
            self._private = PrivateServer(find_private_data_dir(connection.settings), cleanup)
            if continues and not self._private.has_data:
                raise describe_missing_conversation(None)
        self.shared = self._private is None
        self.local = not self.shared or is_local(connection.url)
        self.keeps_agent = self._has_callers_keys = False
        self._data_dir = self._private.data_dir if self._private else connection.data_dir
        self._records = ExecRecords(self._data_dir)
        self.client = connection.client if self._private is None else self._start(self._private)
        name = str(self._data_dir) if self._private or self._is_own_up else connection.url
        self.conversations = Conversations(self.client, name, local=self.local)

    def _start(self, server: PrivateServer) -> Client:
        def preload() -> object:
            from oah.client import Client

            return Client, self._installed.profiles

        return server.start(with_worker=True, stay=leads_terminal(), meanwhile=preload)

    @cached_property
    def _is_own_up(self) -> bool:
        """Whether the server is the `oah up` of this data directory."""
        published = read_published_settings(self._data_dir) if self.shared and not is_inside_run() else {}
        return bool(published) and published.get("api_url") == self._connection.url

    @cached_property
    def _up(self) -> SupervisorLink | None:
        """The link to the user's own `oah up`. Releases up to 0.3.0 offer none."""
        link = SupervisorLink.connect(self._data_dir) if self._is_own_up else None
        if link is not None:
            self._cleanup.callback(link.close)
        return link if link is not None and link.url == self._connection.url else None

    @cached_property
    def takes_callers_keys(self) -> bool:
        """Whether the workers of a new session can get this user's keys and rules."""
        if self._up is None:
            return self._private is not None
        if not self._up.has_workers or read_published_settings(self._data_dir).get("redis_url"):  # It is embedded.
            return self._up.has_workers
        return all(each["host"] == socket.gethostname() for each in self.client.workers() if each["pool"] == "default")

    @cached_property
    def _installed(self) -> InstalledAgents:
        return InstalledAgents(load_settings(data_dir=self._data_dir))

    def choose_agent(self, spec: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that select a coding agent for a session that names none. Raises InvalidRequest."""
        served = self._installed.list_served(self.client) if self.shared else []
        agent = self._installed.choose(served, local=self.takes_callers_keys)
        click.echo(f"using the agent {agent}", err=True)
        return {"agent": agent, **self._installed.adapt_fallback(agent, spec, defaults)}

    def create_session(self, agent: str, spec: Mapping[str, Any], defaults: Mapping[str, Any]) -> documents.Session:
        """Create a session, with the user's keys and rules if its workers can get them. Raises InvalidRequest."""
        fields = self._build_callers_fields(agent, spec, defaults) if self.takes_callers_keys else None
        session = self.client.create_session(**{**spec, **(fields or {})})
        if fields is not None:
            self._records.add(session["id"], session["pool"])
        return session

    def _build_callers_fields(
        self, agent: str, spec: Mapping[str, Any], defaults: Mapping[str, Any]
    ) -> dict[str, Any] | None:
        """On `oah up`, only an agent that uses a provider gets the user's keys, and not if a pool was chosen."""
        profile = find_profile(self._data_dir, agent)
        if self.shared and (not (profile and profile.provider_env) or spec.get("pool") or defaults.get("pool")):
            return None
        if not self.shared and profile and (fault := self._installed.find_fault(profile)):
            raise InvalidRequest(f"cannot run the agent '{agent}': {fault}", code="program_not_found")
        fields = CallerEnvironment(agent, profile).session_fields(spec, defaults.get("env") or {}, shared=self.shared)
        return fields if self._fits_shared_workers(spec) else {"pool": POOL_PREFIX + secrets.token_hex(6), **fields}

    def _fits_shared_workers(self, spec: Mapping[str, Any]) -> bool:
        """Return whether the session can stay in the default pool, whose pauses, cordons and slots then apply."""
        if self._up is None or "worktree" not in spec:
            return self._up is not None
        repository = Path(spec["worktree"]["repo"]).resolve()
        return any(repository.is_relative_to(each.resolve()) for each in self._up.repositories)

    def record(self, session: documents.Session) -> None:
        """Give the user's keys from now on to a session in a private pool that the user has named."""
        if self._has_own_pool(session):
            self._records.add(session["id"], session["pool"])

    def require_recorded(self, session: documents.Session) -> None:
        """Refuse a session that expects the user's keys, but that somebody else may have created. Raises Conflict."""
        if self._has_own_pool(session) and not self._records.has(session["id"]):
            raise Conflict(
                f"this directory's last session, {session['id']}, is not known to come from your `oah exec`",
                hint=f"to give it your keys, pass --session {session['id']} instead of --continue",
            )

    def _has_own_pool(self, session: documents.Session) -> bool:
        return session["pool"].startswith(POOL_PREFIX) and (not self.shared or self._is_own_up)

    def serve(self, session: documents.Session) -> None:
        """Hand over the user's keys, and start a worker if the session needs one.

        Raises InvalidRequest or Unavailable.
        """
        self._has_callers_keys = bool(self._private or self._up or self._has_own_pool(session)) and self._records.has(
            session["id"]
        )
        if self._has_callers_keys or self._private:
            request = build_request(session, self._data_dir)
            host = self._private or self._up or self._start_beside_up()
            host.serve(request)
            self.keeps_agent = isinstance(host, SupervisorLink) or (host.stays and self._has_own_pool(session))
        applies_rules = self._has_callers_keys or not self.local or is_inside_run()
        if not applies_rules and (warning := describe_unapplied_rules(session["agent"])):
            print_warning(warning)

    def _start_beside_up(self) -> PrivateServer:
        server = PrivateServer(self._data_dir, self._cleanup)
        server.start(with_worker=True)
        return server

    def is_model(self, agent: str) -> bool:
        """Return whether the agent passes its input to a model. Only the server may know a custom profile."""
        if (profile := find_profile(self._data_dir, agent)) is not None:
            return bool(profile.supported_options) or "signals" in profile.tables
        return not is_inside_run() and any(
            each["name"] == agent and each.get("options") for each in self.client.agents()
        )

    def explain_key(self, session: documents.Session) -> str | None:
        """Say how to supply the provider's key for this session."""
        caller = CallerEnvironment(session["agent"], find_profile(self._data_dir, session["agent"]))
        return caller.explain_key(session, private=self._has_callers_keys)
