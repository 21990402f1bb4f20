"""Age stored data and prune it."""

from datetime import timedelta
from typing import Any

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.sql.columns import MICROSECOND
from oah.adapters.system.clock import SystemClock
from oah.core.policy.maintenance.retention import RetentionKind, RetentionRules
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.retention import RetentionPruner
from tests.support.harnesses.store_driver import StoreDriver

DAY = timedelta(days=1)

RULES = RetentionRules()


def age(store_driver: StoreDriver, by: timedelta, *columns: str, where: str = "1 = 1") -> None:
    """Backdate the timestamps in the given `table.column` columns."""
    given: Any = by if store_driver.url.startswith("postgres") else by // MICROSECOND
    for name in columns:
        table, column = name.split(".")
        store_driver.behind.query(f"UPDATE {table} SET {column} = {column} - ? WHERE {where}", given)


def age_all(store_driver: StoreDriver, by: timedelta) -> None:
    """Backdate the retention timestamps of existing rows."""
    age(
        store_driver,
        by,
        *("runs.ended_at", "runs.created_at", "run_events.at", "run_attempts.ended_at", "sessions.closed_at"),
        *("dead_letters.last_at", "audit.at", "idempotency_keys.created_at", "workers.started_at"),
        *("worker_commands.at", "jobs.created_at", "jobs.ended_at"),
    )


def done(store_driver: StoreDriver, run: str, session: str = "s1", **more: Any) -> str:
    """Submit and complete a run."""
    store_driver.submit(session, run)
    store_driver.settle(store_driver.start(session), **more)
    return run


def build_pruner(
    store_driver: StoreDriver, blobs: DirectoryBlobs, rules: RetentionRules = RULES, **more: Any
) -> RetentionPruner:
    """Build a pruner with the system's clock."""
    store, registry = store_driver.store.retention, more.pop("registry", None)
    return RetentionPruner(store, blobs, registry, NullTelemetry(), rules, clock=SystemClock(), features=(), **more)


def prune(
    store_driver: StoreDriver, blobs: DirectoryBlobs, rules: RetentionRules = RULES, **more: Any
) -> dict[RetentionKind, int]:
    """Run a full pruning pass and return the nonzero counts."""
    keeper = build_pruner(store_driver, blobs, rules, windows=None, **more)
    return {kind: number for kind, number in keeper().items() if number}
