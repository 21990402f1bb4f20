"""Run `oah` with a `noop` agent that reports a whole turn.

The other queues call a function in their worker. This agent does the same for OAH, so that no system pays for an
agent's process. It also works with the previous release on the `PYTHONPATH`.
"""

import time
from unittest.mock import patch

from benchmarks import workload
from oah.adapters.inprocess.noop import NoopAgent
from oah.cli.main import main
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.ports.agent import TurnControl, TurnRequest, TurnResult, TurnStatus


def run_turn(_: NoopAgent, request: TurnRequest, control: TurnControl) -> TurnResult:
    """Report the text and the tool calls of the workload, and return its usage."""
    turn = workload.Turn.from_input(request.input)
    for call in map(str, range(turn.calls)):
        control.on_output(workload.TEXT)
        control.on_step(StepReport(call, StepKind.TOOL, workload.TOOL_NAME, data={"input": workload.TOOL_INPUT}))
        time.sleep(turn.call_seconds)
        control.on_step(StepReport(call, StepKind.TOOL, "", StepOutcome.COMPLETED, {"output": workload.TOOL_OUTPUT}))
    usage = Usage(input_tokens=workload.INPUT_TOKENS, output_tokens=workload.OUTPUT_TOKENS)
    return TurnResult(status=TurnStatus.COMPLETED, output=workload.TEXT, exit_code=0, keep_warm=True, usage=usage)


if __name__ == "__main__":
    with patch.object(NoopAgent, "run_turn", run_turn):
        main()
