"""An ACP program that answers each request of a watch by adding a line to the file `fix`."""

import json
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))

from acp_agent import Session, handle, receive, send

REPAIR = [["shell", "echo repaired >> fix"], ["say", "Repaired."]]
DESCRIPTION = [["say", "<commit-message>Repair the build</commit-message>"]]

if __name__ == "__main__":
    while True:
        request = receive()
        method, params = request.get("method"), request.get("params")
        if method == "session/prompt":
            script = DESCRIPTION if "<commit-message>" in params["prompt"][0]["text"] else REPAIR
            send(id=request["id"], **Session(params["sessionId"]).prompt(json.dumps(script)))
        elif method and "id" in request:
            send(id=request["id"], **handle(method, params))
