"""Run file operations for the worker inside a session's sandbox, where the kernel decides what the session can reach.

The launcher's child runs `serve` instead of a program, because the agents' user may be unable to start Python. For the
same reason, it imports this module before it enters the sandbox. Standard input is a socket to `places`.

Each message is a file in memory with a marshalled value. A request has a deadline in seconds, and an operation's name
and arguments. A reply has the result, and the arguments of an OSError or None. A result that is an open file travels as
a second descriptor.

The operations of this module follow links, so they must run only here.
"""

import errno
import marshal
import os
import select
import sqlite3
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
lazy from typing import Any  # Importing `typing` would slow every start.

from oah.adapters.agents.host.lean import signal, socket
from oah.adapters.agents.host.libc import call
from oah.adapters.agents.host.sandbox import network, transfers
from oah.files import operations
from oah.files.checkouts import is_checkout
lazy from oah.files import journal

DEADLINE_SECONDS = 10
"""The usual limit of one operation, after which the server ends."""
IDLE_SECONDS = 3
_QUERY_SECONDS = 2.0
_MAX_ROW_BYTES = 32 * 1024 * 1024
_MFD_CLOEXEC = 1


def read_through_links(root: str, name: str, limit: int) -> bytes:
    """Return the start of a regular file, as the agent's program would find it."""
    with open(os.open(os.path.join(root, name), os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise OSError(errno.EINVAL, "not a regular file", name)
        return file.read(limit)


def list_names(root: str) -> list[str]:
    """Return the names of a directory's entries."""
    return os.listdir(root)


def list_checkout_levels(root: str) -> list[str]:
    """Return the directories from `root` up to the top of its checkout."""
    levels = [os.path.normpath(root)]
    while not is_checkout(levels[-1]):
        if (parent := os.path.dirname(levels[-1])) == levels[-1]:
            return levels[:1]
        levels.append(parent)
    return levels


def find_in_subdirectories(root: str, name: str, limit: int) -> tuple[list[str], int]:
    """Look for a file called `name` in up to `limit` directories below `root`, including linked ones.

    Returns the real path of each such file, and the number of directories that were searched.
    """
    directories = list(islice(_walk(root), limit))
    files = (os.path.join(each, name) for each in directories)
    return [os.path.realpath(each) for each in files if os.path.isfile(each)], len(directories)


def _walk(root: str) -> Iterator[str]:
    visited: set[str] = set()
    for parent, directories, _ in os.walk(root, followlinks=True):
        if (real := os.path.realpath(parent)) in visited:
            directories.clear()
        else:
            visited.add(real)
            yield real


def query_database(root: str, name: str, owner: operations.Owner, query: str, values: dict[str, object]) -> list[str]:
    """Return the first column of a query's rows, from a read-only connection to a SQLite file."""
    os.close(operations.open_file(root, name, owner, False))  # noqa: FBT003 - read-only
    path = os.path.abspath(os.path.join(root, name))
    # SQLite also opens these siblings, and would wait at a named pipe until the deadline.
    if any(os.path.exists(path + end) and not os.path.isfile(path + end) for end in ("-journal", "-wal", "-shm")):
        raise OSError(errno.EINVAL, "the database's journal is not a regular file", path)
    deadline = time.monotonic() + _QUERY_SECONDS
    quoted = "".join(f"%{byte:02x}" for byte in os.fsencode(path))
    try:
        with closing(sqlite3.connect(f"file:{quoted}?mode=ro", uri=True, timeout=0.1)) as connection:
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _MAX_ROW_BYTES)
            connection.set_progress_handler(lambda: time.monotonic() > deadline, 1_000)
            connection.execute("PRAGMA trusted_schema = OFF")
            return _collect_rows(connection.execute(query, values))
    except sqlite3.Error as error:
        raise OSError(errno.EIO, str(error), path) from None


def _collect_rows(cursor: sqlite3.Cursor) -> list[str]:
    rows, size = [], 0
    for row in cursor:
        rows.append(str(row[0]))
        if (size := size + len(rows[-1])) > 2 * _MAX_ROW_BYTES:
            break
    return rows


_OPERATIONS: tuple[Callable[..., object], ...] = (
    operations.open_file,
    operations.create_file,
    operations.remove_file,
    operations.remove_directory,
    operations.measure,
    operations.find,
    read_through_links,
    list_names,
    list_checkout_levels,
    find_in_subdirectories,
    query_database,
    transfers.open_download,
    transfers.check_uploads,
    transfers.write_uploads,
    transfers.list_entries,
)


def load_operations(*, for_journal: bool) -> tuple[Callable[..., object], ...]:
    """Return a server's operations. Those of the journal need imports that would slow every other server's start."""
    if not for_journal:
        return _OPERATIONS
    return journal.SANDBOXED


def serve(offered: tuple[Callable[..., object], ...]) -> None:
    """Answer requests until the worker closes the socket or sends none for a while."""
    by_name = {each.__name__: each for each in offered}
    channel = socket.socket(fileno=0)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    while select.select([channel], [], [], IDLE_SECONDS)[0] and (descriptors := network.receive(0)[1]):
        seconds, (name, *arguments) = read_message(descriptors[0])
        signal.alarm(seconds)
        try:
            result = by_name[name](*arguments)
        except OSError as error:
            send_message(channel, (None, (error.errno, error.strerror, error.filename)))
        except ValueError as error:  # A path has a null byte.
            send_message(channel, (None, (errno.EINVAL, str(error))))
        else:
            _send_result(channel, result)
        signal.alarm(0)


def _send_result(channel: socket.socket, result: object) -> None:
    if isinstance(result, operations.Descriptor):
        send_message(channel, (None, None), result)
        os.close(result)
    else:
        send_message(channel, (result, None))


def send_message(channel: socket.socket, value: object, *descriptors: int) -> None:
    """Send a value of any size, and some open files. Raises OSError."""
    with open(call("memfd_create", b"oah", _MFD_CLOEXEC), "r+b") as file:
        file.write(marshal.dumps(value))  # type: ignore[arg-type]
        file.flush()
        rights = memoryview(bytearray(4 * (1 + len(descriptors)))).cast("i")
        for index, descriptor in enumerate((file.fileno(), *descriptors)):
            rights[index] = descriptor
        channel.sendmsg([b"m"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, rights)], socket.MSG_NOSIGNAL)


def read_message(descriptor: int) -> tuple[Any, Any]:
    """Return the two marshalled values in the in-memory file of a request or a reply, and close that file."""
    with open(descriptor, "rb") as file:
        file.seek(0)
        first, second = marshal.loads(file.read())
    return first, second
