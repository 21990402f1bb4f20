"""Refuse the answers of a server that is too old for this client.

An old server ignores a filter that it does not know, so its lists can be wrong. It refuses an unknown route or field,
so a change that it has accepted is right, and its answer is kept.
"""

from oah import __version__
from oah.core.parsing.versions import is_older
from oah.errors import Broken

OLDEST_SERVER = "0.12.0"
"""The release before this one."""


def require_supported(version: str | None) -> None:
    """Raise Broken unless a server has this client's release, the previous one, a later one or an unknown one."""
    if version and is_older(version, OLDEST_SERVER):
        raise Broken(
            f"the server runs OAH {version}, but this client ({__version__}) needs {OLDEST_SERVER} or later",
            code="server_too_old",
            hint=f"upgrade the server, or install the client of {version}",
        )
