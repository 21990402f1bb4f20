"""Read the user's keys and rules for `oah up`, whose supervisor does not load the libraries that this needs.

Standard input has the session's document. Standard output gets `secrets`, or `error` and `hint`, as JSON.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from oah.cli.commands.start.private_server import build_request
from oah.errors import OahError


def main() -> None:
    """Print the secrets that this process's environment gives the session. The argument is the data directory."""
    try:
        json.dump({"secrets": build_request(json.load(sys.stdin), Path(sys.argv[1])).secrets}, sys.stdout)
    except OahError as error:
        json.dump({"error": error.message, "hint": error.hint}, sys.stdout)


if __name__ == "__main__":
    main()
