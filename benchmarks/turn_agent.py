"""A small ACP agent whose every turn is that of `benchmarks.workload`. It uses only the standard library."""

import json
import sys
import time
from typing import Any

from benchmarks import workload


def send(**message: Any) -> None:
    """Write one JSON-RPC message."""
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def send_update(kind: str, **fields: Any) -> None:
    """Notify the client of an event in the session."""
    send(method="session/update", params={"sessionId": "s", "update": {"sessionUpdate": kind, **fields}})


def work(request_id: int, turn: workload.Turn) -> dict[str, Any]:
    """Report the text and the tool calls, and return the turn's result."""
    for number in range(turn.calls):
        call = f"{request_id}-{number}"
        send_update("agent_message_chunk", content={"type": "text", "text": workload.TEXT})
        send_update(
            "tool_call", toolCallId=call, title=workload.TOOL_NAME, status="in_progress", rawInput=workload.TOOL_INPUT
        )
        time.sleep(turn.call_seconds)
        send_update("tool_call_update", toolCallId=call, status="completed", rawOutput=workload.TOOL_OUTPUT)
    if not turn.calls:
        send_update("agent_message_chunk", content={"type": "text", "text": workload.TEXT})
    tokens = {"inputTokens": workload.INPUT_TOKENS, "outputTokens": workload.OUTPUT_TOKENS}
    return {"stopReason": "end_turn", "usage": {**tokens, "totalTokens": sum(tokens.values())}}


def main() -> None:
    """Answer requests until the input ends."""
    for request in map(json.loads, sys.stdin):
        if request.get("method") == "initialize":
            send(id=request["id"], result={"protocolVersion": 1, "agentCapabilities": {"loadSession": True}})
        elif request.get("method") == "session/prompt":
            turn = workload.Turn.from_input(request["params"]["prompt"][-1]["text"])
            send(id=request["id"], result=work(request["id"], turn))
        elif "id" in request:
            send(id=request["id"], result={"sessionId": "s"})


if __name__ == "__main__":
    main()
