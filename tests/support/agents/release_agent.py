"""An ACP program for one issue about `legacy.txt`. It asks first, then edits the file, and then answers a review."""

import json
import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))

from acp_agent import Session, handle, receive, send


def call(command):
    step = {"sessionUpdate": "tool_call", "toolCallId": command, "title": "Bash", "status": "completed"}
    return [["shell", command], ["update", {**step, "kind": "execute", "rawInput": {"command": command}}]]


def plan(prompt):
    request = prompt.partition("Act on the following")[2]
    if not request:
        return [
            ["say", "<commit-message>Use euros</commit-message><pr-title>Use euros</pr-title><pr-body>Why</pr-body>"]
        ]
    if numbers := re.findall(r"in line comment (\d+)", request):
        replies = [f'<reply-to comment="{each}">Done: answer {index}.</reply-to>' for index, each in enumerate(numbers)]
        return [*call("echo rounded >> legacy.txt"), ["say", "\n".join(["I addressed both remarks.", *replies])]]
    if "added the label" in request:
        return [["say", "The price has no unit."], *call("cat legacy.txt"), ["say", "Cents or euros?"]]
    edit = "printf 'price\\n1 euro\\n' > legacy.txt"
    return [["ask", edit], *call(edit), ["say", "The price is now in **euros**."]]


if __name__ == "__main__":
    while True:
        request = receive()
        method, params = request.get("method"), request.get("params")
        if method == "session/prompt":
            script = json.dumps(plan(params["prompt"][0]["text"]))
            send(id=request["id"], **Session(params["sessionId"]).prompt(script))
        elif method and "id" in request:
            send(id=request["id"], **handle(method, params))
