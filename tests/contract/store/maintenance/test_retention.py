"""Test retention: only finished data is pruned, in batches, children first, without gaps in event numbers."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.blobs.s3 import S3Blobs
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.run import RunStatus
from oah.core.model.storage.artifact import home_archive_prefix, output_key, recording_key
from oah.core.policy.maintenance.retention import RetentionKind, RetentionRules, plan_pruning
from oah.core.policy.storage.setup_cache import name_entry, name_key
from oah.errors import Broken, Conflict, NotFound, Unavailable
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter
from oah.ports.store.maintenance.retention import RetentionCursor
from oah.ports.store.protocol import CommandKind, RecoveryAction
from oah.services.runs.events import StreamSource, find_reset_position
from tests.support.harnesses.retention import DAY, RULES, age, age_all, build_pruner, done, prune
from tests.support.harnesses.store_driver import StoreDriver

S1 = SessionId("s1")


def count(store_driver: StoreDriver, table: str, where: str = "1 = 1") -> int:
    return int(store_driver.behind.query(f"SELECT count(*) FROM {table} WHERE {where}")[0][0])


@pytest.fixture
def blobs(tmp_path: Path) -> DirectoryBlobs:
    return DirectoryBlobs(tmp_path / "blobs")


def test_prune_deletes_old_runs_and_dependent_rows(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    store_driver.session("s2")
    done(store_driver, "old")
    store_driver.submit("s2", "again")
    store_driver.start("s2")
    store_driver.recover(store_driver.owner("s2"))
    store_driver.settle(store_driver.start("s2"))
    age_all(store_driver, 31 * DAY)
    done(store_driver, "young")
    store_driver.submit(run_id="waits")
    assert prune(store_driver, blobs) == {RetentionKind.EVENTS: 9, RetentionKind.RUNS: 2}
    for run in ("old", "again"):
        with pytest.raises(NotFound):
            store_driver.run(run)
        for table in ("run_events", "run_steps", "run_attempts"):
            assert count(store_driver, table, f"run_id = '{run}'") == 0
    assert store_driver.run("young").status is RunStatus.COMPLETED
    assert store_driver.run("waits").status is RunStatus.QUEUED
    assert store_driver.events() == ["run.queued", "run.started", "run.completed", "run.queued"]
    assert prune(store_driver, blobs) == {}


def test_events_are_pruned_before_run(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    done(store_driver, "a")
    age_all(store_driver, 15 * DAY)
    assert prune(store_driver, blobs) == {RetentionKind.EVENTS: 3}
    assert store_driver.run("a").result == "done"
    assert store_driver.events() == []


def test_event_pruning_stops_at_unfinished_run(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    done(store_driver, "first")
    store_driver.submit(run_id="long")
    started = store_driver.start()
    store_driver.submit(run_id="later", delay=90 * DAY)
    age_all(store_driver, 60 * DAY)
    assert prune(store_driver, blobs) == {RetentionKind.EVENTS: 3, RetentionKind.RUNS: 1}
    assert store_driver.events() == ["run.queued", "run.started", "run.queued"]
    store_driver.settle(started)
    assert prune(store_driver, blobs) == {RetentionKind.EVENTS: 2}
    numbers = [event.number for event in store_driver.store.events.list_events(S1, after=0, limit=10)]
    assert numbers == [6, 7]
    assert store_driver.run("later").status is RunStatus.QUEUED
    store_driver.store.runs.cancel(RunId("later"), None, by="someone")
    age_all(store_driver, 60 * DAY)
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 2
    assert store_driver.events() == []


def test_stream_detects_pruned_events(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    done(store_driver, "a")
    age_all(store_driver, 15 * DAY)
    done(store_driver, "b")
    prune(store_driver, blobs)
    seen = store_driver.store.sessions.get_session(S1, None).event_seq
    assert seen == 6
    about = StreamSource(S1, None, seen)
    assert [find_reset_position(store_driver.store.events, about, after=number) for number in (0, 1, 2, 3, 4, 6)] == [
        3,
        3,
        3,
        None,
        None,
        None,
    ]
    assert [e.number for e in store_driver.store.events.list_events_since({S1: 0}, limit=10)] == [4, 5, 6]
    age_all(store_driver, 15 * DAY)
    prune(store_driver, blobs)
    assert find_reset_position(store_driver.store.events, about, after=2) == 6
    assert find_reset_position(store_driver.store.events, about, after=6) is None


def test_a_dead_letter_keeps_its_run_until_it_is_redriven_purged_or_old(
    store_driver: StoreDriver, blobs: DirectoryBlobs
) -> None:
    for run in ("a", "b"):
        store_driver.submit(run_id=run)
        store_driver.start()
        store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    age_all(store_driver, 40 * DAY)
    assert RetentionKind.RUNS not in prune(store_driver, blobs)
    assert {store_driver.run(run).status for run in ("a", "b")} == {RunStatus.FAILED}
    store_driver.store.dead_letters.purge_chunk(["dl_a.1"], None, by="ops")
    age(store_driver, 15 * DAY, "run_events.at")
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 1
    with pytest.raises(NotFound):
        store_driver.run("a")
    age_all(store_driver, 60 * DAY)
    gone = prune(store_driver, blobs)
    assert (gone[RetentionKind.DEAD_LETTERS], gone[RetentionKind.RUNS]) == (1, 1)
    assert store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter()).items == ()


def test_parent_is_pruned_after_children(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    store_driver.session("child")
    done(store_driver, "parent")
    store_driver.submit("child", "c", parent_run_id=RunId("parent"))
    age_all(store_driver, 40 * DAY)
    assert RetentionKind.RUNS not in prune(store_driver, blobs)
    store_driver.settle(store_driver.start("child"))
    age_all(store_driver, 40 * DAY)
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 1
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 1


def test_interrupted_blob_pruning_is_completed(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for key in ("rec/a", "out/a", "rec/b"):
        blobs.put(key, b"x")
    from oah.core.model.runs.run import Outcome
    from oah.ports.store.protocol import Settlement
    from tests.support.harnesses.store_driver import fence_of

    for run in ("a", "b"):
        store_driver.submit(run_id=run)
        outcome = Outcome(
            RunStatus.COMPLETED,
            "long",
            recording_blob=f"rec/{run}",
            result_blob="out/a" if run == "a" else None,
        )
        store_driver.store.attempts.settle([Settlement(fence_of(store_driver.start()), outcome)])
        if run == "a":
            age_all(store_driver, 15 * DAY)
    blobs.delete("rec/a")  # Simulate a crash between deleting the blob and its reference.
    assert RetentionKind.RECORDINGS not in prune(store_driver, blobs), "only real deletions are counted"
    assert store_driver.store.runs.list_attempts(RunId("a"))[0].recording_blob is None
    assert store_driver.store.runs.list_attempts(RunId("b"))[0].recording_blob == "rec/b"
    assert sorted(blobs.keys()) == ["out/a", "rec/b"]
    assert store_driver.run("a").result_blob == "out/a", "results live as long as their run"
    age_all(store_driver, 31 * DAY)
    gone = prune(store_driver, blobs)
    assert (gone[RetentionKind.RECORDINGS], gone[RetentionKind.RUNS]) == (1, 2)
    assert list(blobs.keys()) == []


def test_unreferenced_blobs_are_pruned_with_run(
    store_driver: StoreDriver, blobs: DirectoryBlobs, tmp_path: Path
) -> None:
    """Examples are the recording of a lost attempt and the large output of a retried one."""
    for run in ("old", "older"):
        done(store_driver, run)
    age_all(store_driver, 31 * DAY)
    done(store_driver, "young")
    for run in ("old", "older", "young"):
        for key in (recording_key(run, 1), recording_key(run, 2), output_key(run, 1)):
            blobs.put(key, b"x")
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 2
    assert sorted(blobs.keys()) == ["outputs/young/1.txt", "recordings/young/1.cast", "recordings/young/2.cast"]
    assert sorted(path.name for path in (tmp_path / "blobs").glob("*/*")) == ["young", "young"]


def test_blob_store_outage_keeps_rows(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    class UnavailableBlobs(DirectoryBlobs):
        def delete(self, key: str) -> bool:
            raise Unavailable("away")

    done(store_driver, "a")
    store_driver.behind.query("UPDATE run_attempts SET recording_blob = 'rec/a'")
    age_all(store_driver, 31 * DAY)
    with pytest.raises(Unavailable):
        prune(store_driver, UnavailableBlobs(blobs.root if hasattr(blobs, "root") else Path("/nonexistent")))
    assert store_driver.store.runs.list_attempts(RunId("a"))[0].recording_blob == "rec/a"
    assert prune(store_driver, blobs)[RetentionKind.RUNS] == 1


def test_idempotency_keys_expire_after_a_day_if_run_ended(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for run in ("a", "b", "c"):
        store_driver.submit(run_id=run, idempotency_key=f"key-{run}", request_hash="h")
    store_driver.settle(store_driver.start())
    age(store_driver, 25 * timedelta(hours=1), "idempotency_keys.created_at", where="key <> 'key-b'")
    assert prune(store_driver, blobs, RetentionRules(runs=None)) == {RetentionKind.IDEMPOTENCY_KEYS: 1}
    assert sorted(row[0] for row in store_driver.behind.query("SELECT key FROM idempotency_keys")) == ["key-b", "key-c"]


def test_empty_closed_sessions_are_pruned(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for name in ("closed", "young", "unused"):
        store_driver.session(name)
    done(store_driver, "a", "closed")
    done(store_driver, "b")
    store_driver.store.sessions.close_session(SessionId("closed"), None)
    store_driver.store.sessions.close_session(SessionId("unused"), None)
    age_all(store_driver, 31 * DAY)
    store_driver.store.sessions.close_session(SessionId("young"), None)
    gone = prune(store_driver, blobs)
    assert (gone[RetentionKind.SESSIONS], gone[RetentionKind.RUNS]) == (2, 2)
    assert sorted(row[0] for row in store_driver.behind.query("SELECT id FROM sessions")) == ["s1", "young"]


def test_old_audit_jobs_commands_and_workers_are_pruned(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    store = store_driver.store
    for name in ("old", "alive", "owns"):
        store.recovery.record_worker(WorkerId(name), name, "here")
        store.commands.send_worker_command(WorkerId(name), CommandKind.CORDON, by="ops")
    store_driver.submit(run_id="a")
    store_driver.start(worker="owns")
    for job in ("done", "open"):
        store.jobs.create_job(job, "redrive", workspace_id=None, arguments={}, total=1, by="ops")
    store.jobs.cancel_job("done", None, by="ops")
    store_driver.behind.query(
        "INSERT INTO job_items (job_id, number, subject, outcome) VALUES ('done', 1, 'x', 'redriven')"
    )
    age_all(store_driver, 100 * DAY)
    store.commands.send_worker_command(WorkerId("young"), CommandKind.CORDON, by="ops")

    class Registry:
        def list_workers(self) -> list[Any]:
            return [type("Report", (), {"id": "alive"})()]

    gone = prune(store_driver, blobs, registry=Registry())
    assert gone[RetentionKind.AUDIT] >= 3
    assert (gone[RetentionKind.JOBS], gone[RetentionKind.COMMANDS], gone[RetentionKind.WORKERS]) == (1, 3, 1)
    assert sorted(row[0] for row in store_driver.behind.query("SELECT id FROM workers")) == ["alive", "owns"]
    assert [row[0] for row in store_driver.behind.query("SELECT id FROM jobs")] == ["open"]
    assert count(store_driver, "job_items") == 0
    assert count(store_driver, "audit") == 1


def test_disabled_rules_prune_nothing(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    done(store_driver, "a")
    age_all(store_driver, 1_000 * DAY)
    kept = RetentionRules(
        events=None,
        recordings=None,
        runs=None,
        dead_letters=None,
        audit=None,
        jobs=None,
        webhook_deliveries=None,
        workers=None,
    )
    assert prune(store_driver, blobs, kept) == {}
    assert store_driver.events() == ["run.queued", "run.started", "run.completed"]


def test_a_dry_run_counts_and_touches_nothing(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for number in range(4):
        done(store_driver, f"r{number}")
    age_all(store_driver, 31 * DAY)
    keeper = build_pruner(store_driver, blobs, window=3, windows=None)
    predicted = {kind: number for kind, number in keeper(dry_run=True).items() if number}
    assert predicted == {RetentionKind.EVENTS: 12, RetentionKind.RUNS: 4}
    assert len(store_driver.events()) == 12
    assert {kind: number for kind, number in keeper().items() if number} == predicted


def test_prune_deletes_old_and_surplus_cached_setups(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    def save(url: str, ago: timedelta, *names: str) -> set[str]:
        entry = name_entry(name_key("default", url, {}), now=time.time() - ago.total_seconds(), nonce="0")
        keys = {home_archive_prefix(entry) + name for name in names}
        for key in keys:
            blobs.put(key, b"data")
        return keys

    kept = {key for hours in range(10) for key in save("busy", timedelta(hours=hours), "record", "pack")}
    kept |= save("idle", 6 * DAY, "record", "pack") | save("saving", 0 * DAY, "pack")
    expired = save("busy", DAY, "record", "pack") | save("idle", 8 * DAY, "record") | save("lost", 8 * DAY, "pack")
    assert build_pruner(store_driver, blobs)(dry_run=True)[RetentionKind.SETUPS] == 3
    assert set(blobs.keys()) == kept | expired
    assert prune(store_driver, blobs) == {RetentionKind.SETUPS: 3}
    assert set(blobs.keys()) == kept


def test_pruning_resumes_across_bounded_batches(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for number in range(7):
        done(store_driver, f"r{number}")
    store_driver.submit("s1", "dead")
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.QUARANTINE)
    age(store_driver, 15 * DAY, "run_events.at")
    prune(store_driver, blobs)
    age_all(store_driver, 31 * DAY)
    age(store_driver, 31 * DAY, "runs.ended_at", where="id = 'dead'")  # The oldest run, protected by its dead letter.
    keeper = build_pruner(store_driver, blobs, window=2, windows=1)
    went = [keeper()[RetentionKind.RUNS] for _ in range(5)]
    assert went == [1, 2, 2, 2, 0]
    assert store_driver.run("dead").status is RunStatus.FAILED
    stopped = build_pruner(store_driver, blobs)
    assert stopped(lambda: False) == {plan_pruning(RULES)[0].kind: 0}


def test_concurrent_requeue_and_prune_have_one_winner(store_driver: StoreDriver, blobs: DirectoryBlobs) -> None:
    for number in range(12):
        run = done(store_driver, f"r{number}")
        age_all(store_driver, 31 * DAY)
        store_driver.store.retention.prune(RetentionKind.EVENTS, 14 * DAY, after=None, limit=100)
        with ThreadPoolExecutor(2) as pool:
            pruned = pool.submit(store_driver.store.retention.prune_runs, [RunId(run)], 30 * DAY)
            requeued = pool.submit(_requeue, store_driver, run)
        assert (pruned.result(), requeued.result()) in [(1, False), (0, True)]
        if requeued.result():
            assert store_driver.run(run).status is RunStatus.QUEUED
            assert len(store_driver.store.runs.list_attempts(RunId(run))) == 1
            store_driver.settle(store_driver.start())


def _requeue(store_driver: StoreDriver, run: str) -> bool:
    try:
        store_driver.store.requeues.requeue(RunId(run), None, by="ops")
    except NotFound, Conflict:
        return False
    return True


def test_generic_prune_rejects_runs(store_driver: StoreDriver) -> None:
    with pytest.raises(Broken):
        store_driver.store.retention.prune(RetentionKind.RUNS, DAY, after=None, limit=1)
    assert store_driver.store.retention.prune_runs([], DAY) == 0
    assert (
        store_driver.store.retention.prune(RetentionKind.EVENTS, DAY, after=RetentionCursor(("zzz",)), limit=1).mark
        is None
    )


def test_plan_orders_dependents_first_and_clamps_ages() -> None:
    order = [due.kind for due in plan_pruning(RULES)]
    for before, after in (
        (RetentionKind.DEAD_LETTERS, RetentionKind.RUNS),
        (RetentionKind.IDEMPOTENCY_KEYS, RetentionKind.RUNS),
        (RetentionKind.EVENTS, RetentionKind.RUNS),
        (RetentionKind.RECORDINGS, RetentionKind.RUNS),
        (RetentionKind.RUNS, RetentionKind.SESSIONS),
    ):
        assert order.index(before) < order.index(after)
    ages = {
        due.kind: due.age
        for due in plan_pruning(RetentionRules(events=None, recordings=40 * DAY, runs=timedelta(hours=1)))
    }
    assert ages[RetentionKind.RUNS] == ages[RetentionKind.EVENTS] == ages[RetentionKind.RECORDINGS] == DAY
    assert ages[RetentionKind.IDEMPOTENCY_KEYS] == DAY
    assert RetentionKind.RUNS not in {due.kind for due in plan_pruning(RetentionRules(runs=None))}


class DistantBlobs(DirectoryBlobs):
    """Answers a deletion only while a second one is in flight, and refuses the keys in `refused`."""

    map_requests = S3Blobs.map_requests

    def __init__(self, root, refused):
        super().__init__(root)
        self._pair = threading.Barrier(2)
        self._refused = refused

    def delete(self, key):
        self._pair.wait(timeout=30)
        if key in self._refused:
            raise Unavailable("S3 is down")
        return super().delete(key)


@pytest.mark.parametrize("is_refused", [False, True])
def test_requests_to_s3_overlap_and_rows_outlast_a_failed_one(store_driver, tmp_path, is_refused):
    keys = [recording_key(done(store_driver, run), 1) for run in ("a", "b")]
    blobs = DistantBlobs(tmp_path / "blobs", keys[1:] if is_refused else [])
    for key in keys:
        blobs.put(key, b"x")
    age_all(store_driver, 31 * DAY)
    with pytest.raises(Unavailable) if is_refused else nullcontext():
        prune(store_driver, blobs)
    assert (count(store_driver, "runs"), list(blobs.keys(""))) == ((2, keys[1:]) if is_refused else (0, []))
