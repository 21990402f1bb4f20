"""Play the program's side of a direct client's pipes."""

import json
import os
from contextlib import suppress

from oah.adapters.agents.direct.claude import ClaudeClient
from oah.adapters.agents.direct.codex import CodexClient
from oah.adapters.agents.direct.connection import LineConnection
from oah.core.dialogue.direct.claude_permissions import Site
from oah.core.dialogue.protocol.permissions import PermissionPrompt


class Program:
    """A `client` of the named program, with its `warnings`."""

    def __init__(self, name, directory, *, resume=None):
        self.warnings = []
        connection = LineConnection(directory, uid=None)
        if name == "codex":
            self.client = CodexClient(connection, self.warnings.append, config={"model": "m"}, mode="workspace-write")
            self.client.session_id = "own"
        else:
            site = Site("/work", "/home", offers_bypass=True)
            self.client = ClaudeClient(connection, self.warnings.append, resume=resume, settings={}, site=site)
        self._input = os.open(directory / "acp-in", os.O_RDONLY | os.O_NONBLOCK)
        self._output = os.open(directory / "acp-out", os.O_WRONLY)

    def send(self, *messages):
        """Write messages, or bytes as they are, and return the client's news."""
        for each in messages:
            os.write(self._output, each if isinstance(each, bytes) else json.dumps(each).encode() + b"\n")
        return self.client.poll(0)

    def receive(self):
        """Return the messages that the client has sent since the last call."""
        self.client.poll(0)
        with suppress(BlockingIOError):
            return [json.loads(line) for line in os.read(self._input, 1 << 20).splitlines()]
        return []

    def choose(self, request, answer):
        """Answer a permission request as a person does, or dismiss it with None. Return the program's response."""
        option = answer and PermissionPrompt(request.params["toolCall"], request.options).select(answer)
        self.client.answer(request, option and {"outcome": {"outcome": "selected", "optionId": option.option_id}})
        return self.receive()[-1]

    def close(self):
        self.client.close()
        os.close(self._input)
        os.close(self._output)
