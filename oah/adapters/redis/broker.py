"""Assemble the Redis implementation of the `Broker` port."""

from collections.abc import Sequence
from datetime import timedelta

from oah.adapters.redis import errors, keys
from oah.adapters.redis.codec import chunks, encode_group, maybe_from_ms, split_rows
from oah.adapters.redis.connection import RedisConnection, ScriptCall
from oah.adapters.redis.epochs import RedisEpochs
from oah.adapters.redis.notifications import RedisNotifications
from oah.adapters.redis.offers import RedisOffers
from oah.adapters.redis.ready import RedisReady
from oah.adapters.redis.registry import RedisRegistry
from oah.core.model.dispatch.group import Group
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId
from oah.core.model.runs.run import ReadyClass
from oah.errors import InvalidRequest, Unavailable
from oah.ports.broker.protocol import BrokerQueueStats, LaneDepth

_INFO_FIELDS = (
    "redis_version",
    "valkey_version",
    "server_name",
    "redis_mode",
    "role",
    "run_id",
    "maxmemory",
    "maxmemory_policy",
    "used_memory",
    "aof_enabled",
    "rdb_last_bgsave_status",
    "rdb_last_save_time",
    "loading",
    "connected_clients",
    "evicted_keys",
    "uptime_in_seconds",
)


class RedisBroker(RedisReady, RedisEpochs, RedisNotifications, RedisRegistry, RedisOffers):
    """Thread-safe Redis broker."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection
        self._epochs = self
        RedisNotifications.__init__(self, connection)
        RedisRegistry.__init__(self, connection)

    def queue_stats(self) -> BrokerQueueStats:
        """Return queue statistics in one round trip.

        Sessions that wait in a host-specific lane are counted in the general lane of the same pool and profile.
        """
        leased, due, held, *fields = self._connection.run_scripts(None, [ScriptCall("queue_stats")])[0][1:]
        depths: dict[tuple[Lane, ReadyClass], LaneDepth] = {}
        oldest: timedelta | None = None
        for name, ready_class, count, capped, age, claimable_age in split_rows(fields, 6):
            lane = self._parse_lane(name)
            if lane is None:
                continue
            key = (Lane(lane.pool, lane.profile), ReadyClass(ready_class))
            seen = depths.get(key, LaneDepth(*key, 0))
            depths[key] = LaneDepth(
                *key,
                seen.sessions + int(count),
                seen.capped + int(capped),
                _max_age(seen.oldest, maybe_from_ms(claimable_age)),
            )
            oldest = _max_age(oldest, maybe_from_ms(age))
        return BrokerQueueStats(
            ready=tuple(depths[key] for key in sorted(depths)),
            oldest_ready=oldest,
            leased=int(leased),
            due=int(due),
            held=int(held),
        )

    def list_active_sessions(self, groups: Sequence[Group]) -> list[list[SessionId]]:
        """Return the sessions that count against each group's cap."""
        found: list[list[SessionId]] = []
        for chunk in chunks(groups):
            for members in self._execute_reads(
                [["SMEMBERS", self._connection.keys.name(keys.ACTIVE, encode_group(group))] for group in chunk]
            ):
                found.append([SessionId(member.decode("utf-8", "surrogateescape")) for member in members])
        return found

    def now(self) -> float:
        """Return the server time in seconds."""
        return _parse_time(self._execute_reads([["TIME"]])[0])

    def check(self) -> None:
        """Raise `Unavailable` unless the server is a primary on which scripts can use every data type."""
        if self._connection.endpoint.in_process:
            return
        if forbidden := self._connection.run_scripts(None, [ScriptCall("permissions")])[0][1:]:
            raise Unavailable(
                f"Redis at {self._connection.endpoint.address} does not allow this user to run {', '.join(forbidden)}",
                code="redis_refused",
                hint="grant +@all -@dangerous +info",
            )
        self._check_slots()

    def server_info(self) -> dict[str, str]:
        """Return the connection mode and the INFO fields for version, memory, eviction and persistence."""
        if self._connection.endpoint.in_process:
            return {"mode": "in-process", "address": self._connection.endpoint.address}
        found = self._connection.describe_server()
        info = {name: found[name] for name in _INFO_FIELDS if name in found}
        return {"mode": "server", "address": self._connection.endpoint.address, **info}

    def close(self) -> None:
        """Close all connections. Calls in progress on other threads raise `Unavailable`."""
        self._connection.close()
        RedisNotifications.close(self)

    def _check_slots(self) -> None:
        """Raise an error if Redis refuses a command that has both a global key and a shard's key.

        A waiting worker sends such commands. INFO cannot answer this, because a proxy hides its shards.
        """
        names = [self._connection.keys.name(keys.PROBE, shard=shard) for shard in (0, None)]
        (reply,) = self._connection.execute([["SINTER", *names]])
        if errors.is_cross_slot(reply):
            raise errors.translate(reply, address=self._connection.endpoint.address)

    def _parse_lane(self, name: str) -> Lane | None:
        try:
            return Lane.parse(name)
        except InvalidRequest:
            self._connection.save_poison(
                self._connection.keys.name(keys.LANES), name.encode("utf-8", "surrogateescape")
            )
            return None


def _max_age(one: timedelta | None, other: timedelta | None) -> timedelta | None:
    return max((each for each in (one, other) if each is not None), default=None)


def _parse_time(time: list[bytes]) -> float:
    return int(time[0]) + int(time[1]) / 1_000_000
