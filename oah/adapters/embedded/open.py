"""Start the built-in Redis server that a URL selects."""

from pathlib import Path

from oah.adapters.embedded.private import PrivateServer, start_private
lazy from oah.adapters.embedded.memory import MemoryServer, start_memory  # fakeredis is slow to load.


def open_server(url: str, *, data_dir: Path, binary: str | None = None) -> MemoryServer | PrivateServer | None:
    """Return the running server for `memory://` or `embedded://`, or None for an external server's URL.

    Pass the result to `open_broker` as `server`. Each call with `memory://` creates an empty server, so call this once
    per process. Raises InvalidRequest if there is no server binary, or Unavailable.
    """
    match url.partition("://")[0]:
        case "memory":
            return start_memory()
        case "embedded":
            return start_private(data_dir, binary=binary)
        case _:
            return None
