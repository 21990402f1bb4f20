"""Fake agent that records its lifetime by appending to a shared ledger every 20 ms. Uses only the standard library.

Usage:
    ledger_agent.py SECONDS [grandchild] [fail=N] [grow=MIB]

Each entry is one JSON line, appended to `$OAH_LEDGER` in a single write, with the keys `session`, `run`, `attempt`,
`number`, `at` and `pid`. `at` is CLOCK_BOOTTIME in nanoseconds, which all processes on a machine share.

With `grandchild`, a daemonised process also writes entries for a minute, which exposes an incomplete kill. With
`fail=N`, the first N attempts exit with status 3. With `grow=MIB`, its memory grows steadily by that amount.
"""

import json
import os
import sys
import time

PERIOD_SECONDS = 0.02
GRANDCHILD_SECONDS = 60.0


def write_lines(seconds: float, grow_mib: int = 0) -> int:
    """Write ledger entries for `seconds`, while allocating `grow_mib`, and return their count."""
    fixed = {
        "session": os.environ["OAH_SESSION_ID"],
        "run": os.environ["OAH_RUN_ID"],
        "attempt": int(os.environ["OAH_ATTEMPT"]),
    }
    ledger = os.open(os.environ["OAH_LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o644)
    end, number = time.monotonic() + seconds, 0
    memory: list[bytes] = []
    while True:
        number += 1
        line = {
            **fixed,
            "number": number,
            "at": time.clock_gettime_ns(getattr(time, "CLOCK_BOOTTIME", 7)),
            "pid": os.getpid(),
        }
        os.write(ledger, json.dumps(line).encode() + b"\n")
        if time.monotonic() >= end:
            return number
        while len(memory) < grow_mib * min(1 - (end - time.monotonic()) / seconds, 1):
            memory.append(b"x" * 2**20)
        time.sleep(PERIOD_SECONDS)


def fork_grandchild() -> None:
    """Double-fork a ledger writer in a new Unix session."""
    pid = os.fork()
    if pid == 0:
        os.setsid()
        if os.fork() == 0:
            write_lines(GRANDCHILD_SECONDS)
        os._exit(0)
    os.waitpid(pid, 0)


def main() -> None:
    words = " ".join(sys.argv[1:]).split()
    if "OAH_LEDGER" not in os.environ:
        sys.exit("OAH_LEDGER is not set: set it to a file path in the session's env")
    try:
        seconds = float(words[0]) if words else 1.0
    except ValueError:
        sys.exit("usage: ledger_agent.py SECONDS [grandchild] [fail=N] [grow=MIB]")
    failing = max((int(word[5:]) for word in words if word.startswith("fail=")), default=0)
    grow_mib = max((int(word[5:]) for word in words if word.startswith("grow=")), default=0)
    if "grandchild" in words:
        fork_grandchild()
    sys.stdout.write(f"{write_lines(seconds, grow_mib)} lines\n")
    sys.stdout.flush()
    if int(os.environ["OAH_ATTEMPT"]) <= failing:
        sys.exit(3)


if __name__ == "__main__":
    main()
