"""Minimal worker process for kill tests. It runs a PTY host and confirms leases until silenced.

Run `python -m tests.support.harnesses.pty_worker STATE_DIR MARGIN LIFE` and send one JSON list per line: `["spawn", id,
argv...]`, `["silent"]` or `["host"]`. Each gets a one-line JSON reply.
"""

import json
import sys
import threading
from datetime import timedelta
from pathlib import Path

from oah.adapters.agents.host_client.client import PtyHostClient
from oah.adapters.agents.host_client.connection import boottime
from tests.support.harnesses.terminals import spec


def main() -> None:
    state_dir, margin, life = Path(sys.argv[1]), float(sys.argv[2]), float(sys.argv[3])
    enabled = "deadman-off" not in sys.argv
    host = PtyHostClient(
        state_dir=state_dir, worker_id="w.1", margin=timedelta(seconds=margin), deadman_enabled=enabled
    )
    swept = host.sweep()
    silent = threading.Event()
    host.start()

    def witness() -> None:
        while not silent.wait(margin / 4):
            begun = boottime()
            host.extend(dict.fromkeys(host.live_agent_ids(), begun + life))
            host.confirm_mark(begun_boottime=begun)

    threading.Thread(target=witness, daemon=True).start()
    print(json.dumps({"host": host.host_pid, "killed": swept.killed, "clean": swept.clean}), flush=True)
    for line in sys.stdin:
        kind, *arguments = json.loads(line)
        answer: object = None
        if kind == "spawn":
            answer = host.spawn(spec(*arguments[1:], agent_id=arguments[0], life=life)).pid
        elif kind == "silent":
            silent.set()
        elif kind == "host":
            answer = host.host_pid
        print(json.dumps(answer), flush=True)
    host.stop()


if __name__ == "__main__":
    main()
