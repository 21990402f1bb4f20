"""Select and start the PTY driver for a profile."""

import shutil
from collections.abc import Callable, Iterable, Mapping

from oah.adapters.agents.drivers.base import DriverContext
from oah.adapters.agents.drivers.command import CommandAgent
from oah.adapters.agents.drivers.headless import HeadlessAgent
from oah.adapters.agents.drivers.marker import MarkerAgent
from oah.core.dialogue.config.profile import Kind, Profile
from oah.core.policy.sessions.agent_options import require_support
from oah.core.policy.sessions.project_config import require_source
from oah.errors import NotFound
from oah.files.trees import discard
from oah.ports.agent import AgentSpec
lazy from oah.adapters.agents.direct.connect import connect
lazy from oah.adapters.agents.drivers.screen import ScreenAgent  # loads the terminal emulator
lazy from oah.adapters.agents.protocol.agent import ProtocolAgent  # only workers with such a program need it

type PtyDriver = MarkerAgent | CommandAgent | ScreenAgent | HeadlessAgent | ProtocolAgent


def preload_drivers(profiles: Iterable[Profile], search_path: str | None = None) -> None:
    """Import the ACP driver now if an ACP program is on the PATH, so that the first run does not wait for it."""
    installed = [each for each in profiles if each.kind is Kind.ACP and shutil.which(each.argv[0], path=search_path)]
    if any(each.tables.get("acp", {}).get("protocol", "acp") == "acp" for each in installed):
        import oah.adapters.agents.acp.client  # noqa: F401, PLC0415 - only the loading is wanted


def _create_protocol_agent(spec: AgentSpec, profile: Profile, context: DriverContext) -> ProtocolAgent:
    return ProtocolAgent(spec, profile, context, connect)


def _create_screen_agent(spec: AgentSpec, profile: Profile, context: DriverContext) -> ScreenAgent:
    return ScreenAgent(spec, profile, context)


_DRIVERS: Mapping[Kind, Callable[[AgentSpec, Profile, DriverContext], PtyDriver]] = {
    Kind.MARKER: MarkerAgent,
    Kind.COMMAND: CommandAgent,
    Kind.SCREEN: _create_screen_agent,
    Kind.HEADLESS: HeadlessAgent,
    Kind.ACP: _create_protocol_agent,
}


class PtyAgentFactory:
    """Agent factory for profiles that run in a terminal."""

    def __init__(self, profiles: Mapping[str, Profile], context: DriverContext) -> None:
        self._profiles = {name: profile for name, profile in profiles.items() if profile.kind is not Kind.NOOP}
        self._context = context

    def prepare(self) -> None:
        """Remove scratch directories left by earlier worker processes. The caller must hold the worker name's lock."""
        self._context.scratch_root.mkdir(parents=True, mode=0o700, exist_ok=True)
        for directory in self._context.scratch_root.iterdir():
            discard(directory)

    def profiles(self) -> tuple[str, ...]:
        return tuple(sorted(self._profiles))

    def open(self, spec: AgentSpec) -> PtyDriver:
        profile = self._profiles.get(spec.profile)
        if profile is None:
            raise NotFound(
                f"unknown agent {spec.profile!r}", code="unknown_agent", hint=f"known: {', '.join(self.profiles())}"
            )
        require_support(profile.name, spec.options, profile.supported_options)
        require_source(profile.name, spec.options, profile.supported_options, has_model=profile.has_model)
        agent = _DRIVERS[profile.kind](spec, profile, self._context)
        agent.start()
        return agent
