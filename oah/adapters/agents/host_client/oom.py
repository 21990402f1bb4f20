"""Make the kernel kill an agent, not its worker, when memory runs out."""

import contextlib
from pathlib import Path

_MARGIN = 500
_MAXIMUM = 1000


def prefer_as_oom_victim(pid: int) -> None:
    """Raise the OOM score that a new agent inherited from the worker. Its later children inherit the new one."""
    score = Path(f"/proc/{pid}/oom_score_adj")
    with contextlib.suppress(OSError, ValueError):  # the agent has already exited
        score.write_bytes(b"%d" % min(int(score.read_bytes()) + _MARGIN, _MAXIMUM))
