"""Run one turn of an ACP adapter with only the standard library: `acp_client.py PROMPT COMMAND...`."""

import json
import os
import signal
import subprocess
import sys
from typing import Any


def main(prompt: str, *command: str) -> None:
    """Start the adapter, wait for its reply and kill it."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True) as adapter:

        def call(method: str, **params: object) -> Any:
            assert adapter.stdout is not None
            request = {"jsonrpc": "2.0", "id": method, "method": method, "params": params}
            print(json.dumps(request), file=adapter.stdin, flush=True)
            return next(each for each in map(json.loads, adapter.stdout) if each.get("id") == method)["result"]

        try:
            call("initialize", protocolVersion=1, clientCapabilities={})
            session = call("session/new", cwd=os.getcwd(), mcpServers=[])["sessionId"]
            call("session/prompt", sessionId=session, prompt=[{"type": "text", "text": prompt}])
        finally:
            os.killpg(adapter.pid, signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
