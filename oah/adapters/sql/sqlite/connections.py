"""Open SQLite connections in WAL mode with fully synchronous commits.

SQLite's busy handler sleeps for up to 100 ms between lock attempts. Writers here retry every 0.5 to 2 ms instead, which
keeps tail latency low when processes share a file. They always use BEGIN IMMEDIATE, because a deferred transaction that
reads and then writes can fail immediately regardless of the timeout.
"""

import os
import sqlite3
import time
from contextlib import closing
from pathlib import Path
from random import uniform

from oah.adapters.sql.db.documents import HOME, REPORT
from oah.errors import Broken, InvalidRequest, Unavailable

MIN_SQLITE_VERSION = (3, 35, 0)
"""The first SQLite version that supports RETURNING."""
NETWORK_FILE_SYSTEMS = frozenset(
    {
        "nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "ncpfs", "ceph", "glusterfs", "lustre", "gpfs", "beegfs",
        "davfs", "fuse.sshfs", "fuse.glusterfs", "fuse.s3fs", "fuse.rclone",
    }
)  # fmt: skip
BUSY_SECONDS = 10.0
"""Default time that a writer waits for the write lock."""
RETRY_SECONDS = (0.0005, 0.002)
MAX_REBUILT_BYTES = 64 * 2**20
_PURGE_SECONDS = 3.0
_CHECKPOINT_WAIT_MS = 50
"""A checkpoint stops writers while it waits for readers."""


def database_path(url: str) -> Path:
    """Return the file path of `sqlite:///relative` or `sqlite:////absolute`, or raise `InvalidRequest`."""
    scheme, _, rest = url.partition("://")
    path = rest.partition("?")[0]
    if scheme not in ("sqlite", "sqlite+pysqlite") or not path.startswith("/") or path in ("/", "/:memory:"):
        raise InvalidRequest(
            f"'{url}' does not specify an SQLite file",
            hint="use sqlite:///path/to/file.db; in-memory databases are not supported",
        )
    return Path(path[1:]).expanduser()


def check_library() -> None:
    """Raise `Broken` if the SQLite library is too old."""
    if sqlite3.sqlite_version_info < MIN_SQLITE_VERSION:
        needed = ".".join(map(str, MIN_SQLITE_VERSION))
        raise Broken(f"SQLite {sqlite3.sqlite_version} is too old: {needed} or newer is needed")


def check_file_system(path: Path, mounts: Path = Path("/proc/mounts")) -> None:
    """Raise `InvalidRequest` if the mount table shows that the path is on a network file system."""
    try:
        lines = mounts.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return
    target = str(path.resolve())
    best, kind = "", ""
    for line in lines:
        fields = line.split()
        if len(fields) < 3:
            continue
        point = fields[1].replace("\\040", " ")
        inside = target == point or target.startswith(point.rstrip("/") + "/")
        if inside and len(point) >= len(best):
            best, kind = point, fields[2]
    if kind in NETWORK_FILE_SYSTEMS:
        raise InvalidRequest(
            f"{path} is on a network file system ({kind})",
            hint="SQLite needs a local disk; use PostgreSQL across hosts",
        )


def now_us() -> int:
    """Return the host's time in microseconds, which serves as the database clock."""
    return time.time_ns() // 1000


def open_connection(path: Path, *, read_only: bool = False) -> sqlite3.Connection:
    """Open a connection without implicit transactions."""
    connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False, cached_statements=256)
    try:
        connection.create_function("now_us", 0, now_us)
        connection.create_function("merge_home", 2, HOME.merge_texts)
        connection.create_function("merge_report", 2, REPORT.merge_texts)
        _execute_with_busy_retry(connection, "PRAGMA journal_mode=WAL", time.monotonic() + BUSY_SECONDS)
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute("PRAGMA foreign_keys=ON")
        connection.execute("PRAGMA secure_delete=ON")  # The default depends on the library's build.
        if read_only:
            connection.execute(f"PRAGMA busy_timeout={int(BUSY_SECONDS * 1000)}")
            connection.execute("PRAGMA query_only=ON")
    except BaseException:
        connection.close()
        raise
    return connection


def begin_immediate(connection: sqlite3.Connection, seconds: float = BUSY_SECONDS) -> None:
    """Take the write lock, or raise `Unavailable` after `seconds`."""
    _execute_with_busy_retry(connection, "BEGIN IMMEDIATE", time.monotonic() + seconds)


def purge_files(path: Path, seconds: float) -> str | None:
    """Remove deleted content from the database's file and from its log, or raise `Unavailable` within `seconds`.

    `secure_delete` misses what was deleted without it, so a file is also rebuilt if that stops writers only briefly.
    Returns a warning if the file is too large for that, and this build may have left content in it.
    """
    deadline = time.monotonic() + min(seconds, _PURGE_SECONDS)
    with closing(open_connection(path)) as connection:
        [(size,)] = connection.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
        _truncate_log(connection, deadline)  # While a reader blocks this, each rebuild would only enlarge the log.
        if size <= MAX_REBUILT_BYTES:
            _execute_with_busy_retry(connection, "VACUUM", deadline)
            _truncate_log(connection, deadline)
        elif not connection.execute("SELECT sqlite_compileoption_used('SECURE_DELETE')").fetchone()[0]:
            return (
                "free pages may still hold rows from before OAH 0.11.0, unless you have run VACUUM since that upgrade"
            )
    return None


def _truncate_log(connection: sqlite3.Connection, deadline: float) -> None:
    connection.execute(f"PRAGMA busy_timeout={_CHECKPOINT_WAIT_MS}")
    while connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
        if time.monotonic() >= deadline:
            raise Unavailable("SQLite: an open transaction keeps deleted rows in the write-ahead log")
        time.sleep(4 * _CHECKPOINT_WAIT_MS / 1000)


def is_busy(error: sqlite3.OperationalError) -> bool:
    """Return whether the error is SQLITE_BUSY or one of its extended codes."""
    return (error.sqlite_errorcode & 0xFF) == sqlite3.SQLITE_BUSY


def _execute_with_busy_retry(connection: sqlite3.Connection, statement: str, deadline: float) -> None:
    while True:
        try:
            connection.execute(statement)
            return
        except sqlite3.OperationalError as error:
            if not is_busy(error):
                raise
            if time.monotonic() >= deadline:
                raise Unavailable(f"SQLite: other writers keep the database busy ({statement})") from error
        time.sleep(uniform(*RETRY_SECONDS))


def create_parent_directory(path: Path) -> None:
    """Create the database's directory, accessible only to the current user."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise Unavailable(f"cannot create {path.parent}: {os.strerror(error.errno or 0)}") from error
