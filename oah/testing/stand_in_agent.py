"""A scripted agent that speaks ACP. Each method of `Turn` whose name starts with `do_` is a directive.

It uses only the standard library, so that it starts quickly. `docs/how-to/test-your-application.md` describes it.
"""

import json
import os
import queue
import re
import subprocess
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]

_DIRECTIVE = re.compile(r"\[\[([a-z]+)(?: (.*))?\]\]")
_FOLLOW_UP = "[OAH] "
_SCHEMA_REQUEST = "\n\nWhen you have finished, reply with only a JSON value"
_INVALID_PARAMS = -32602
_NOT_FOUND = -32002
_CAPABILITIES = {
    "loadSession": True,
    "mcpCapabilities": {"http": True, "sse": True},
    "promptCapabilities": {"image": True, "embeddedContext": True},
}
_CHOICES = [
    {"optionId": "yes", "name": "Yes", "kind": "allow_once"},
    {"optionId": "no", "name": "No", "kind": "reject_once"},
]


class Cancelled(Exception):
    """OAH has cancelled the turn."""


class Connection:
    """JSON-RPC on the standard streams. The process exits when its input ends."""

    def __init__(self) -> None:
        self.inbox: queue.SimpleQueue[Json] = queue.SimpleQueue()
        threading.Thread(target=self._read, daemon=True).start()

    def send(self, **message: Any) -> None:
        """Write one message."""
        print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)

    def _read(self) -> None:
        for line in sys.stdin.buffer:
            self.inbox.put(json.loads(line))
        os._exit(0)


class Conversation:
    """A session's options and prompts. The prompts are stored in its home, so that another process can resume it."""

    def __init__(self, params: Json) -> None:
        self.id = params.get("sessionId") or str(uuid.uuid4())
        self.file = Path.home() / f"stand-in-{self.id}.json"
        self.prompts: list[str] = json.loads(self.file.read_text()) if self.file.exists() else []
        self.options: Json = dict(params.get("_meta") or {})
        if servers := params.get("mcpServers"):
            self.options["mcp_servers"] = [each["name"] for each in servers]
        self.final_replies: list[str] = []

    def add(self, prompt: str) -> None:
        """Store the prompt of a new run, and discard the previous run's final replies."""
        self.prompts.append(prompt)
        self.file.write_text(json.dumps(self.prompts))
        self.final_replies.clear()


class Turn:
    """One prompt."""

    def __init__(self, connection: Connection, conversation: Conversation) -> None:
        self._connection = connection
        self._conversation = conversation
        self._has_spoken = False

    def run(self, prompt: str) -> None:
        """Perform the prompt's directives. Raises Cancelled, or ValueError or OSError if the turn fails."""
        prompt = prompt.partition(_SCHEMA_REQUEST)[0]
        directives = []
        if not prompt.startswith(_FOLLOW_UP):
            self._conversation.add(prompt)
            directives = _DIRECTIVE.findall(prompt) or _DIRECTIVE.findall(_find_script(prompt))
        for name, argument in directives or [("say", prompt)]:
            if not hasattr(self, f"do_{name}"):
                raise ValueError(f"unknown directive [[{name}]]")
            getattr(self, f"do_{name}")(argument)
        if replies := self._conversation.final_replies:
            self.do_say(replies.pop(0) if len(replies) > 1 else replies[0])
        elif not self._has_spoken:
            self.do_say("Done.")

    def do_say(self, text: str) -> None:
        """Send a message. The last one is the reply."""
        self._has_spoken = True
        self._update("agent_message_chunk", messageId=str(uuid.uuid4()), content={"type": "text", "text": text})

    def do_json(self, text: str) -> None:
        """End the turn with this text. Each follow-up takes the next such text, or repeats the last."""
        self._conversation.final_replies.append(text)

    def do_permission(self, command: str) -> None:
        """Ask for permission to run a command, and say whether it was given."""
        call = {"toolCallId": str(uuid.uuid4()), "title": "Bash", "kind": "execute", "rawInput": {"command": command}}
        self._update("tool_call", **call)
        approved = _passes_hook(call["toolCallId"], "Bash", command=command)
        if approved:
            response = self._request("session/request_permission", toolCall=call, options=_CHOICES)
            approved = response["outcome"].get("optionId") == "yes"
        self._update("tool_call_update", toolCallId=call["toolCallId"], status="completed" if approved else "failed")
        self.do_say(f"{'Approved' if approved else 'Refused'}: {command}")

    def do_ask(self, question: str) -> None:
        """Ask for free text, and say the answer."""
        schema = {"type": "object", "properties": {"answer": {"type": "string"}}, "required": ["answer"]}
        response = self._request("elicitation/create", mode="form", message=question, requestedSchema=schema)
        self.do_say(f"Answer: {(response.get('content') or {}).get('answer', '')}")

    def do_write(self, argument: str) -> None:
        """Write a line to a file in the working directory."""
        name, _, text = argument.partition(" ")
        if not _passes_hook(str(uuid.uuid4()), "Write", file_path=str(Path.cwd() / name), content=text + "\n"):
            self.do_say(f"Refused: {name}")
            return
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text + "\n", encoding="utf-8")

    def do_options(self, _: str) -> None:
        """Say the session's options as JSON."""
        self.do_say(json.dumps(self._conversation.options, sort_keys=True))

    def do_history(self, _: str) -> None:
        """Say the conversation's earlier prompts as JSON."""
        self.do_say(json.dumps(self._conversation.prompts[:-1]))

    def do_sleep(self, seconds: str) -> None:
        """Run the scripted `sleep` command: simulate work by waiting, and keep receiving messages meanwhile."""
        deadline = time.monotonic() + float(seconds)
        with suppress(queue.Empty):
            while True:
                self._receive(max(0, deadline - time.monotonic()))

    def do_fail(self, message: str) -> None:
        """Fail the turn."""
        raise ValueError(message or "the script has failed")

    def do_exit(self, code: str) -> None:
        """Exit during the turn."""
        os._exit(int(code or 1))

    def _update(self, kind: str, /, **fields: Any) -> None:
        params = {"sessionId": self._conversation.id, "update": {"sessionUpdate": kind, **fields}}
        self._connection.send(method="session/update", params=params)

    def _request(self, method: str, **params: Any) -> Json:
        key = str(uuid.uuid4())
        self._connection.send(id=key, method=method, params={"sessionId": self._conversation.id, **params})
        while (message := self._receive(None)).get("id") != key:
            pass
        return dict(message["result"])

    def _receive(self, timeout: float | None) -> Json:
        message = self._connection.inbox.get(timeout=timeout)
        if message.get("method") == "session/cancel":
            raise Cancelled
        if "prompt" in message.get("params", {}):
            self._connection.send(id=message["id"], result={"outcome": "injected"})
            self.do_say(f"Steered: {message['params']['prompt'][0]['text']}")
        return message


def _passes_hook(call_id: object, tool: str, **arguments: str) -> bool:
    """Return whether the answer rules let a call go on. The hook may first wait for a person."""
    if "STAND_IN_HOOK" not in os.environ:
        return True
    call = json.dumps({"tool_use_id": call_id, "tool_name": tool, "tool_input": arguments, "cwd": str(Path.cwd())})
    command = ["/bin/sh", f"{os.environ['OAH_SCRATCH']}/guard"]
    return subprocess.run(command, input=call.encode(), stdout=subprocess.DEVNULL, check=False).returncode == 0


def _find_script(prompt: str) -> str:
    scripts: dict[str, str] = json.loads(bytes.fromhex(os.environ["STAND_IN_SCRIPTS"]))
    return next((script for text, script in scripts.items() if text in prompt), "")


def _answer_prompt(turn: Turn, prompt: str) -> Json:
    try:
        turn.run(prompt)
    except Cancelled:
        return {"result": {"stopReason": "cancelled"}}
    except (ValueError, OSError) as error:
        return {"error": {"code": _INVALID_PARAMS, "message": str(error)}}
    return {"result": {"stopReason": "end_turn"}}


def main() -> None:
    """Answer requests until the input ends."""
    connection = Connection()
    conversation = Conversation({})
    while True:
        match connection.inbox.get():
            case {"id": key, "method": "initialize"}:
                connection.send(id=key, result={"protocolVersion": 1, "agentCapabilities": _CAPABILITIES})
            case {"id": key, "method": "session/load", "params": params} if not Conversation(params).prompts:
                connection.send(id=key, error={"code": _NOT_FOUND, "message": "the conversation does not exist"})
            case {"id": key, "method": "session/new" | "session/load", "params": params}:
                conversation = Conversation(params)
                connection.send(id=key, result={"sessionId": conversation.id})
            case {"id": key, "method": "session/prompt", "params": params}:
                connection.send(id=key, **_answer_prompt(Turn(connection, conversation), params["prompt"][0]["text"]))
            case {"id": key, "method": _}:
                connection.send(id=key, result={})
            case _:
                pass


if __name__ == "__main__":
    main()
