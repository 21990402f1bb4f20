"""A fleet with the real agent programs and a mock model, shared by the conformance tests."""

import math
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import psutil

from oah.adapters.mock_model import MockModel
from oah.errors import OahError
from oah.testing.fleet import Fleet
from tests.support.agents.conformance import ALLOW_TOOLS, AgentSession, record_result, unique


def processes_in(directory: Path) -> list[str]:
    return [each.info["name"] for each in psutil.process_iter(["cwd", "name"]) if each.info["cwd"] == str(directory)]


def _parse_time(text: str | None) -> float:
    return datetime.fromisoformat(text).timestamp() if text else math.inf


@dataclass
class Stack:
    fleet: Fleet
    model: MockModel
    root: Path
    shared: AgentSession | None = None
    temporary: list[AgentSession] = field(default_factory=list)

    def session(self, agent: str) -> AgentSession:
        """Return the agent's shared session."""
        if self.shared is None or self.shared.agent != agent:
            self.discard_shared()
            self.shared = AgentSession(self.fleet.client, self.model, agent, self.root / unique())
        return self.shared

    def new_session(self, agent: str, **options) -> AgentSession:
        self.temporary.append(AgentSession(self.fleet.client, self.model, agent, self.root / unique(), **options))
        return self.temporary[-1]

    def tool_session(self, agent: str) -> AgentSession:
        """Return a session that may run shell commands, after a question if the driver can ask one."""
        return (
            self.new_session(agent, OAH_AGENT_ARGS=ALLOW_TOOLS[agent]) if agent in ALLOW_TOOLS else self.session(agent)
        )

    def discard_shared(self) -> None:
        self.temporary += filter(None, [self.shared])
        self.shared = None

    def list_requests_between_runs(self) -> list[tuple[float, str]]:
        """Return the time and the last prompt of each model request that arrived while no run was active."""
        requests = list(self.model.requests)
        sessions = filter(None, (self.shared, *self.temporary))
        runs = [run for session in sessions for run in self.fleet.client.runs(session=session.id) if run["started_at"]]
        periods = [(self._find_first_start(run), _parse_time(run["ended_at"])) for run in runs]
        return [
            (each.received_at, each.last[-200:])
            for each in requests
            if not any(start <= each.received_at <= end for start, end in periods)
        ]

    def _find_first_start(self, run) -> float:
        """Return the start of a run's first attempt. The run's own `started_at` is that of its last."""
        attempts = self.fleet.client.attempts(run["id"]) if run["attempt"] > 1 else [run]
        return min(_parse_time(each["started_at"]) for each in attempts)

    def verify(self, agent, behaviour, check) -> None:
        """Run one cell of the matrix and record its result."""
        assert any(each["name"] == agent and each["workers"] for each in self.fleet.client.agents())
        try:
            check(self, agent)
            assert self.list_requests_between_runs() == []
            record_result(agent, behaviour, passed=True)
        except BaseException:
            record_result(agent, behaviour, passed=False)
            self.discard_shared()
            for session in self.temporary:
                with suppress(OahError):
                    print("\n".join(filter(None, session.client.screen(session_id=session.id)["lines"])))
            raise
        finally:
            self.model.let_go()
            self.model.forget()
            while self.temporary:
                self.fleet.client.close_session(self.temporary.pop().id, cancel=True)
