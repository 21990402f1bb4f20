"""An ACP program with a simulated provider. Each answer costs 25 cents.

The provider accepts the key `valid-key`. While the file in the first argument holds `503` or `hang`, it does that.
"""

import os
import sys
from pathlib import Path

import acp_agent


def answer(session):
    fault = Path(sys.argv[1]).read_text()
    if fault == "hang":
        Path(sys.argv[1]).with_name(f"hung-{session.id}").touch()
        return session.wait()
    if fault == "503":
        return {"error": {"code": 503, "message": "Service unavailable"}}
    if os.environ["MODEL_API_KEY"] != "valid-key":
        return {"error": {"code": 401, "message": "Invalid API key"}}
    cost = {"amount": 0.25, "currency": "USD"}
    session.update({"sessionUpdate": "usage_update", "used": 15, "size": 99, "cost": cost})
    usage = {"inputTokens": 10, "outputTokens": 5, "totalTokens": 15}
    session.prompt("done")
    return {"result": {"stopReason": "end_turn", "usage": usage}}


if __name__ == "__main__":
    while request := acp_agent.receive():
        if request.get("method") == "session/prompt":
            acp_agent.send(id=request["id"], **answer(acp_agent.Session(request["params"]["sessionId"])))
        elif "id" in request:
            acp_agent.send(id=request["id"], **acp_agent.handle(request["method"], request["params"]))
