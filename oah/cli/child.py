"""Run an `oah` command that exits with its parent: `python -m oah.cli.child FD COMMAND ...`.

`FD` is the read end of a pipe whose write end only the parent holds. At EOF the parent is gone, and the child sends
itself SIGTERM. The kernel's parent-death signal is unsuitable because it is tied to a thread.
"""

import os
import signal
import sys
import threading

from oah.cli.commands.serve import SUPERVISED, server_run, worker_run
lazy from oah.cli.main import oah
lazy from oah.cli.session_worker import session_worker_run


def _end_with_parent(fd: int) -> None:
    os.read(fd, 1)
    os.kill(os.getpid(), signal.SIGTERM)


def main() -> None:
    """Start watching the parent's pipe, then run the command."""
    fd = int(sys.argv[1])
    # Subprocesses must not inherit the pipe.
    os.set_inheritable(fd, False)  # noqa: FBT003  # the standard library takes it by position
    if sys.argv[2] == "session-worker":  # It reads the pipe itself.
        session_worker_run.main(args=[sys.argv[3], str(fd)], prog_name="oah worker run")
    threading.Thread(target=_end_with_parent, args=(fd,), name="parent-watch", daemon=True).start()
    # The long-lived children of `oah up` save memory by not loading the whole command tree.
    match sys.argv[2:]:
        case ["server", *options]:
            server_run.main(args=options, prog_name="oah up")
        case ["worker", "run", "--name", name]:
            worker_run.main(args=["--name", name], prog_name="oah worker run", obj=SUPERVISED)
        case words:
            oah.main(args=words, prog_name="oah")


if __name__ == "__main__":
    main()
