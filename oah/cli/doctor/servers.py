"""Check how the database and Redis servers are operated."""

from collections.abc import Iterator, Mapping

from oah.cli.doctor.findings import Finding, fail, ok, warn
lazy from oah.ports.broker.protocol import Broker
lazy from oah.ports.store.store import Store
lazy from oah.services.dispatch import reservation

OLD_SNAPSHOT_SECONDS = 60
OLD_SNAPSHOT_TRANSACTIONS = 10_000


def check_database_server(facts: Mapping[str, str]) -> Iterator[Finding]:
    """Report the kind of connection, the encoding, a snapshot that blocks vacuum, and SQLite's corruption bug."""
    if "connection" in facts:
        yield ok("connection", f"{facts['connection']}, statement_timeout={facts['statement_timeout']}")
    if (encoding := facts.get("server_encoding", "UTF8")) != "UTF8":
        message = f"the database has the encoding {encoding}, so a run fails if it prints other characters"
        yield fail("encoding", message, "dump it, and restore it into a database with ENCODING 'UTF8'")
    seconds, transactions = int(facts.get("snapshot_seconds", 0)), int(facts.get("snapshot_transactions", 0))
    if seconds >= OLD_SNAPSHOT_SECONDS or transactions >= OLD_SNAPSHOT_TRANSACTIONS:
        age = f"{transactions} transactions" + (f" and {seconds} s" if seconds else "")
        yield warn(
            "old_snapshot",
            f"{facts['snapshot_holder']} holds a snapshot that is {age} old: dead rows accumulate and slow the queue",
            f"let it finish or, if it is abandoned, run {facts['snapshot_remedy']}",
        )
    if facts.get("dialect") == "sqlite" and _has_wal_reset_bug(facts["server_version"]):
        yield ok("sqlite_version", "note: SQLite 3.51.3, 3.50.7 and 3.44.6 fix a rare corruption bug in WAL mode")


def check_redis_server(store: Store, broker: Broker) -> Iterator[Finding]:
    """Check that this deployment can use Redis. Raises `Unavailable` for a replica or a missing permission."""
    broker.check()
    if (other := reservation.find_other_deployment(store.recovery, broker)) is not None:
        yield fail(reservation.CODE, reservation.describe_conflict(other), reservation.HINT)
    if broker.read_epoch().server_run_id is None:
        yield warn(
            "broker_identity",
            "Redis hides its run ID, so queues are repaired more slowly after a failover or a restart from a snapshot",
            "grant +info to this Redis user",
        )


def _has_wal_reset_bug(text: str) -> bool:
    version = tuple(map(int, text.split(".")))
    return not (version >= (3, 51, 3) or (3, 50, 7) <= version < (3, 51) or (3, 44, 6) <= version < (3, 45))
