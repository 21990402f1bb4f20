"""A scripted model for a lead and two children, which judges its progress only from the conversation.

The child `parser` asks a question. The child `docs` finishes, and is woken by a message. The lead applies both changes.
"""

import json
import re

from oah.adapters.mock_model import MockModel, Response

PROMPT = "Lead the job."
REPLY = "Both changes are in."
FILES = ("parser.txt", "docs.txt", "index.txt")
_WAIT = ("wait", {})


def _copy_draft(name):
    return (f"1 {name}", "shell", f"cp draft.txt {name} && wc -l {name}")


_SCRIPTS = {
    PROMPT: [
        ("Started parser|parser has", "delegate", {"name": "parser", "task": "Write the parser."}),
        ("Started docs|docs has", "delegate", {"name": "docs", "task": "Write the docs."}),
        ("Tabs or spaces", *_WAIT),
        ("Sent to parser", "send", {"to": "parser", "text": "Use tabs."}),
        ("The docs exist", *_WAIT),
        ("Sent to docs", "send", {"to": "docs", "text": "Add an index."}),
        ("No child is working", *_WAIT),
        ("; not applied|; applied", "list", {}),
        ("commit: parser.txt|of parser", "apply", {"name": "parser"}),
        ("commit: docs.txt, index.txt|of docs", "apply", {"name": "docs"}),
        REPLY,
    ],
    "Write the parser.": [
        ("Sent to lead", "send", {"to": "lead", "text": "Tabs or spaces?"}),
        ("Use tabs", *_WAIT),
        _copy_draft("parser.txt"),
        "The parser exists.",
    ],
    "Add an index.": [_copy_draft("index.txt"), "The index exists."],
    "Write the docs.": [_copy_draft("docs.txt"), "The docs exist."],
}
_MAX_REQUESTS = 90


class DelegationJob(MockModel):
    """A step is repeated until its pattern appears. `lead_saw` is the lead's latest conversation."""

    lead_saw = ""
    escalates = False

    def next_planned(self, request):
        seen = json.dumps(request.body.get("messages") or request.body.get("input"))
        role = next((each for each in _SCRIPTS if each in seen), None)
        if role is None or not request.tools or len(self.requests) > _MAX_REQUESTS:
            return None
        if role == PROMPT:
            self.lead_saw = seen
        *steps, reply = _SCRIPTS[role]
        for pattern, tool, arguments in steps:
            if not re.search(pattern, seen):
                return call_tool(
                    tool, arguments, is_codex=request.path.endswith("/responses"), escalates=self.escalates
                )
        return Response(reply)


def call_tool(tool, arguments, *, is_codex, escalates=False):
    if tool != "shell":
        return Response(tool=f"mcp__oah{'.' if is_codex else '__'}{tool}", arguments=arguments)
    if is_codex:
        extra = {"sandbox_permissions": "require_escalated", "justification": "may I?"} if escalates else {}
        return Response(tool="exec_command", arguments={"cmd": arguments, "yield_time_ms": 30_000, **extra})
    return Response(tool="Bash", arguments={"command": arguments})
