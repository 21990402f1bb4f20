"""A scripted ACP program. Each prompt is a JSON list of `[action, argument]` pairs; other text is echoed.

Conversations are stored in HOME as `ID.jsonl`, one prompt per line.
"""

import json
import os
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path
from typing import Any

OPTIONS = [{"optionId": kind, "name": kind, "kind": kind} for kind in ("allow_always", "reject_once", "allow_once")]
MODES = ["initial"]
LATER = []
"""Functions to call once the current request has its response."""


def send(**message: Any) -> None:
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def receive() -> dict[str, Any]:
    return json.loads(sys.stdin.readline() or sys.exit(0))


class Session:
    def __init__(self, session_id: str) -> None:
        self.id = session_id
        self.file = Path.home() / f"{session_id}.jsonl"

    def prompt(self, text: str) -> dict[str, Any]:
        with self.file.open("a") as file:
            file.write(json.dumps(text) + "\n")
        # After an interruption, OAH adds a note to the prompt.
        script = json.JSONDecoder().raw_decode(text)[0] if text.startswith("[[") else [["say", text]]
        for action, *arguments in script:
            if response := getattr(self, action)(*arguments):
                return response
        return {"result": {"stopReason": "end_turn"}}

    def update(self, update: dict[str, Any]) -> None:
        send(method="session/update", params={"sessionId": self.id, "update": update})

    def say(self, text: str, times: int = 1) -> None:
        self.update({"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text * times}})

    def leak(self, variable: str) -> None:
        """Put a variable's value into a tool call, a permission request and a reply that is sent in small pieces."""
        value = os.environ[variable]
        call = {"toolCallId": "leak", "title": value, "kind": "execute", "rawInput": {"command": value}}
        self.update({"sessionUpdate": "tool_call", **call})
        send(
            id=1,
            method="session/request_permission",
            params={"sessionId": self.id, "toolCall": call, "options": OPTIONS},
        )
        receive()
        for start in range(0, len(value), 10):
            self.say(value[start : start + 10])

    def mode(self, new: str = "") -> None:
        """Change the mode, or else say which one is selected."""
        if new:
            MODES.append(new)
            self.update({"sessionUpdate": "current_mode_update", "currentModeId": new})
        else:
            self.say(MODES[-1])

    def history(self) -> None:
        self.say(",".join(json.loads(line) for line in self.file.read_text().splitlines()[:-1]) or "empty")

    def ask(self, *commands: str) -> None:
        for command in commands:
            call = {"toolCallId": command, "kind": "execute", "rawInput": {"command": command}}
            params = {"sessionId": self.id, "toolCall": call, "options": OPTIONS}
            send(id=command, method="session/request_permission", params=params)
        answers = {}
        while len(answers) < len(commands):
            if "result" in (message := receive()):
                answers[message["id"]] = message["result"]["outcome"].get("optionId", "dismissed")
                self.update({"sessionUpdate": "tool_call_update", "toolCallId": message["id"], "status": "completed"})
        self.say(",".join(answers[command] for command in commands))

    def log(self, record: dict[str, Any]) -> None:
        with self.file.open("a") as file:
            file.write(json.dumps(record) + "\n")

    def edit(self, *changes: list[str | None]) -> None:
        """Ask for permission to replace old with new texts."""
        content = [{"type": "diff", "path": "notes.txt", "oldText": old, "newText": new} for old, new in changes]
        call = {"toolCallId": "edit", "kind": "edit", "content": content}
        params = {"sessionId": self.id, "toolCall": call, "options": OPTIONS}
        send(id="edit", method="session/request_permission", params=params)
        receive()

    def wait(self) -> dict[str, Any] | None:
        message = receive()
        if message["method"] == "session/cancel":
            return {"result": {"stopReason": "cancelled"}}
        send(id=message["id"], result={"outcome": "injected"})
        return self.say(message["params"]["prompt"][0]["text"])

    def request(self, method: str) -> None:
        send(id="request", method=method, params={})
        self.say(receive()["error"]["message"])

    def shell(self, command: str) -> None:
        subprocess.run(["sh", "-c", command], check=False)

    def afterwards(self, *script: list[Any]) -> None:
        """Perform these actions after the prompt's response."""
        LATER.extend(partial(getattr(self, action), *arguments) for action, *arguments in script)

    def respond(self, response: dict[str, Any]) -> dict[str, Any]:
        return response

    def call_provider(self, outage: str) -> dict[str, Any] | None:
        """Fail as a model provider does, while the file `outage` holds its error."""
        return {"error": {"code": -32603, "message": Path(outage).read_text()}} if Path(outage).exists() else None

    def exit(self, code: int) -> None:
        os._exit(code)


def handle(method: str, params: dict[str, Any]) -> dict[str, Any]:
    if method in (overrides := json.loads(os.environ.get("RESPONSES", "{}"))):
        return overrides[method]
    session = Session(params.get("sessionId") or str(uuid.uuid4()))
    if method == "initialize":
        return {"result": {"protocolVersion": 1, "agentCapabilities": {"loadSession": True}}}
    if method == "session/prompt":
        return session.prompt(params["prompt"][0]["text"])
    if method == "session/set_mode":
        MODES.append(params["modeId"])
    if method == "session/load":
        if not session.file.exists():
            return {"error": {"code": -32002, "message": "Resource not found"}}
        session.say("replayed")
    return {"result": {"sessionId": session.id}}


if __name__ == "__main__":
    while True:
        request = receive()
        if "id" in request and "method" in request:
            send(id=request["id"], **handle(request["method"], request["params"]))
        while LATER:
            LATER.pop(0)()
