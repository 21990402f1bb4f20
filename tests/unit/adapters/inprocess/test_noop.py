"""Tests for the in-process noop agent and agent factory selection."""

from datetime import timedelta

import pytest

from oah.adapters.inprocess.noop import AgentsByProfile, NoopAgentFactory
from oah.errors import NotFound
from oah.ports.agent import AgentSpec, TurnRequest, TurnStatus
from tests.support.agents.turns import HeldTurn


def spec(profile: str = "noop") -> AgentSpec:
    return AgentSpec(
        agent_id="a",
        session_id="s",
        workspace_id="w",
        profile=profile,
        run_id="r",
        attempt=1,
        worker_id="w.1",
        cwd="/nonesuch",
        home="/nonesuch",
        deadline_boottime=0.0,
    )


def request(text: str) -> TurnRequest:
    return TurnRequest(run_id="r", attempt=1, input=text)


def test_noop_echoes_input_and_stays_warm_until_closed() -> None:
    agent = NoopAgentFactory().open(spec())
    agent.bind(run_id="r", attempt=2)
    result = agent.run_turn(request("hello"), HeldTurn())
    assert (result.status, result.output, result.exit_code, result.keep_warm) == (
        TurnStatus.COMPLETED,
        "hello",
        0,
        True,
    )
    assert agent.warm
    assert agent.close(timedelta(0))
    assert not agent.warm
    assert not agent.is_alive()


def test_noop_rejects_invalid_input_and_honours_cancel() -> None:
    agent = NoopAgentFactory().open(spec())
    assert agent.run_turn(request("a\0"), HeldTurn()).error_code == "input_rejected"
    control = HeldTurn()
    control.cancel()
    assert agent.run_turn(request("x"), control).status is TurnStatus.CANCELLED


def test_factory_is_selected_by_profile() -> None:
    agents = AgentsByProfile(NoopAgentFactory(), NoopAgentFactory())
    assert agents.profiles() == ("noop",)
    assert agents.open(spec()).agent_id == "a"
    with pytest.raises(NotFound) as caught:
        agents.open(spec("nonesuch"))
    assert caught.value.code == "unknown_agent"
    assert caught.value.hint == "known agents: noop"
    with pytest.raises(NotFound):
        NoopAgentFactory().open(spec("shell"))
