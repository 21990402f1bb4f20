"""Pure functions that turn settings and server information into `oah doctor` findings."""

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TypedDict

from oah.core.model.fleet.drain import AtDeadline
lazy from oah.settings import Settings

_LOOPBACK = frozenset({"127.0.0.1", "localhost", "::1"})
_MEMORY_WARNS_AT = 0.8
_CLOCKS_WARN_AT_SECONDS = 1.0


class Level(StrEnum):
    """Severity of a finding. Only errors make `oah doctor` exit with 1."""

    OK = "ok"
    WARNING = "warning"
    ERROR = "error"


class FindingDocument(TypedDict):
    """The JSON form of a finding."""

    check: str
    level: str
    message: str
    hint: str | None


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        check: A stable identifier.
        problem_checks: For one of the server's problems, all checks that report it. Only `--json` lists each of them.
    """

    check: str
    level: Level
    message: str
    hint: str | None = None
    problem_checks: Mapping[str, Level] = field(default_factory=dict, hash=False)

    def documents(self) -> list[FindingDocument]:
        """Serialize the finding for `--json`, once for each check."""
        levels = self.problem_checks or {self.check: self.level}
        return [
            {"check": check, "level": str(level), "message": self.message, "hint": self.hint}
            for check, level in levels.items()
        ]


def ok(check: str, message: str) -> Finding:
    """Create a passing finding."""
    return Finding(check, Level.OK, message)


def warn(check: str, message: str, hint: str | None = None) -> Finding:
    """Create a warning about behaviour that works but may be unexpected."""
    return Finding(check, Level.WARNING, message, hint)


def fail(check: str, message: str, hint: str | None = None) -> Finding:
    """Create an error finding for a malfunction or a broken guarantee."""
    return Finding(check, Level.ERROR, message, hint)


# Settings


def check_settings(settings: Settings, ignored: Sequence[str]) -> Iterator[Finding]:
    """Report conflicting settings. `ignored` holds warnings about unused settings, which are reported too."""
    found = [*_check_storage_settings(settings), *_check_policy_settings(settings), *_check_timing_settings(settings)]
    found += [warn("settings", warning, "oah config show lists all settings") for warning in ignored]
    yield from found or [ok("settings", "no conflicts")]


def _check_storage_settings(settings: Settings) -> Iterator[Finding]:
    sqlite = settings.database.startswith("sqlite")
    local = settings.in_process or settings.broker.startswith("embedded://")
    if settings.in_process and settings.embedded_workers == 0:
        yield fail(
            "settings",
            "runs can never start: memory:// requires workers inside the API, but OAH_EMBEDDED_WORKERS=0",
            "OAH_REDIS_URL=embedded:// or redis://…",
        )
    if settings.in_process and not sqlite:
        yield warn(
            "settings",
            "memory:// is used with a shared database, so a second API process would dispatch the same runs",
            "OAH_REDIS_URL=redis://…",
        )
    if sqlite and not local:
        yield warn(
            "settings",
            "SQLite is used with an external Redis, so all processes must run on this host",
            "OAH_DATABASE_URL=postgresql://…",
        )


def _check_policy_settings(settings: Settings) -> Iterator[Finding]:
    strategy = str(settings.recovery_strategy)
    if settings.auth == "off" and settings.api_host not in _LOOPBACK:
        yield fail(
            "settings", f"OAH_AUTH=off on {settings.api_host} would give every client full access", "OAH_AUTH=keys"
        )
    if strategy.startswith("requeue") and settings.stale_run_recovery_max_attempts == 0:
        yield warn(
            "settings",
            f"recovery is {strategy}, but with 0 attempts lost runs are never requeued",
            "OAH_STALE_RUN_RECOVERY_MAX_ATTEMPTS=3",
        )
    if settings.worker.drain_then is AtDeadline.WAIT:
        yield warn(
            "settings",
            "a stopping worker waits indefinitely for its runs, so its supervisor may kill it first",
            "OAH_WORKER__DRAIN_THEN=requeue, or raise the supervisor's stop timeout",
        )
    for warning in settings.limits.list_warnings():
        yield warn("settings", warning)
    if settings.limits.queued_per_session > settings.limits.queued_per_workspace:
        yield warn(
            "settings",
            "the queue limit per session exceeds the limit per workspace",
            "OAH_LIMITS__QUEUED_PER_WORKSPACE",
        )
    if settings.limits.input_bytes >= settings.limits.body_bytes:
        yield warn("settings", "the input size limit is not below the request size limit", "OAH_LIMITS__BODY_BYTES")


def _check_timing_settings(settings: Settings) -> Iterator[Finding]:
    controller, lease = settings.controller, settings.lease_seconds
    if controller.leader_renew_seconds * 2 > controller.leader_lease_seconds:
        yield fail(
            "settings",
            f"the leader renews every {controller.leader_renew_seconds:g} s and its lease lasts "
            f"{controller.leader_lease_seconds:g} s: one late renewal ends its leadership",
            "OAH_CONTROLLER__LEADER_RENEW_SECONDS should be a third of the lease",
        )
    if controller.sweep_seconds > settings.period.total_seconds():
        yield warn(
            "settings",
            f"leases of {lease:g} s are checked only every {controller.sweep_seconds:g} s, which delays recovery",
            "OAH_CONTROLLER__SWEEP_SECONDS=1",
        )
    if settings.redis.answer_timeout_seconds > lease:
        yield warn(
            "settings",
            f"the Redis timeout ({settings.redis.answer_timeout_seconds:g} s) is longer than the lease ({lease:g} s)",
            "OAH_REDIS__ANSWER_TIMEOUT_SECONDS",
        )
    if settings.worker.heartbeat_seconds > lease:
        yield warn(
            "settings", "the worker heartbeat interval is longer than the lease", "OAH_WORKER__HEARTBEAT_SECONDS=5"
        )


def check_platform(settings: Settings) -> Iterator[Finding]:
    """Check platform support and the data directory's permissions."""
    if sys.platform != "linux":
        yield warn(
            "platform",
            "detached agent processes can be found and killed only on Linux",
            "use Linux in production",
        )
    directory = settings.data_dir
    if not directory.exists():
        yield ok("data_dir", f"{directory} does not exist yet")
        return
    mode = directory.stat().st_mode & 0o777
    allowed = 0o011 if settings.worker.agent_uid is not None else 0
    # The mode of a mounted volume, such as a Kubernetes emptyDir, is not this user's to change.
    volume = directory.stat().st_uid != os.geteuid() and directory.is_mount()
    if mode & 0o077 & ~allowed and not volume:
        yield warn("data_dir", f"{directory} is open to other users ({mode:o})", f"chmod 700 {directory}")
    elif not os.access(directory, os.W_OK):
        yield fail("data_dir", f"{directory} is not writable")
    else:
        yield ok("data_dir", str(directory))


# Broker and database


def check_broker(facts: Mapping[str, str]) -> Iterator[Finding]:
    """Check the Redis or Valkey server, given the fields of its INFO reply."""
    version = facts.get("valkey_version") or facts.get("redis_version") or "unknown"
    yield ok(
        "broker_version", f"{'valkey' if 'valkey_version' in facts else 'redis'} {version} at {facts.get('address')}"
    )
    policy = facts.get("maxmemory_policy")
    if policy is None:
        yield warn("eviction", "the server does not report its eviction policy", "it must be noeviction")
    elif policy == "noeviction":
        yield ok("eviction", policy)
    else:
        hint = "set maxmemory-policy noeviction in redis.conf, ElastiCache's parameter group or Azure's eviction policy"
        yield fail("eviction", f"{policy}: the server may drop queues", hint)
    if _parse_number(facts.get("evicted_keys")):
        yield fail("evicted", f"{facts['evicted_keys']} keys were evicted", "queues are rebuilt, but set noeviction")
    yield _check_memory(facts)
    if facts.get("aof_enabled") == "1":
        yield ok("persistence", "append-only file")
    elif facts.get("rdb_last_bgsave_status") not in (None, "ok"):
        yield warn(
            "persistence",
            "the last snapshot failed",
            "check the disk space; queues are rebuilt from SQL after a restart",
        )
    else:
        yield ok("persistence", "snapshots or none: after a restart queues are rebuilt from SQL")


def check_store(facts: Mapping[str, str]) -> Iterator[Finding]:
    """Report the database version and check its durability settings."""
    yield ok("database", f"{facts.get('dialect')} {facts.get('server_version', '')}".strip())
    if facts.get("dialect") == "postgresql":
        off = [f"{name}=off" for name in ("fsync", "synchronous_commit") if facts.get(name) == "off"]
        if off:
            yield fail(
                "durability",
                f"{', '.join(off)}: a machine crash can lose accepted runs",
                "enable the setting in PostgreSQL",
            )
        else:
            yield ok("durability", f"synchronous_commit={facts.get('synchronous_commit')}")
    elif facts.get("synchronous") not in ("FULL", "EXTRA"):
        yield fail("durability", f"synchronous={facts.get('synchronous')}: a machine crash can lose accepted runs")
    else:
        yield ok("durability", f"synchronous={facts['synchronous']}, journal {facts.get('journal_mode')}")


def _check_memory(facts: Mapping[str, str]) -> Finding:
    used, limit = _parse_number(facts.get("used_memory")), _parse_number(facts.get("maxmemory"))
    if not limit:
        return ok("broker_memory", f"{used / 2**20:.1f} MiB, no limit")
    text = f"{used / 2**20:.1f} of {limit / 2**20:.0f} MiB"
    if used >= limit:
        return fail("broker_memory", f"{text}: full, submits are accepted but not dispatched", "raise maxmemory")
    return (
        warn("broker_memory", text, "raise maxmemory") if used > limit * _MEMORY_WARNS_AT else ok("broker_memory", text)
    )


def _parse_number(text: str | None) -> float:
    try:
        return float(text or 0)
    except ValueError:
        return 0.0


# Clocks


@dataclass(frozen=True, slots=True)
class ClockReading:
    """A server timestamp taken between two local wall clock readings, all in seconds."""

    name: str
    before: float
    clock: float
    after: float

    @property
    def offset(self) -> float:
        """The smallest offset in seconds that fits the readings. Positive if the server is ahead."""
        if self.clock > self.after:
            return self.clock - self.after
        return min(self.clock - self.before, 0.0)


def check_clocks(readings: Sequence[ClockReading], *, steps: Mapping[str, float], margin: float) -> Iterator[Finding]:
    """Report clock jumps as errors and large offsets as warnings.

    Offsets are confusing but harmless, because processes exchange durations. `steps` holds the minimum jump of each
    server's clock against CLOCK_BOOTTIME during the check.
    """
    for reading in readings:
        step = steps.get(reading.name, 0.0)
        if abs(step) > margin:
            yield fail(
                f"clock_{reading.name}",
                f"the clock jumped by {step:+.3f} s; each jump suspends recovery for one lease period",
                "configure NTP to slew the clock instead of stepping it",
            )
        elif abs(reading.offset) > _CLOCKS_WARN_AT_SECONDS:
            yield warn(
                f"clock_{reading.name}", f"{reading.offset:+.3f} s from this machine", "synchronize the clocks with NTP"
            )
        else:
            yield ok(f"clock_{reading.name}", f"{reading.offset:+.3f} s from this machine")
