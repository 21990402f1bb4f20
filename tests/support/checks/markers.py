"""Search a deployment's database, Redis and files for a marker, also where it is encoded or compressed."""

import base64
import os
import re
import subprocess
import zlib
from contextlib import suppress
from itertools import chain
from pathlib import Path

import oah.adapters.sql.store  # noqa: F401 - declares all tables
from oah.adapters.homes.snapshots.store import zstd
from oah.adapters.sql.schema.runs import metadata
from tests.support.harnesses.store_driver import RawDatabase

_COMPRESSED = re.compile(rb"\x28\xb5\x2f\xfd|\x78[\x01\x5e\x9c\xda]|\x1f\x8b\x08")
"""The start of a zstd frame, of a zlib stream such as a git object, or of a gzip file."""
_REDIS_READERS = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "set": ["SMEMBERS"],
    "stream": ["XRANGE", "-", "+"],
    "list": ["LRANGE", 0, -1],
    "zset": ["ZRANGE", 0, -1],
    "none": ["TYPE"],
}


def read_tables(database_url):
    def encode(value):
        return bytes(value) if isinstance(value, bytes | memoryview) else str(value).encode()

    with RawDatabase(database_url).connect() as query:
        rows = {name: query(f"SELECT * FROM {name}") for name in metadata.tables}
    return {name: b" ".join(encode(value) for row in rows[name] for value in row) for name in rows}


def read_redis(call):
    contents = {}
    for key in call("KEYS", "*"):
        kind = call("TYPE", key)
        command, *arguments = _REDIS_READERS[kind.decode() if isinstance(kind, bytes) else kind]
        contents[f"redis/{key!r}"] = repr((key, call(command, key, *arguments))).encode()
    return contents


def read_files(root):
    """Return each path below a directory with its name and content. Workers may delete any of them meanwhile."""
    contents = {}
    for path in (Path(parent, name) for parent, *entries in os.walk(root) for name in chain(*entries)):
        with suppress(FileNotFoundError, NotADirectoryError):
            contents[str(path.relative_to(root))] = bytes(path) + (_read_file(path) if path.is_file() else b"")
    return contents


def _read_file(path):
    """Read SQLite's files in another process, because closing one would release this process's locks on it."""
    if path.name.startswith("oah.db"):
        return subprocess.run(["cat", path], capture_output=True, check=False).stdout
    return path.read_bytes()


def read_statistics(database_url):
    """Return PostgreSQL's samples of each column's values."""
    query = "SELECT tablename, attname, pg_stats::text FROM pg_stats WHERE schemaname = current_schema()"
    return {f"{table}.{column}": row.encode() for table, column, row in RawDatabase(database_url).query(query)}


def find_marker(contents, marker):
    """Return the names of the contents that have a marker."""
    forms = (marker.encode(), base64.b64encode(marker.encode())[:12])
    return sorted(name for name, data in contents.items() if _contains(data, forms, depth=2))


def _contains(data, forms, *, depth):
    if any(form in data for form in forms):
        return True
    for match in _COMPRESSED.finditer(data) if depth else ():
        decompressor = zstd.ZstdDecompressor() if len(match[0]) == 4 else zlib.decompressobj(zlib.MAX_WBITS | 32)
        with suppress(zlib.error, zstd.ZstdError):
            if _contains(decompressor.decompress(data[match.start() :]), forms, depth=depth - 1):
                return True
    return False
