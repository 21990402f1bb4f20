"""Store worker heartbeats and the leader lease in Redis."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, fields
from datetime import UTC, datetime, timedelta
from itertools import batched
from typing import Any

from oah.adapters.redis import keys
from oah.adapters.redis.codec import as_ms, maybe_from_ms
from oah.adapters.redis.connection import RedisConnection, ScriptCall
from oah.adapters.redis.recent_reports import RecentReports
from oah.adapters.redis.scripts import Value
from oah.core.model.dispatch.breaker import WorkerFault
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Crowding, Limit, Room
from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.drain import AtDeadline, DrainPlan
from oah.core.model.fleet.protection import Protection
from oah.core.model.fleet.resources import SessionLoad
from oah.core.model.fleet.worker import WorkerFilter, WorkerReport, WorkerState, WorkerUse
from oah.core.model.ids import WorkerId, WorkspaceId

_REPORTS_PER_CALL = 64


class RedisRegistry:
    """Worker registry and leader election operations of the Redis broker."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection
        self._recent_reports = RecentReports(lambda: list(self._iter_reports(ScriptCall("workers"))))

    def heartbeat(self, worker: WorkerReport, *, ttl: timedelta, serves: Sequence[Lane] = ()) -> None:
        """Store a worker's report, timestamped by Redis and expiring after `ttl`."""
        fixed: list[Value] = [worker.id, json.dumps(_encode(worker)), as_ms(ttl)]
        self._connection.run_scripts(None, [ScriptCall("report", fixed, {"lane": [(str(lane),) for lane in serves]})])

    def time_since_served(self, lanes: Sequence[Lane]) -> list[timedelta | None]:
        """Return the time since a worker last reported serving each lane, by the Redis clock."""
        reply = self._connection.run_scripts(
            None, [ScriptCall("served", groups={"lane": [(str(lane),) for lane in lanes]})]
        )[0]
        return [maybe_from_ms(value) for value in reply[1:]]

    def list_workers(self) -> list[WorkerReport]:
        """Return all unexpired reports, least recently updated first."""
        return self._recent_reports.refresh()

    def list_recent_workers(self) -> Sequence[WorkerReport]:
        """Return the workers' reports from a cached copy of the registry that is at most five seconds old."""
        return self._recent_reports.get()

    def find_workers(self, named: str) -> list[WorkerReport]:
        """Return the report with this ID, or else those with this name."""
        if found := self._read_reports([WorkerId(named)]):
            return found
        return [each for each in self._read_reports(self._list_worker_ids(f"{named}.")) if each.name == named]

    def select_workers(self, matching: WorkerFilter, *, limit: int | None) -> list[WorkerReport]:
        """Return the first matching reports, in the order of their IDs."""
        ids = sorted(each for each in self._list_worker_ids() if each > matching.after)
        # Redis leaves out most other reports, which lack this value.
        value = matching.host or matching.state or matching.pool
        found: list[WorkerReport] = []
        for batch in batched(ids, _REPORTS_PER_CALL):
            reports = self._read_reports(batch, json.dumps(value) if value else None)
            found += filter(matching.matches, reports)
            if limit is not None and len(found) >= limit:
                break
        return found[:limit]

    def list_expired_workers(self) -> list[WorkerId]:
        """Return the workers whose reports have expired."""
        return self._list_worker_ids(expired=True)

    def measure_silences(self, workers: Sequence[WorkerId]) -> dict[WorkerId, timedelta]:
        """Return the time since each registered worker's last report, by the Redis clock."""
        call = ScriptCall("silences", groups={"worker": [(each,) for each in workers]})
        ages = map(maybe_from_ms, self._connection.run_scripts(None, [call])[0][1:])
        return {worker: age for worker, age in zip(workers, ages, strict=True) if age is not None}

    def expire_reports(self, workers: Sequence[WorkerId]) -> None:
        """Delete the workers' reports, as their expiry would."""
        if workers:
            self._connection.execute([["DEL", self._connection.keys.name(keys.WORKER, each)] for each in workers])

    def deregister_worker(self, worker_id: WorkerId) -> None:
        """Remove a departed worker's keys and registry entry once it holds no leases.

        Until then the entry stays listed, so that cleanup is retried.
        """
        if self._connection.run_scripts(None, [ScriptCall("delete_worker_keys", [worker_id])])[0][1] == "1":
            self._connection.run_scripts(None, [ScriptCall("forget", [worker_id])])

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        """Acquire or renew the leader lease and return whether `holder` has it."""
        return self._connection.run_scripts(None, [ScriptCall("lead", [holder, as_ms(lease)])])[0][1] == "1"

    def resign(self, holder: str) -> None:
        """Release the leader lease if `holder` has it."""
        self._connection.run_scripts(None, [ScriptCall("resign", [holder])])

    def leader(self) -> str | None:
        """Return the holder of the leader lease, if any."""
        reply = self._connection.execute([["GET", self._connection.keys.name(keys.LEADER)]])[0]
        return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else None

    def reserve(self, deployment: str, *, held: timedelta, ttl: timedelta) -> str:
        """Reserve the key prefix for `ttl`, and return the deployment that holds it afterwards.

        `held` is how long `deployment` has used the prefix. Of two deployments, the one that has used it longer wins.
        """
        return self._connection.run_scripts(None, [ScriptCall("reserve", [deployment, as_ms(held), as_ms(ttl)])])[0][1]

    def reserved_by(self) -> str | None:
        """Return the deployment that has reserved the key prefix, if any."""
        reply = self._connection.execute([["HGET", self._connection.keys.name(keys.DEPLOYMENT), "id"]])[0]
        return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else None

    def _list_worker_ids(self, prefix: str = "", *, expired: bool = False) -> list[WorkerId]:
        reply = self._connection.run_scripts(None, [ScriptCall("worker_ids", [prefix, expired])])[0]
        return [WorkerId(each) for each in reply[1:]]

    def _read_reports(self, ids: Sequence[WorkerId], containing: str | None = None) -> list[WorkerReport]:
        return list(self._iter_reports(ScriptCall("reports", [containing], {"worker": [(each,) for each in ids]})))

    def _iter_reports(self, call: ScriptCall) -> Iterator[WorkerReport]:
        reply = self._connection.run_scripts(None, [call])[0]
        for worker, text, seen in zip(reply[1::3], reply[2::3], reply[3::3], strict=True):
            if not text:
                continue
            try:
                yield _decode(json.loads(text), seen_ms=int(seen or 0))
            except ValueError, KeyError, TypeError, AttributeError, RecursionError:
                self._connection.save_poison(
                    self._connection.keys.name(keys.WORKER, worker), text.encode("utf-8", "surrogateescape")
                )
                self._connection.run_scripts(None, [ScriptCall("forget", [worker])])


def _encode(worker: WorkerReport) -> dict[str, Any]:
    return {
        "id": worker.id,
        "name": worker.name,
        "host": worker.host,
        "pid": worker.pid,
        "pool": worker.pool,
        "profiles": list(worker.profiles),
        "state": worker.state,
        "slots": worker.slots,
        "busy": worker.busy,
        "parked": worker.parked,
        "cordoned": worker.cordoned,
        "draining": worker.draining,
        "drain": worker.drain and (worker.drain.deadline.isoformat(), worker.drain.then),
        "version": worker.version,
        "started_at": worker.started_at.isoformat(),
        "address": worker.address,
        "token": worker.token,
        "storage_id": worker.storage_id,
        "start_stamp": worker.start_stamp,
        "cpu_percent": worker.cpu_percent,
        "rss_bytes": worker.rss_bytes,
        "session_loads": {key: (load.memory_bytes, load.processes) for key, load in worker.session_loads.items()},
        "sessions": dict(worker.sessions),
        "withdrawn": dict(worker.withdrawn),
        "embedded": worker.embedded,
        "waits": {name: dict(buckets) for name, buckets in worker.waits.items()},
        "waits_now": {name: dict(buckets) for name, buckets in worker.waits_now.items()},
        "slots_max": worker.slots_max,
        "weight": worker.weight,
        "weights": dict(worker.weights),
        "key_ids": list(worker.key_ids),
        "pressure": list(worker.pressure),
        "memory_ratio": worker.memory_ratio,
        "load_ratio": worker.load_ratio,
        "disk_ratio": worker.disk_ratio,
        "waiting": worker.waiting,
        "limits": _encode_limits(worker.limits),
        "crowding": worker.crowding and (dict(worker.crowding.waiting), _encode_limits(worker.crowding.other_limits)),
        "expected_memory": dict(worker.expected_memory),
        "reserved": worker.reserved,
        "suspects": worker.suspects,
        "cleared": worker.cleared,
        "steady_ms": None if worker.steady_for is None else as_ms(worker.steady_for),
        "undeleted": list(worker.undeleted),
        "use": worker.use,
        **({} if worker.pools is None else {"pools": list(worker.pools)}),
        "faults": {name: asdict(each) | {"since": each.since.isoformat()} for name, each in worker.faults.items()},
        "protection": None if worker.protection is None else asdict(worker.protection),
        **({} if worker.cordon is None else {"cordon": _encode_cordon(worker.cordon)}),
    }


def _encode_cordon(cordon: Cordon) -> dict[str, str | None]:
    until = None if cordon.until is None else cordon.until.isoformat()
    return {"by": cordon.by, "at": cordon.at.isoformat(), "until": until}


def _decode_drain(deadline: str, then: str) -> DrainPlan | None:
    """Decode a drain, unless it has an action of a later release."""
    return DrainPlan(datetime.fromisoformat(deadline), AtDeadline(then)) if then in AtDeadline else None


def _decode(data: dict[str, Any], *, seen_ms: int) -> WorkerReport:
    return WorkerReport(
        id=WorkerId(str(data["id"])),
        name=str(data["name"]),
        host=str(data["host"]),
        pid=int(data["pid"]),
        pool=str(data["pool"]),
        profiles=tuple(str(profile) for profile in data["profiles"]),
        state=WorkerState(data["state"]),
        slots=int(data["slots"]),
        busy=int(data["busy"]),
        parked=int(data["parked"]),
        cordoned=bool(data["cordoned"]),
        draining=bool(data["draining"]),
        drain=_decode_drain(*data["drain"][:2]) if data.get("drain") else None,
        version=str(data["version"]),
        started_at=datetime.fromisoformat(data["started_at"]),
        address=data.get("address"),
        storage_id=data.get("storage_id"),
        start_stamp=data.get("start_stamp"),
        token=data.get("token"),
        cpu_percent=float(data.get("cpu_percent", 0.0)),
        rss_bytes=int(data.get("rss_bytes", 0)),
        session_loads={key: SessionLoad(*load[:2]) for key, load in data.get("session_loads", {}).items()},
        sessions={str(key): str(value) for key, value in data.get("sessions", {}).items()},
        withdrawn={str(key): str(value) for key, value in data.get("withdrawn", {}).items()},
        waits=_decode_wait_histograms(data.get("waits", {})),
        waits_now=_decode_wait_histograms(data.get("waits_now", {})),
        embedded=data.get("embedded") is True,
        last_seen_at=datetime.fromtimestamp(seen_ms / 1000, UTC),
        slots_max=int(data.get("slots_max", 0)),
        weight=int(data.get("weight", 0)),
        weights={str(key): max(int(value), 1) for key, value in data.get("weights", {}).items()},
        key_ids=tuple(str(each) for each in data.get("key_ids", ())),
        pressure=tuple(str(each) for each in data.get("pressure", ())),
        memory_ratio=float(data.get("memory_ratio", 0.0)),
        load_ratio=float(data.get("load_ratio", 0.0)),
        disk_ratio=float(data.get("disk_ratio", 0.0)),
        cordon=_decode_cordon(data),
        waiting=int(data.get("waiting", 0)),
        limits=_decode_limits(data.get("limits", {})),
        crowding=_decode_crowding(*data["crowding"][:2]) if data.get("crowding") else None,
        expected_memory={str(profile): int(size) for profile, size in data.get("expected_memory", {}).items()},
        reserved=int(data.get("reserved", 0)),
        suspects=int(data.get("suspects", 0)),
        cleared=int(data.get("cleared", 0)),
        steady_for=None if data.get("steady_ms") is None else timedelta(milliseconds=int(data["steady_ms"])),
        undeleted=tuple(map(str, data.get("undeleted", ()))),
        use=next((each for each in WorkerUse if each == data.get("use")), None),
        pools=tuple(map(str, data["pools"])) if "pools" in data else None,
        faults={str(profile): _decode_fault(each) for profile, each in data.get("faults", {}).items()},
        protection=_decode_protection(data.get("protection")),
    )


def _encode_limits(limits: Mapping[str, Room]) -> dict[str, Any]:
    return {profile: (room.runs, room.limit) for profile, room in limits.items()}


def _decode_limits(document: dict[str, Any]) -> dict[str, Room]:
    return {str(profile): _decode_room(*room[:2]) for profile, room in document.items()}


def _decode_crowding(waiting: dict[str, Any], limits: dict[str, Any]) -> Crowding:
    return Crowding({WorkspaceId(name): int(count) for name, count in waiting.items()}, _decode_limits(limits))


def _decode_fault(document: dict[str, Any]) -> WorkerFault:
    return WorkerFault(
        code=str(document["code"]),
        reason=str(document["reason"]),
        since=datetime.fromisoformat(document["since"]),
        runs=int(document["runs"]),
    )


def _decode_protection(document: dict[str, Any] | None) -> Protection | None:
    """Decode a worker's protections. A later release may report more of them."""
    if document is None:
        return None
    return Protection(**{each.name: document[each.name] for each in fields(Protection) if each.name in document})


def _decode_room(runs: Any, limit: Any) -> Room:
    """Decode how many more runs of a profile a worker accepts, and the limit that determines that number.

    An unknown limit, which a later release may report, becomes None.
    """
    return Room(int(runs), next((each for each in Limit if each == limit), None))


def _decode_cordon(data: dict[str, Any]) -> Cordon | None:
    document = data.get("cordon")
    if not document:
        return None
    return Cordon(
        host=str(data["host"]),
        name=str(data["name"]),
        pool=str(data["pool"]),
        worker_id=WorkerId(str(data["id"])),
        by=str(document["by"]),
        at=datetime.fromisoformat(document["at"]),
        until=None if document["until"] is None else datetime.fromisoformat(document["until"]),
    )


def _decode_wait_histograms(data: Any) -> dict[str, dict[int, int]]:
    return {str(name): {int(key): int(count) for key, count in buckets.items()} for name, buckets in data.items()}
