"""List and remove poison values: unreadable Redis values that were moved aside when encountered."""

from collections.abc import Iterator, Sequence

from redis import exceptions as foreign

from oah.adapters.redis import errors, keys
from oah.adapters.redis.connection import CommandArg, RedisConnection, RedisReply, ScriptCall
from oah.ports.broker.protocol import PoisonValue

MAX_EXPORT_BYTES = 1024 * 1024
"""Maximum number of bytes exported from a value. A longer value stays in Redis until it expires."""
SHARDS = (0, None)
"""Hash tags that hold poison values: the dispatch shard's and the global one."""


class RedisPoison:
    """Access to poison values, and reads that tolerate keys of the wrong type."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection

    def peek_poison(self, *, limit: int = 100) -> list[tuple[str, bytes]]:
        """Return poison values with their original keys. Non-string values are in DUMP format."""
        found = [(value.key, value.data) for value in self._iter_poison() if value.data]
        return found[:limit]

    def list_poison_values(self) -> list[PoisonValue]:
        """Return all poison entries. An entry whose value has expired has no data."""
        return list(self._iter_poison())

    def drop_poison_values(self, values: Sequence[PoisonValue]) -> int:
        """Remove poison entries and return the count, skipping slots that were reused since they were read."""
        dropped = 0
        for value in values:
            arguments: list[CommandArg] = [value.number, value.turn, int(not value.complete)]
            reply = self._connection.evaluate(
                "drop_poison", self._connection.keys.name(keys.POISON, shard=None if value.shared else 0), arguments
            )
            dropped += reply[1] == b"1"
        return dropped

    def _iter_poison(self) -> Iterator[PoisonValue]:
        for shard in SHARDS:
            fields = self._execute_reads([["HGETALL", self._connection.keys.name(keys.POISON, shard=shard)]])[0]
            names = dict(zip(fields[::2], fields[1::2], strict=True))
            turn = names.pop(b"next", b"0")
            for slot, name in names.items():
                if slot.isdigit() and turn.isdigit():
                    yield self._read_poison_value(int(slot), name, turn=int(turn), shared=shard is None)

    def _read_poison_value(self, number: int, name: bytes, *, turn: int, shared: bool) -> PoisonValue:
        key = self._connection.keys.name(keys.POISONED, str(number), shard=None if shared else 0)
        data, size = self._connection.execute([["GETRANGE", key, 0, MAX_EXPORT_BYTES - 1], ["STRLEN", key]])
        dumped = isinstance(data, foreign.ResponseError)
        if dumped:
            data = self._connection.execute([["DUMP", key]])[0]
            data = data if isinstance(data, bytes) else b""
            size, data = len(data), data[:MAX_EXPORT_BYTES]
        return PoisonValue(
            key=name.decode("utf-8", "replace"),
            data=data,
            size=size,
            dumped=dumped,
            place=key,
            number=number,
            turn=turn,
            shared=shared,
        )

    def _execute_reads(self, commands: list[list[CommandArg]]) -> list[RedisReply]:
        """Run read commands. A key of the wrong type is moved to a poison slot and treated as empty."""
        replies = self._connection.execute(commands)
        wrong_type = [command for command, reply in zip(commands, replies, strict=True) if errors.is_wrong_type(reply)]
        if wrong_type:
            self._connection.run_scripts(None, [ScriptCall("quarantine_key", [str(key)]) for _, key, *_ in wrong_type])
            replies = self._connection.execute(commands)
        for reply in replies:
            if isinstance(reply, foreign.ResponseError):
                raise errors.translate(reply, address=self._connection.endpoint.address)
        return replies
