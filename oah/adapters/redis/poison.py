"""Values that could not be read: set aside by whoever met them, listed, and carried away."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from redis import exceptions as foreign

from oah.adapters.redis import failures, keys
from oah.adapters.redis.link import CommandArg, RedisConnection, RedisReply, ScriptCall
from oah.ports.broker import PoisonValue

MAX_EXPORT_BYTES = 1024 * 1024
"""Bytes of a value that are carried away; a longer one stays where it was set aside until it expires."""
SHARDS = (0, None)
"""The tags under which values are set aside: the dispatch shard's and the global one."""


class RedisPoison:
    """Reading what may be garbage, and what was found to be."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection

    def peek_poison(self, *, limit: int = 100) -> list[tuple[str, bytes]]:
        """Values that could not be read, with the key they lay under; those that were no strings as DUMP has them."""
        found = [(value.key, value.data) for value in self._iter_poison() if value.data]
        return found[:limit]

    def list_poison_values(self) -> list[PoisonValue]:
        """All of them; one without data has expired and left its name."""
        return list(self._iter_poison())

    def drop_poison_values(self, values: Sequence[PoisonValue]) -> int:
        """A place that has got another value since it was read keeps it."""
        dropped = 0
        for value in values:
            arguments: list[CommandArg] = [value.number, value.turn, int(not value.complete)]
            reply = self._connection.evaluate(
                "drop_poison", keys.POISON.build(shard=None if value.shared else 0), arguments
            )
            dropped += reply[1] == b"1"
        return dropped

    def _iter_poison(self) -> Iterator[PoisonValue]:
        for shard in SHARDS:
            fields = self._execute_reads([["HGETALL", keys.POISON.build(shard=shard)]])[0]
            names = dict(zip(fields[::2], fields[1::2], strict=True))
            turn = names.pop(b"next", b"0")
            for slot, name in names.items():
                if slot.isdigit() and turn.isdigit():
                    yield self._read_poison_value(int(slot), name, turn=int(turn), shared=shard is None)

    def _read_poison_value(self, number: int, name: bytes, *, turn: int, shared: bool) -> PoisonValue:
        key = keys.POISONED.build(str(number), shard=None if shared else 0)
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
        """Plain reads. What lies under a key in another type is set aside, and the key counts as empty."""
        replies = self._connection.execute(commands)
        wrong_type = [
            command for command, reply in zip(commands, replies, strict=True) if failures.is_wrong_type(reply)
        ]
        if wrong_type:
            self._connection.run_scripts(None, [ScriptCall("misfit", [str(key)]) for _, key, *_ in wrong_type])
            replies = self._connection.execute(commands)
        for reply in replies:
            if isinstance(reply, foreign.ResponseError):
                raise failures.translate(reply, address=self._connection.endpoint.address)
        return replies
