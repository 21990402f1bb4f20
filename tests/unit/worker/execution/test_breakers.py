"""Test how far an attempt has got. A circuit breaker repeats only an attempt that can have had no effect."""

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.model.runs.turn import Continue, Fix, Prompt
from oah.ports.agent import TurnResult, TurnStatus
from oah.worker.execution.breakers import Reach, extend_reach


@pytest.mark.parametrize(
    ("earlier", "turn", "result", "facts", "reach"),
    [
        (Reach.NO_INPUT, Prompt, {}, {}, Reach.NO_RESPONSE),
        (Reach.NO_INPUT, Continue, {}, {}, Reach.NO_RESPONSE),
        (Reach.NO_INPUT, Prompt, {"status": TurnStatus.COMPLETED}, {}, Reach.MODEL),
        (Reach.NO_INPUT, Prompt, {"usage": Usage(output_tokens=1)}, {}, Reach.MODEL),
        (Reach.NO_INPUT, Prompt, {}, {"has_called_tool": True}, Reach.MODEL),
        (Reach.NO_INPUT, Prompt, {}, {"has_model": False}, Reach.UNKNOWN),
        (Reach.NO_INPUT, Prompt, {"status": TurnStatus.COMPLETED}, {"has_model": False}, Reach.UNKNOWN),
        (Reach.NO_INPUT, Prompt, {"error_code": "spawn_failed"}, {}, Reach.NO_INPUT),
        (Reach.NO_INPUT, Fix, {}, {}, Reach.UNKNOWN),
        (Reach.UNKNOWN, Prompt, {"error_code": "spawn_failed"}, {}, Reach.UNKNOWN),
        (Reach.MODEL, Prompt, {}, {}, Reach.MODEL),
    ],
)
def test_reach_after_a_turn(earlier, turn, result, facts, reach):
    ended = TurnResult(**{"status": TurnStatus.FAILED} | result)
    assert extend_reach(earlier, turn("Work."), ended, **{"has_model": True, "has_called_tool": False} | facts) is reach
