"""Look up the agent profiles and programs of this machine."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import cached_property
from importlib import resources
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.cli.commands.start.caller_environment import CallerEnvironment
from oah.cli.connection import load_settings
from oah.core.dialogue import profiles as builtin
from oah.core.policy.sessions.agent_choice import choose_agent, list_awaited
from oah.errors import Forbidden
from oah.worker.profile_checks import PENDING

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core.dialogue.config.profile import Profile
    from oah.settings import Settings

_POLL_SECONDS = 0.25


def find_profile(data_dir: Path, name: str) -> Profile | None:
    """Return one profile. The others are loaded only if necessary, because that would slow down every prompt."""
    file = resources.files(builtin) / f"{name}.toml"
    if file.is_file() and not any((data_dir / builtin.PROFILES_DIR).glob("*.toml")):
        from oah.adapters.agents.profile_inheritance import read_builtin_profile

        return read_builtin_profile(name)
    return _load_profiles(data_dir).get(name)


def _load_profiles(data_dir: Path) -> dict[str, Profile]:
    from oah.adapters.agents.profiles import read_catalogue

    return read_catalogue(data_dir / builtin.PROFILES_DIR).profiles


def stamp_program(profile: Profile | None) -> str:
    """Return a text that changes when the profile's program is replaced or updated."""
    if profile is not None and profile.argv and (found := shutil.which(profile.argv[0])):
        with suppress(OSError):
            return f"{os.path.realpath(found)} {os.stat(found).st_ctime_ns}"
    return ""


class InstalledAgents:
    """The agents whose programs a worker on this data directory finds."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir

    @cached_property
    def _settings(self) -> Settings:
        return load_settings(data_dir=self.data_dir)

    @cached_property
    def profiles(self) -> dict[str, Profile]:
        """The built-in profiles and those of the data directory."""
        return _load_profiles(self.data_dir)

    def choose(self, served: Collection[str] = (), *, local: bool) -> str:
        """Return the available coding agent, or among several the one with a key. Raises InvalidRequest.

        `served` names the agents of a running server. With `local`, the user's keys count too, and their own programs
        if the server has no coding agent.
        """
        from oah.core.dialogue.config.profile import list_recommended

        own = [name for name, profile in self.profiles.items() if local and self.find_fault(profile) is None]
        callers = {name: CallerEnvironment(name, each) for name, each in self.profiles.items() if local}
        configured = [name for name, caller in callers.items() if caller.exported]
        configured = configured or [name for name, caller in callers.items() if caller.has_configured_provider()]
        recommended = list_recommended(self.profiles)
        is_served = any(name in served for names in recommended for name in names)
        return choose_agent(recommended, served if is_served else {*served, *own}, configured)

    def list_served(self, client: Client) -> list[str]:
        """Return a server's agents, after waiting for the checks that could change the choice among them."""
        from oah.core.dialogue.config.profile import list_recommended

        programs = list_recommended(self.profiles)
        announced = False
        while True:
            pending = _list_pending(client)
            served = [each["name"] for each in client.agents() if each["workers"]]
            awaited = list_awaited(programs, served, pending)
            if not awaited:
                return served
            if not announced:
                click.echo(f"waiting for the server to check {', '.join(awaited)}", err=True)
                announced = True
            time.sleep(_POLL_SECONDS)

    def adapt_fallback(self, agent: str, spec: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
        """Return the session fields that make a chosen fallback as careful as ACP, and print what it lacks."""
        from oah.core.dialogue.config.profile import choose_fallback_permissions

        preferred = next((each for each in self.profiles.values() if each.recommended and each.fallback == agent), None)
        if preferred is None or agent not in self.profiles:
            return {}
        if preferred.tables.get("acp", {}).get("continues"):
            lacks = "this session has no checkpoints, does not sleep while it waits, and may show no cost"
            click.echo(f"without the ACP adapter {preferred.argv[0]}, {lacks}", err=True)
        if spec.get("permissions") or defaults.get("permissions"):
            return {}
        env = {**(defaults.get("env") or {}), **spec.get("env", {})}
        level = choose_fallback_permissions(preferred, self.profiles[agent], str(env.get("OAH_AGENT_ARGS", "")))
        return {"permissions": level} if level else {}

    def find_fault(self, profile: Profile) -> str | None:
        """Return why the profile's program cannot be run, or None if it can."""
        from oah.adapters.agents.version_probe import VersionProbe
        from oah.bootstrap.agent_path import agent_path

        return VersionProbe(agent_path(self._settings)).locate(profile).fault


def _list_pending(client: Client) -> set[str]:
    """Return the profiles that a worker is still checking, or none if the key may not list workers."""
    try:
        workers = client.workers()
    except Forbidden:
        return set()
    return {name for worker in workers for name, reason in worker.get("withdrawn", {}).items() if reason == PENDING}
