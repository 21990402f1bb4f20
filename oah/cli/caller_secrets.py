"""Print the secrets that a session takes from this process's environment.

A supervisor runs this module when no `oah` command has given it the session's secrets. Standard input has the session's
document. Standard output gets `secrets`, or `error` and `hint`, as JSON.
"""

import json
import sys
from pathlib import Path

from oah.cli.commands.start.handover import build_handover
from oah.errors import OahError


def main() -> None:
    """Print the encoded keys. The argument is the data directory."""
    try:
        json.dump({"secrets": build_handover(json.load(sys.stdin), Path(sys.argv[1])).caller_keys.encode()}, sys.stdout)
    except OahError as error:
        json.dump({"error": error.message, "hint": error.hint}, sys.stdout)


if __name__ == "__main__":
    main()
