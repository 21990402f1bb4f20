"""Tell a command that a person has typed from one that a script runs in a terminal."""

import os
import re
from contextlib import suppress
from pathlib import Path

_INTERPRETER = re.compile(r"(python|pypy|node|nodejs|bun|deno|ruby|perl|php|expect|tclsh)[\d.]*t?")


def leads_terminal() -> bool:
    """Return whether a person typed this command: it leads its terminal's foreground process group, outside CI."""
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpid() and not os.environ.get("CI")
    return False


def is_in_scripted_terminal() -> bool:
    """Return whether a script has opened a terminal for this command, as pexpect and node-pty do.

    The command then leads its session. So does one that a person starts with `ssh -t`, `docker exec -it` or tmux, so
    the parent's program decides.
    """
    with suppress(OSError):
        parent = Path(f"/proc/{os.getppid()}/exe").readlink().name
        return os.getsid(0) == os.getpid() and _INTERPRETER.fullmatch(parent) is not None
    return False
