"""The process of a private server. See `oah.cli.supervisor.private_launch`.

Standard input is the connection to the command that has started it. With `--preload`, the process may leave the
preloader behind.
"""

import json
import os
import socket
import sys
import traceback
from contextlib import suppress

from oah.errors import OahError
from oah.runtime.gc_tuning import pause_gc
lazy from oah.cli.preloader.process import leave_preloader
lazy from oah.cli.preloader.title import set_title
lazy from oah.cli.supervisor.private_start import start  # The command also gets an error in an import.


def main() -> None:
    """Run the server. A failure to start is sent to the command."""
    if sys.argv[1:2] == ["--preload"]:
        _preload()
    connection = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    code = 0
    try:
        with pause_gc():
            start(connection)
    except Exception as error:  # noqa: BLE001 - the command has to report any failure
        traceback.print_exc()
        message, hint = (error.message, error.hint) if isinstance(error, OahError) else (repr(error), None)
        reply = {"error": f"the private server cannot run: {message}", "hint": hint}
        with suppress(OSError):
            connection.sendall(json.dumps(reply).encode() + b"\n")
        code = 1
    os._exit(code)  # A command waits for the exit, and freeing all modules takes long.


def _preload() -> None:
    leave_preloader()  # Each fork of the preloader continues here too.
    with suppress(OSError):
        set_title(f"{sys.executable} -P -m oah.cli.supervisor.private_main {os.getcwd()}")


if __name__ == "__main__":
    main()
