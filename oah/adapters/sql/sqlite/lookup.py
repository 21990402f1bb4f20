"""Look into a project's database without starting its server, and without importing the store."""

import sqlite3
from collections.abc import Collection
from contextlib import closing
from pathlib import Path

from oah.errors import Unavailable

_MIN_LENGTH = 4
_MATCHES = "instr(id, :name) IN (1, 5) OR substr(id, -length(:name)) = :name"
"""A name is the start of an ID, with or without its kind, or its end."""
_FIND = f"SELECT 1 FROM sessions WHERE {_MATCHES} UNION ALL SELECT 1 FROM runs WHERE {_MATCHES} LIMIT 1"


def find_own_work(database: Path, names: Collection[str]) -> tuple[bool, bool]:
    """Return whether a database has any session, and whether it has a session or a run with one of these IDs.

    An ID may be abbreviated. Raises Unavailable.
    """
    if not database.exists():
        return False, False
    try:
        with closing(sqlite3.connect(f"{database.absolute().as_uri()}?mode=ro", uri=True)) as connection:
            has_sessions = connection.execute("SELECT 1 FROM sessions LIMIT 1").fetchone() is not None
            valid = (
                name.strip().lower() for name in names if name.isascii() and len(name.split("_")[-1]) >= _MIN_LENGTH
            )
            return has_sessions, any(connection.execute(_FIND, {"name": name}).fetchone() for name in valid)
    except sqlite3.Error as error:
        raise Unavailable(f"cannot read {database}: {error}", hint="to use a server, name it with --url") from error
