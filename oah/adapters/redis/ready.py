"""Inspect and clean up the ready sets: the sorted sets of sessions that wait to be claimed."""

from collections.abc import Sequence

from oah.adapters.redis import keys
from oah.adapters.redis.codec import CHUNK_SIZE, chunks, split_rows
from oah.adapters.redis.connection import CommandArg, ScriptCall
from oah.adapters.redis.dispatch import RedisDispatch
from oah.adapters.redis.poison import RedisPoison
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import EpochId, SessionId, WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.errors import InvalidRequest
from oah.ports.broker.ready_sets import EntryConsistency, ReadyEntry, ReadySet


class RedisReady(RedisDispatch, RedisPoison):
    """Operations that list ready sets and remove their stale entries."""

    def list_ready_sets(self, workspaces: Sequence[WorkspaceId] = ()) -> list[ReadySet]:
        """List the non-empty ready sets in three round trips. The replies grow with the number of lanes and workspaces.

        A set with an empty workspace ID stands for the age index, which covers all workspaces of a lane and class.
        """
        lanes, capped = self._read_members(
            [
                ["SMEMBERS", self._connection.keys.name(keys.LANES)],
                ["SMEMBERS", self._connection.keys.name(keys.CAPPED)],
            ]
        )
        pairs = [(lane, ready_class) for text in lanes if (lane := _try_parse_lane(text)) for ready_class in ReadyClass]
        rings = self._read_members(
            [["ZRANGE", self._connection.keys.name(keys.RING, str(lane), cls.value), 0, -1] for lane, cls in pairs]
        )
        extra_workspaces = {*workspaces, *capped}
        sets = [
            ReadySet(lane, ready_class, WorkspaceId(ws))
            for (lane, ready_class), ring in zip(pairs, rings, strict=True)
            for ws in ("", *sorted({*ring, *extra_workspaces} - {""}))
        ]
        sizes = (
            self._execute_reads([["ZCARD", _ready_set_key(self._connection.keys, each)] for each in sets])
            if sets
            else []
        )
        return sorted(each for each, size in zip(sets, sizes, strict=True) if size)

    def list_ready_entries(self, epoch: EpochId, where: ReadySet, *, first: int, limit: int) -> list[ReadyEntry]:
        """Return a range of a ready set with each entry's consistency status, using one script call per chunk."""
        calls = [
            ScriptCall("entries", [*_encode_ready_set(where), begin, min(CHUNK_SIZE, first + limit - begin)])
            for begin in range(first, first + limit, CHUNK_SIZE)
        ]
        return [
            ReadyEntry(where, SessionId(session), EntryConsistency(fit))
            for session, fit in split_rows(self._run(epoch, calls), 2)
        ]

    def remove_stray_entries(self, epoch: EpochId, entries: Sequence[ReadyEntry]) -> int:
        """Remove stale entries and return the count. Each chunk is processed atomically."""
        items = [(entry.session_id, *_encode_ready_set(entry.ready_set)) for entry in entries]
        calls = [ScriptCall("remove_stale_entries", groups={"entry": chunk}) for chunk in chunks(items)]
        return sum(int(count) for count in self._run(epoch, calls)) if calls else 0

    def _read_members(self, commands: list[list[CommandArg]]) -> list[list[str]]:
        if not commands:
            return []
        return [
            [member.decode("utf-8", "surrogateescape") for member in found] for found in self._execute_reads(commands)
        ]


def _ready_set_key(space: keys.KeySpace, where: ReadySet) -> str:
    lane, ready_class = str(where.lane), where.ready_class.value
    if where.workspace_id:
        return space.name(keys.READY, lane, ready_class, where.workspace_id)
    return space.name(keys.SINCE, lane, ready_class)


def _encode_ready_set(where: ReadySet) -> tuple[str, str, str | None]:
    return str(where.lane), where.ready_class.value, where.workspace_id or None


def _try_parse_lane(text: str) -> Lane | None:
    """Parse a `pool/profile` name, or return None if it is invalid. The statistics query reports invalid names."""
    try:
        return Lane.parse(text)
    except InvalidRequest:
        return None
