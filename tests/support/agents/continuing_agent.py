"""A small ACP program that continues an interrupted turn from its transcript.

A prompt is a JSON list of shell commands. A command that starts with `ASK ` needs permission, and one that starts
with `SAY ` is a message. After a notice from OAH, the program runs the commands whose results the transcript lacks.
A comment describes its command. `BEFORE_LOAD` is a command that runs before it loads a conversation.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

NAME = "continuing"
ASK = "ASK "
SAY = "SAY "
TRANSCRIPT = Path.home() / "conversation.jsonl"
PROFILE = f"""name = "{NAME}"
kind = "acp"
argv = {json.dumps([sys.executable, "-I", "-S", __file__])}

[acp]
transcript = "{{ref}}.jsonl"
continues = true
"""


def install(data_dir):
    """Add this program's profile to a data directory."""
    from oah.core.dialogue.profiles import PROFILES_DIR

    (data_dir / PROFILES_DIR).mkdir(parents=True, exist_ok=True)
    (data_dir / PROFILES_DIR / f"{NAME}.toml").write_text(PROFILE)


def send(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def receive():
    return json.loads(sys.stdin.readline() or sys.exit(0))


def update(name, **fields):
    send(method="session/update", params={"sessionId": TRANSCRIPT.stem, "update": {"sessionUpdate": name, **fields}})


def log(**record):
    with TRANSCRIPT.open("a") as file:
        file.write(json.dumps(record) + "\n")


def is_allowed(call):
    options = [{"optionId": kind, "name": kind, "kind": kind} for kind in ("allow_once", "reject_once")]
    params = {"sessionId": TRANSCRIPT.stem, "toolCall": call, "options": options}
    send(id="permission", method="session/request_permission", params=params)
    while "result" not in (message := receive()):
        pass
    return message["result"]["outcome"].get("optionId") == "allow_once"


def find_remaining_commands():
    commands = []
    for record in map(json.loads, TRANSCRIPT.read_text().splitlines()):
        commands = record.get("commands", commands[1:])
    return commands


def run_turn(prompt):
    if not prompt.startswith("[OAH]"):
        log(commands=json.JSONDecoder().raw_decode(prompt)[0])
    for text in find_remaining_commands():
        if text.startswith(SAY):
            update("agent_message_chunk", content={"type": "text", "text": text.removeprefix(SAY)})
            log(finished=text)
            continue
        command, call_id = text.removeprefix(ASK), os.urandom(8).hex()
        call = {"toolCallId": call_id, "kind": "execute", "rawInput": {"command": command, "cwd": str(Path.cwd())}}
        if description := command.partition(" # ")[2]:
            call["rawInput"]["description"] = description
        update("tool_call", title=command, **call)
        if text.startswith(ASK) and not is_allowed(call):
            return "cancelled"
        subprocess.run(["sh", "-c", command], stdin=subprocess.DEVNULL, stdout=sys.stderr, check=True)
        log(finished=command)
        update("tool_call_update", toolCallId=call_id, status="completed")
    update("agent_message_chunk", content={"type": "text", "text": "Done."})
    return "end_turn"


def handle(method, params):
    if method == "initialize":
        return {"protocolVersion": 1, "agentCapabilities": {"loadSession": True, "mcpCapabilities": {"http": True}}}
    if method == "session/prompt":
        return {"stopReason": run_turn(params["prompt"][0]["text"])}
    if method == "session/load":
        subprocess.run(["sh", "-c", os.environ.get("BEFORE_LOAD", "")], stdin=subprocess.DEVNULL, check=True)
    return {"sessionId": TRANSCRIPT.stem}


if __name__ == "__main__":
    while True:
        request = receive()
        if "id" in request and "method" in request:
            send(id=request["id"], result=handle(request["method"], request["params"]))
