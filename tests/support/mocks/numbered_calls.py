"""A scripted model that works through numbered shell commands, judging its progress only from the conversation."""

import json
import re

from oah.adapters.mock_model import MockModel, Response

PROMPT = "Write the numbered files."


class NumberedCalls(MockModel):
    """Call N runs `command` with `{n}` replaced. `calls` lists the calls that were requested, including repeats.

    The first request for each call in `stalls` gets no response. With `escalate`, Codex asks for permission.
    """

    def __init__(self, agent, count, command, *, stalls=(), escalate=False):
        super().__init__()
        self.agent, self.count, self.command = agent, count, command
        self.calls, self.stalls = [], stalls
        self._extra = {"sandbox_permissions": "require_escalated", "justification": "may I?"} if escalate else {}

    def next_planned(self, request):
        if not request.tools or '"title"' in json.dumps(request.body.get("text")):
            return None
        number = max(map(int, re.findall(r"finished-(\d+)", json.dumps(request.body))), default=0) + 1
        self.calls.append(number)
        if number in self.stalls and self.calls.count(number) == 1:
            return Response("Too late.", wait=3600)
        if number > self.count:
            return Response("All written.")
        command = f"{self.command.replace('{n}', str(number))}; printf 'finished-%s' {number}"
        if "codex" in self.agent:
            return Response(tool="exec_command", arguments={"cmd": command, "yield_time_ms": 30_000, **self._extra})
        return Response(tool="Bash", arguments={"command": command})

    @property
    def user_texts(self):
        """What the user has said in the conversation of the latest turn."""
        return "\n".join(next(each for each in reversed(self.requests) if "finished-" in str(each.body)).texts)
