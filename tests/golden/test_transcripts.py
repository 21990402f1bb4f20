"""Apply each profile's signal rules to transcripts that the real program wrote against the mock model.

The files keep only records that produce events, without their bulkiest display fields.
"""

import json
from pathlib import Path

import pytest

from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.profiles import load_profiles
from oah.core.dialogue.turn_log import TurnLog

# Whether the turn ended, its reply, error code, tool outcomes and input tokens.
APPROVED = (True, "**Done.**", None, ["completed"], 18)
REJECTED = (True, "", None, ["denied"], 9)
INTERRUPTED = (True, "", None, [], None)
UNFINISHED = (False, "", None, [], None)
WRONG_KEY = (True, "", "provider_authentication", [], None)
RATE_LIMITED = (True, "", "provider_rate_limit", [], None)
HEADLESS_DENIAL = (True, "ANSWER turns=1 heard=", None, ["denied"], 18)
FAILED_TOOL = (True, "ANSWER turns=1 heard=t", None, ["failed"], 18)

TURNS = {
    "claude-code": [REJECTED, UNFINISHED, WRONG_KEY, RATE_LIMITED, HEADLESS_DENIAL],
    "codex": [APPROVED, REJECTED, INTERRUPTED, WRONG_KEY, RATE_LIMITED, HEADLESS_DENIAL],
    "gemini": [APPROVED, REJECTED, INTERRUPTED, WRONG_KEY, UNFINISHED, HEADLESS_DENIAL],
    "qwen": [APPROVED, REJECTED, UNFINISHED, WRONG_KEY, RATE_LIMITED, HEADLESS_DENIAL],
    "copilot": [APPROVED, REJECTED, INTERRUPTED, WRONG_KEY, UNFINISHED, HEADLESS_DENIAL],
    "pi": [FAILED_TOOL, (True, "**Done.**", None, [], 9), INTERRUPTED, WRONG_KEY, RATE_LIMITED],
}


def summarize(log: TurnLog) -> tuple[object, ...]:
    tools = [step.outcome for step in log.take_steps() if step.kind == "tool" and step.outcome]
    return log.ended, log.reply, log.error and log.error[0], tools, log.usage.input_tokens


@pytest.mark.parametrize("name", TURNS)
def test_recorded_turns_are_read_correctly(name: str) -> None:
    rules = compile_signal_rules(load_profiles()[name])
    logs: list[TurnLog] = []
    for line in (Path(__file__).parent / "transcripts" / f"{name}.jsonl").read_text().splitlines():
        for signal in rules.extract(json.loads(line)):
            if signal.event == "prompt" and signal.text():
                logs.append(TurnLog())
            logs[-1].apply(signal)
    assert list(map(summarize, logs)) == TURNS[name]
