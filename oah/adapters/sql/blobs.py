"""Blobs as rows of chunks, for deployments that have neither an object store nor a shared volume."""

import contextlib
import secrets
from collections.abc import Callable, Generator, Iterable, Iterator

from sqlalchemy import Connection, delete, func, insert, select

from oah.adapters.sql.db.database import Database
from oah.adapters.sql.schema.blobs import blob_chunks
from oah.errors import OahError, RequestError, Unavailable
from oah.ports.blobs import MAX_BYTES, check_key, check_size, read_up_to

CHUNK_BYTES = 1024 * 1024
_READ_BYTES = 4 * CHUNK_BYTES
_KEYS_PER_QUERY = 1000
_chunk = blob_chunks.c


class SqlBlobs:
    """Stores blobs in the SQL database, as rows of chunks. Implements `Blobs`.

    No connection is held while a caller consumes an iterator.
    """

    def __init__(self, database: Database, *, max_bytes: int = MAX_BYTES) -> None:
        self._database = database
        self._max_bytes = max_bytes

    def put(self, key: str, data: bytes) -> None:
        check_key(key)
        check_size(key, len(data), self._max_bytes)
        with _translated(key), self._database.write() as connection:
            connection.execute(delete(blob_chunks).where(_chunk.key == key))
            _insert(connection, key, secrets.randbits(31), 0, data)

    def append(self, key: str, data: bytes) -> int:
        check_key(key)
        with _translated(key), self._database.write() as connection:
            version, size = _stat(connection, key) or (secrets.randbits(31), 0)
            check_size(key, size + len(data), self._max_bytes)
            if not size:  # an empty blob is one empty chunk
                connection.execute(delete(blob_chunks).where(_chunk.key == key))
            if data or not size:
                _insert(connection, key, version, size, data)
        return size + len(data)

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        return read_up_to(self, key, limit)

    def chunks(self, key: str, *, offset: int = 0, size: int = 65536) -> Iterator[bytes]:
        check_key(key)
        with _translated(key), self._database.read() as connection:
            version, end = _stat(connection, key) or (0, 0)
            data = _read(connection, key, version, offset)
        while offset < end:
            if not data:
                raise Unavailable(f"blob {key} was replaced or deleted while it was read", code="blobs_unavailable")
            yield from (data[start : start + size] for start in range(0, len(data), size))
            offset += len(data)
            if offset < end:
                with _translated(key), self._database.read() as connection:
                    data = _read(connection, key, version, offset)

    def size(self, key: str) -> int | None:
        check_key(key)
        with _translated(key), self._database.read() as connection:
            stat = _stat(connection, key)
        return None if stat is None else stat[1]

    def keys(self, prefix: str = "") -> Iterator[str]:
        # Scan a range of the primary key, which sorts bytewise: "~" follows every character allowed in a key.
        query = select(_chunk.key).where(_chunk.key >= prefix, _chunk.key < f"{prefix}~", _chunk.start == 0)
        query = query.order_by(_chunk.key).limit(_KEYS_PER_QUERY)
        after = ""
        while True:
            with _translated(prefix), self._database.read() as connection:
                page = connection.execute(query.where(_chunk.key > after)).scalars().all()
            yield from page
            if len(page) < _KEYS_PER_QUERY:
                return
            after = page[-1]

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        query = select(_chunk.key, func.sum(func.length(_chunk.data)))
        query = query.where(_chunk.key >= prefix, _chunk.key < f"{prefix}~")
        query = query.group_by(_chunk.key).order_by(_chunk.key).limit(_KEYS_PER_QUERY)
        after = ""
        while True:
            with _translated(prefix), self._database.read() as connection:
                page = connection.execute(query.where(_chunk.key > after)).all()
            yield from ((key, int(size)) for key, size in page)
            if len(page) < _KEYS_PER_QUERY:
                return
            after = page[-1][0]

    def map_requests[T](self, request: Callable[[str], T], names: Iterable[str]) -> Iterable[T]:
        """Make one call after another, because more would take the connections that dispatch needs."""
        return map(request, names)

    def delete(self, key: str) -> bool:
        check_key(key)
        with _translated(key), self._database.write() as connection:
            return connection.execute(delete(blob_chunks).where(_chunk.key == key)).rowcount > 0


def _stat(connection: Connection, key: str) -> tuple[int, int] | None:
    """Return the blob's version and size."""
    query = select(_chunk.version, _chunk.start + func.length(_chunk.data)).where(_chunk.key == key)
    row = connection.execute(query.order_by(_chunk.start.desc()).limit(1)).first()
    return None if row is None else (row[0], row[1])


def _read(connection: Connection, key: str, version: int, offset: int) -> bytes:
    window = _chunk.start.between(offset - CHUNK_BYTES + 1, offset + _READ_BYTES - 1)
    query = select(_chunk.start, _chunk.data).where(_chunk.key == key, _chunk.version == version, window)
    rows = connection.execute(query.order_by(_chunk.start))
    return b"".join(data[max(offset - start, 0) :] for start, data in rows)


def _insert(connection: Connection, key: str, version: int, offset: int, data: bytes) -> None:
    for start in range(0, len(data) or 1, CHUNK_BYTES):
        row = {"key": key, "version": version, "start": offset + start, "data": data[start : start + CHUNK_BYTES]}
        connection.execute(insert(blob_chunks), row)


@contextlib.contextmanager
def _translated(key: str) -> Generator[None]:
    try:
        yield
    except RequestError:
        raise
    except OahError as error:
        raise Unavailable(f"cannot access blob {key}: {error.message}", code="blobs_unavailable") from error
