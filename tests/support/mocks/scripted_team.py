"""A model that plays several agents, each from a list of calls, and records what every call returned."""

import json

from oah.adapters.mock_model import MockModel, Response
from tests.support.mocks.delegation_job import call_tool


class ScriptedTeam(MockModel):
    """`scripts` has the calls for each prompt or task, and the latest of those texts in a conversation counts.

    A call is a shell command, or a tool's name with its arguments. `seen` has the last request for each script.
    """

    def __init__(self):
        super().__init__()
        self.scripts, self.seen, self._done = {}, {}, {}

    def next_planned(self, request):
        seen = json.dumps(request.body.get("messages") or request.body.get("input"))
        prompts = [each for each in self.scripts if each in seen]
        if not prompts or not request.tools:
            return None
        prompt = prompts[0] if prompts[0] == next(iter(self.scripts)) else prompts[-1]  # The lead's calls name tasks.
        self.seen[prompt] = json.dumps(request.body)
        position = self._done[prompt] = self._done.get(prompt, -1) + 1
        if position >= len(self.scripts[prompt]):
            return Response("Finished.")
        call = self.scripts[prompt][position]
        tool, arguments = ("shell", call) if isinstance(call, str) else call
        if tool[0].isupper():
            return Response(tool=tool, arguments=arguments(seen) if callable(arguments) else arguments)
        return call_tool(tool, arguments, is_codex=request.path.endswith("/responses"))


def give(name, task, agent=None):
    return "delegate", {"name": name, "task": task, **({"agent": agent} if agent else {})}


def take(name):
    return "apply", {"name": name}


WAIT = ("wait", {})
