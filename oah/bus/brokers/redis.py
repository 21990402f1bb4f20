"""Carry event bus messages over Redis Streams.

Each stream is a single key below `oah-bus:`. It has one consumer group, which is never used for reading. The group
stores two values that must disappear together with the stream:

- Its name is random and identifies the stream's *generation*, so a sender notices when the stream was recreated.
- Its last delivered ID is the position up to which the receiver has consumed the stream.

Senders can read both values without permission to read entries. The server's run ID is also part of the generation,
because a restart or a failover can lose recent entries while keeping the key.
"""

import re
import secrets
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import redis

from oah.bus.brokers.transport import MAX_READ_ENTRIES, StreamEntry, StreamLimits, StreamState
from oah.errors import Backpressure, Forbidden, Unavailable

TIMEOUT = timedelta(seconds=5)
MAX_BLOCK = timedelta(seconds=15)
_REFUSAL = re.compile("WRONGTYPE|invalid bulk length|too large|exhausted the last possible ID")
"""Matches the errors that a retry cannot fix.

Others, such as those of full memory, a failover or a restart, are transient.
"""

_READ_GROUP = """
local key = KEYS[1]
local function read_group()
  local fields = redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'GROUPS', key)[1]
  if not fields then return nil end
  local group = {}
  for i = 1, #fields, 2 do group[fields[i]] = fields[i + 1] end
  return group
end
local group = read_group()
"""
_READ_STATE = """
if not group then
  redis.call('XGROUP', 'CREATE', key, ARGV[1], '0', 'MKSTREAM')
  group = read_group()
end
-- Managed services may disable INFO and MEMORY.
local info = redis.pcall('INFO', 'server')
local generation = group.name .. (type(info) == 'string' and string.match(info, 'run_id:(%x%x%x%x%x%x%x%x)') or '')
local length = redis.call('XLEN', key)
local size = length > 0 and redis.pcall('MEMORY', 'USAGE', key, 'SAMPLES', '0')
local full = length >= tonumber(ARGV[2]) or (type(size) == 'number' and size >= tonumber(ARGV[3]))
"""
_INSPECT = _READ_GROUP + _READ_STATE + "return {generation, group['last-delivered-id'], full and 1 or 0}"
_PUBLISH = f"""{_READ_GROUP}{_READ_STATE}
if generation ~= ARGV[4] then return 'reset' end
if full then return 'full' end
return redis.call('XADD', key, '*', 'data', ARGV[5])
"""
_ACKNOWLEDGE = f"""{_READ_GROUP}
if redis.call('XDEL', key, ARGV[1]) == 0 then return end
redis.call('XTRIM', key, 'MINID', ARGV[1])
if group then redis.call('XGROUP', 'SETID', key, group.name, ARGV[1]) end
"""


class RedisBusTransport:
    """A `BusTransport` over Redis or Valkey. `connect` returns a client with the given response timeout."""

    def __init__(self, connect: Callable[[timedelta], Any], limits: StreamLimits, prefix: str) -> None:
        self._client = connect(TIMEOUT)
        self._reader = connect(MAX_BLOCK + TIMEOUT)
        self._reader.set_response_callback("XREAD", _parse_entries)
        self._limits = limits
        self._prefix = f"{prefix}-bus:"
        self._interrupted = False

    def setup_commands(self, stream: str) -> list[str]:
        """Return no commands, because a stream is created on first use."""
        return []

    def check_setup(self, stream: str) -> None:
        """Do nothing, because a stream needs no setup."""

    def inspect(self, stream: str) -> StreamState:
        """Return the state of a stream, creating it if necessary."""
        generation, consumed, full = self._eval(_INSPECT, stream, secrets.token_hex(8), *self._limits)
        return StreamState(generation.decode(), _to_position(consumed), bool(full))

    def publish(self, stream: str, generation: str, data: bytes) -> int:
        result = self._eval(_PUBLISH, stream, secrets.token_hex(8), *self._limits, generation, data)
        if result == b"full":
            raise Backpressure(f"bus stream {stream} is full")
        if result == b"reset":
            raise Unavailable(f"bus stream {stream} was reset", code="bus_unavailable")
        return _to_position(result)

    def read(self, streams: Sequence[str], timeout: timedelta) -> list[StreamEntry]:
        """Return the oldest entries of each stream, blocking on the server if there are none."""
        block = max(1, min(timeout, MAX_BLOCK) // timedelta(milliseconds=1))
        keys = {self._prefix + stream: "0" for stream in streams}
        try:
            with _translate_errors():
                return [] if self._interrupted else list(self._reader.xread(keys, MAX_READ_ENTRIES, block))
        except Exception:
            # The client raises arbitrary errors when another thread closes its socket.
            if self._interrupted:
                return []
            raise

    def acknowledge(self, entry: StreamEntry) -> None:
        self._eval(_ACKNOWLEDGE, entry.stream, entry.receipt)

    def interrupt(self) -> None:
        """End a blocking read by closing its connection."""
        self._interrupted = True
        self._reader.connection_pool.disconnect()

    def close(self) -> None:
        self.interrupt()
        self._client.connection_pool.disconnect()

    def _eval(self, script: str, stream: str, *arguments: str | int | bytes) -> Any:
        with _translate_errors():
            return self._client.eval(script, 1, self._prefix + stream, *arguments)


def _parse_entries(reply: Any, **_: Any) -> list[StreamEntry]:
    """Parse an XREAD reply in RESP2 or RESP3.

    The values of all fields are joined, so an entry that another program wrote with other field names is not lost.
    """
    return [
        StreamEntry(key.decode().rpartition(":")[2], _to_position(id_), b" ".join(fields[1::2]), id_.decode())
        for key, entries in dict(reply or ()).items()
        for id_, fields in entries
    ]


def _to_position(entry_id: bytes) -> int:
    milliseconds, sequence = map(int, entry_id.split(b"-"))
    return min((milliseconds << 20) + sequence, 2**63 - 1)


@contextmanager
def _translate_errors() -> Generator[None]:
    try:
        yield
    except (redis.AuthenticationError, redis.exceptions.NoPermissionError) as error:
        raise Forbidden(f"the bus broker denied access: {error}", code="bus_forbidden") from error
    except (redis.RedisError, OSError) as error:
        if _REFUSAL.search(str(error)):
            raise Unavailable(f"the bus broker refused the message: {error}", code="bus_refused") from error
        raise Unavailable(f"the bus broker is unavailable: {error}", code="bus_unavailable") from error
