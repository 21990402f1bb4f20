"""Chaos environment: stores with adjustable clocks, two proxied network paths and a supervised fleet."""

import json
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from oah.cli.supervisor.stack import describe_exit, free_port
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.errors import OahError
from oah.testing import processes
from oah.testing.fleet import Fleet
from tests.support.agents import acp_agent
from tests.support.agents.fleet_agents import install_fleet_agents
from tests.support.chaos.plan import ASKING, CONTROLLERS, LEASE, NEAR, POOLS, Action, FaultKind, resource_of
from tests.support.harnesses.scenes import StoreProxies, create_store_proxies
from tests.support.plugins.warm import warm
from tests.support.servers.proxy import Loss, Proxy
from tests.support.servers.servers_sql import running_postgres
from tests.support.servers.shifted_clock import ShiftedPostgres, ShiftedRedis

SETTINGS = {
    "OAH_STALE_RUN_RECOVERY_MAX_ATTEMPTS": "50",
    "OAH_WORKER__WARM_IDLE_SECONDS": "2",
    "OAH_WORKER__HEARTBEAT_SECONDS": "1",
    "OAH_WORKER__DRAIN_GRACE_SECONDS": "2",
    "OAH_CONTROLLER__LEADER_LEASE_SECONDS": "5",
    "OAH_CONTROLLER__LEADER_RENEW_SECONDS": "1",
    "OAH_CONTROLLER__RECONCILE_SECONDS": "3",
}
PATIENCE = 45.0
"""Seconds a process may take to exit after a signal."""


class ChaosEnvironment:
    """The system under test and its fault injection. `log` is thread-safe."""

    def __init__(
        self,
        directory: Path,
        fleet: Fleet,
        redis: ShiftedRedis,
        postgres: ShiftedPostgres,
        database: str,
        ways: dict[str, StoreProxies],
    ) -> None:
        self.directory = directory
        self.fleet = fleet
        self.redis = redis
        self.postgres = postgres
        self.database = database
        self.ways = ways
        self.ledger = directory / "ledger"
        self.faults: list[str] = []
        """Unexpected failures, such as a process that exited by itself or would not exit."""
        self.actions: list[str] = []
        self.skewed: set[str] = set()
        """Runs whose due time was set by a skewed clock."""
        self._began = time.monotonic()
        self._meant: set[str] = set()
        """Processes that were stopped on purpose and will be restarted."""
        self._lock = threading.Lock()
        self._resource_locks: dict[str, threading.Lock] = {}

    def log(self, text: str) -> None:
        """Append a timestamped line to the action log."""
        self.actions.append(f"{time.monotonic() - self._began:7.2f} {text}")

    def begin(self) -> None:
        """Start the plan's clock."""
        self._began = time.monotonic()

    @property
    def now(self) -> float:
        """Seconds since ``begin``."""
        return time.monotonic() - self._began

    # Fault injection

    def harm(self, action: Action, healing: threading.Event) -> None:
        """Inject a fault, wait and undo it. Run this in its own thread. Setting `healing` ends the wait early."""
        self.log(f"{action.harm} {action.target} {action.amount or ''} for {action.seconds:.2f}")
        try:
            # On a loaded machine, undoing a fault can take longer than the pause that the plan leaves after it.
            with self._resource_locks.setdefault(resource_of(action), threading.Lock()), self._doing(action):
                healing.wait(action.seconds)
        except Exception as error:
            self.faults.append(f"{action}: {type(error).__name__} {error}")
        self.log(f"  over: {action.harm} {action.target}")

    def _doing(self, action: Action) -> Any:
        if action.harm.startswith("redis"):
            return self._redis(action)
        if action.harm.startswith("sql"):
            return self._sql(action)
        if action.harm in (FaultKind.DELAY, FaultKind.LOSE, FaultKind.HOLE, FaultKind.CUT):
            return self._way(action)
        return self._process(action)

    @contextmanager
    def _process(self, action: Action) -> Iterator[None]:
        name = action.target
        match action.harm:
            case FaultKind.KILL | FaultKind.END:
                with self._lock:
                    self._meant.add(name)
                self.fleet.kill(
                    name, signal.SIGKILL if action.harm is FaultKind.KILL else signal.SIGTERM, reap=PATIENCE
                )
                yield
                self.fleet.restart(name)
                with self._lock:
                    self._meant.discard(name)
            case FaultKind.STOP:
                with processes.stopped(self.fleet.pids[name]):
                    yield
            case FaultKind.KILL_HOST:
                with suppress(OahError, ProcessLookupError):  # The PTY host may be restarting.
                    os.kill(self.fleet.host_pid(name), signal.SIGKILL)
                yield
            case _:
                with ExitStack() as stack:
                    with suppress(OahError, ProcessLookupError):
                        stack.enter_context(processes.stopped(self.fleet.host_pid(name)))
                    yield

    @contextmanager
    def _redis(self, action: Action) -> Iterator[None]:
        server, dump = self.redis, self.redis.directory / "dump.rdb"
        match action.harm:
            case FaultKind.REDIS_KEEPS | FaultKind.REDIS_EMPTY:
                server.client().save()
                server.stop()
                if action.harm is FaultKind.REDIS_EMPTY:
                    dump.unlink(missing_ok=True)
                yield
                server.start()
            case FaultKind.REDIS_OLD:
                server.client().save()
                yield
                server.stop()
                server.start()
            case FaultKind.REDIS_STOP:
                server.signal(signal.SIGSTOP)
                yield
                server.signal(signal.SIGCONT)
            case FaultKind.REDIS_CLIENTS:
                for _ in range(3):
                    server.client().execute_command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
                yield
            case FaultKind.REDIS_FLUSH:
                server.client().flushall()
                yield
            case _:
                server.shift(action.amount)
                yield

    @contextmanager
    def _sql(self, action: Action) -> Iterator[None]:
        match action.harm:
            case FaultKind.SQL_FAST | FaultKind.SQL_CRASH:
                self.postgres.end(signal.SIGINT if action.harm is FaultKind.SQL_FAST else signal.SIGQUIT)
                yield
                self.postgres.start()
            case FaultKind.SQL_CLIENTS:
                self.postgres.end_sessions()
                yield
            case _:
                self.postgres.shift(action.amount)
                yield

    @contextmanager
    def _way(self, action: Action) -> Iterator[None]:
        proxies = self._proxies(action.target)
        for proxy in proxies:
            match action.harm:
                case FaultKind.DELAY:
                    proxy.delay(action.amount)
                case FaultKind.LOSE:
                    proxy.lose(every=int(action.amount), how=(Loss.CUT, Loss.MUTE))
                case FaultKind.HOLE:
                    proxy.stall()
                case _:
                    proxy.cut()
        yield
        for proxy in proxies:
            proxy.heal()

    def _proxies(self, target: str) -> list[Proxy]:
        way, _, store = target.partition(".")
        ends = self.ways[way]
        return [proxy for name, proxy in (("redis", ends.redis), ("sql", ends.sql)) if store in ("", name)]

    # --- supervision ---

    def supervise(self) -> None:
        """Record and restart processes that exited unexpectedly."""
        for spec in self.fleet.plan.specs():
            with self._lock:
                if spec.name in self._meant or spec.name in self.fleet.pids:
                    continue
                last = " / ".join(self.fleet.lines(spec.name)[-6:])
                code = describe_exit(self.fleet.wait_exit(spec.name, within=5))
                self.faults.append(f"{spec.name} ended by itself ({code}) at {self.now:.2f}: {last}")
                self.fleet.restart(spec.name)

    def heal(self) -> None:
        """Reset all proxies and clocks."""
        for ends in self.ways.values():
            ends.heal()
        self.redis.shift(0)
        self.postgres.shift(0)
        self.log("healed")

    def keep(self, where: Path) -> None:
        """Save the logs and the ledger for debugging."""
        where.mkdir(parents=True, exist_ok=True)
        for spec in self.fleet.plan.specs():
            (where / f"{spec.name}.log").write_text("\n".join(self.fleet.lines(spec.name)) + "\n")
        if self.ledger.exists():
            shutil.copy(self.ledger, where / "ledger")
        (where / "actions.log").write_text("\n".join(self.actions) + "\n")


@contextmanager
def open_chaos_environment(**settings: str) -> Iterator[ChaosEnvironment]:
    """Start a chaos environment with `settings` applied to every process."""
    with ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="oah-c-", dir="/tmp"))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        postgres = stack.enter_context(running_postgres(kind=ShiftedPostgres))
        database = postgres.create()
        redis = ShiftedRedis()
        stack.callback(redis.remove)
        redis.start()
        names = ("near", "far")
        ways = {name: create_store_proxies(directory / name, redis, postgres.url(database), stack) for name in names}
        for ends in ways.values():
            ends.heal()
        far = ways["far"]
        with create_fleet(directory, far.database_url, far.redis.url, settings, near=ways[NEAR].env) as fleet:
            yield ChaosEnvironment(directory, fleet, redis, postgres, database, ways)


def create_fleet(
    directory: Path, database_url: str, redis_url: str, settings: dict[str, str], *, near: dict[str, str]
) -> Fleet:
    """Build the fleet under test. `near` holds additional settings for `worker-1`."""
    install_fleet_agents(directory / "d")
    argv = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
    (directory / "d" / PROFILES_DIR / f"{ASKING}.toml").write_text(f'name = "{ASKING}"\nkind = "acp"\nargv = {argv}\n')
    own: dict[str, dict[str, str]] = {name: {"OAH_WORKER__POOL": pool} for name, pool in POOLS.items()}
    own["worker-1"] |= near
    own |= {name: {"OAH_CONTROLLER__PORT": str(free_port())} for name in CONTROLLERS}
    return Fleet(
        directory / "d",
        workers=len(POOLS),
        slots=4,
        controllers=len(CONTROLLERS),
        database_url=database_url,
        redis_url=redis_url,
        lease_seconds=LEASE,
        recovery="requeue_all",
        own=own,
        env={**SETTINGS, **settings},
        starter=warm(),
    )
