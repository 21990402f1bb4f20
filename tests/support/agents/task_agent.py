"""An ACP program that takes prose. For each `Write task-NAME` in a prompt from a forge, it writes that file.

The turn then lasts until the URL in `GATE` answers, so that a test can inject a fault during a run.
"""

import os
import re
import sys
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).parent))

from acp_agent import Session, handle, receive, send


def work(session_id, prompt):
    tasks = sorted(set(re.findall(r"Write (task-[\w-]+)", prompt))) if "Act on the following" in prompt else []
    for task in tasks:
        Path(task).write_text(task)
        urllib.request.urlopen(f"{os.environ['GATE']}/{task}").close()
    return Session(session_id).prompt(" ".join(["Done:", *tasks]))


if __name__ == "__main__":
    while True:
        request = receive()
        method, params = request.get("method"), request.get("params")
        if method == "session/prompt":
            send(id=request["id"], **work(params["sessionId"], params["prompt"][0]["text"]))
        elif method and "id" in request:
            send(id=request["id"], **handle(method, params))
