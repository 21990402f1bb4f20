"""Test dead letter creation, eviction, purging and idempotent redrive."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.errors import Conflict, InvalidRequest, LeaseError, NotFound
from oah.ports.store.maintenance.dead_letters import DeadLetterFilter, DeadLetterKind, DeadLetterState, NewDeadLetter
from oah.ports.store.maintenance.jobs import JobFence
from oah.ports.store.protocol import RecoveryAction
from oah.ports.telemetry import NullTelemetry
from tests.support.harnesses.store_driver import StoreDriver

S1 = SessionId("s1")
DEFAULT = WorkspaceId("default")


def quarantine(store_driver: StoreDriver, run: str | None = None, session: str = "s1", **more: Any) -> str:
    """Submit, start and quarantine a run. Return its dead letter ID."""
    run = store_driver.submit(session, run, **more).id
    return fail_again(store_driver, run, session)


def fail_again(store_driver: StoreDriver, run: str, session: str = "s1") -> str:
    started = store_driver.start(session)
    assert started.run.id == run
    assert store_driver.recover(store_driver.owner(session), RecoveryAction.QUARANTINE).status is RunStatus.FAILED
    return f"dl_{run}.{started.run.attempt}"


def letter(number: int, **more: Any) -> NewDeadLetter:
    given = {
        "id": f"dl_{number}",
        "workspace_id": DEFAULT,
        "kind": DeadLetterKind.MESSAGE,
        "subject": f"m{number}",
        "code": "undeliverable",
        "reason": "nobody reads",
        **more,
    }
    return NewDeadLetter(**given)


def dead(store_driver: StoreDriver, **where: Any) -> list[str]:
    return [
        each.id
        for each in store_driver.store.dead_letters.list_dead_letters(
            DeadLetterFilter(state=DeadLetterState.DEAD, **where)
        ).items
    ]


def test_poison_purge_is_audited_without_workspace(store_driver: StoreDriver) -> None:
    store_driver.store.dead_letters.add_dead_letter(
        letter(1, kind=DeadLetterKind.POISON, workspace_id=WorkspaceId(""), payload_bytes=b"x")
    )
    [refused] = store_driver.store.dead_letters.redrive_chunk(["dl_1"], None, by="ops")
    assert (refused.code, refused.hint) == ("not_redrivable", "inspect it with `oah dead-letter show`, then purge it")
    store_driver.store.dead_letters.purge_chunk(["dl_1"], None, by="ops")
    quarantine(store_driver, "a")
    store_driver.store.dead_letters.purge_chunk(["dl_a.1"], None, by="ops")
    assert store_driver.behind.query("SELECT workspace_id FROM audit ORDER BY id") == [(None,), ("default",)]


def audited(store_driver: StoreDriver) -> list[tuple[Any, ...]]:
    return store_driver.behind.query(
        "SELECT actor, action, subject FROM audit WHERE action LIKE 'dead_letter.%' ORDER BY id"
    )


def test_quarantine_stores_full_run_in_dead_letter(store_driver: StoreDriver) -> None:
    name = quarantine(
        store_driver, "a", input="the whole task", metadata={"ticket": 7}, timeout=timedelta(seconds=90), max_retries=2
    )
    found = store_driver.store.dead_letters.get_dead_letter(name, DEFAULT)
    assert (found.kind, found.subject, found.session_id, found.state) == (
        DeadLetterKind.RUN,
        "a",
        S1,
        DeadLetterState.DEAD,
    )
    assert (found.code, found.reason, found.attempts) == ("worker_lost", "worker_lost", 1)
    payload = found.payload
    assert (payload["input"], payload["metadata"]) == ("the whole task", {"ticket": 7})
    assert (payload["session"]["agent"], payload["session"]["lane"]) == ("shell", "default/shell")
    assert (payload["limits"]["timeout_seconds"], payload["limits"]["max_retries"]) == (90.0, 2)
    assert payload["recovery"]["state"] == "quarantined"
    assert found.first_at <= found.last_at
    [listed] = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    assert (listed.id, listed.payload, listed.reason) == (name, {}, "worker_lost")
    event = store_driver.store.events.list_events(S1, after=0, limit=100)[-2]
    assert (event.type, event.run_id, event.data["dead_letter_id"]) == ("dead_letter.added", "a", name)
    store_driver.audit()


def test_ordinary_failure_creates_no_dead_letter(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.FAIL)
    store_driver.submit(run_id="b")
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    assert store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter()).items == ()


def test_a_redrive_queues_the_same_run_and_a_second_one_is_refused(store_driver: StoreDriver) -> None:
    name = quarantine(store_driver, "a")
    [done] = store_driver.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")
    assert done.code is None and done.accepted is not None
    run = store_driver.run("a")
    assert (run.status, run.attempt, run.recovery_attempts) == (RunStatus.QUEUED, 1, 0)
    assert run.recovery is not None and run.recovery["total"]["recovery_attempts"] == 1
    found = store_driver.store.dead_letters.get_dead_letter(name, None)
    assert (found.state, found.redriven_by) == (DeadLetterState.REDRIVEN, "ops") and found.redriven_at is not None
    assert store_driver.events()[-2:] == ["dead_letter.redriven", "run.queued"]
    assert done.accepted.event_number == len(store_driver.events())
    [again] = store_driver.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")
    assert (again.code, again.accepted) == ("already_redriven", None)
    assert audited(store_driver) == [("ops", "dead_letter.redriven", name)]
    store_driver.audit()


def test_manual_requeue_marks_letter_redriven(store_driver: StoreDriver) -> None:
    name = quarantine(store_driver, "a")
    store_driver.store.requeues.requeue(RunId("a"), DEFAULT, by="someone")
    found = store_driver.store.dead_letters.get_dead_letter(name, None)
    assert (found.state, found.redriven_by) == (DeadLetterState.REDRIVEN, "someone")
    assert store_driver.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")[0].code == "already_redriven"
    assert store_driver.events().count("run.queued") == 2


def test_second_quarantine_creates_new_letter_with_history(store_driver: StoreDriver) -> None:
    first = quarantine(store_driver, "a")
    before = store_driver.store.dead_letters.get_dead_letter(first, None)
    store_driver.store.dead_letters.redrive_chunk([first], DEFAULT, by="ops")
    second = fail_again(store_driver, "a")
    after = store_driver.store.dead_letters.get_dead_letter(second, None)
    assert second != first
    assert (after.attempts, after.first_at) == (2, before.first_at)
    assert after.last_at > before.last_at
    assert store_driver.store.dead_letters.get_dead_letter(first, None).state is DeadLetterState.REDRIVEN
    assert [done.code for done in store_driver.store.dead_letters.redrive_chunk([first, second], None, by="ops")] == [
        "already_redriven",
        None,
    ]
    assert store_driver.run("a").status is RunStatus.QUEUED
    store_driver.audit()


def test_batch_redrive_reports_each_result(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.session("closed")
    names = [
        quarantine(store_driver, "a"),
        quarantine(store_driver, "b", "s2"),
        quarantine(store_driver, "c", "closed"),
    ]
    store_driver.store.sessions.close_session(SessionId("closed"), None)
    store_driver.store.dead_letters.add_dead_letter(letter(1, kind=DeadLetterKind.POISON, payload_bytes=b"\x00\xff"))
    done = store_driver.store.dead_letters.redrive_chunk([*names, "dl_1", "dl_nothing", names[0]], None, by="ops")
    assert [(each.id, each.code) for each in done] == [
        (names[0], None),
        (names[1], None),
        (names[2], "session_closed"),
        ("dl_1", "not_redrivable"),
        ("dl_nothing", "not_found"),
    ]
    assert sorted(dead(store_driver)) == sorted([names[2], "dl_1"])
    store_driver.audit()


def test_concurrent_redrives_and_requeue_enqueue_once(store_driver: StoreDriver, store_url: str) -> None:
    other = open_store(store_url)
    for turn in range(5):
        name = quarantine(store_driver, f"a{turn}")
        with ThreadPoolExecutor(3) as pool:
            redrives = [
                pool.submit(each.dead_letters.redrive_chunk, [name], None, by="ops")
                for each in (store_driver.store, other)
            ]
            requeue = pool.submit(_requeue, other, f"a{turn}")
        codes = [*(str(each.result()[0].code) for each in redrives), requeue.result()]
        assert sum(code in ("None", "requeued") for code in codes) == 1, codes
        assert store_driver.events().count("run.queued") == 2 * (turn + 1)
        store_driver.store.runs.cancel(RunId(f"a{turn}"), None, by="test")
    other.close()
    store_driver.audit()


def _requeue(store: Any, run: str) -> str:
    try:
        store.requeues.requeue(RunId(run), None, by="hand")
    except Conflict as error:
        return error.code
    return "requeued"


def test_a_purge_deletes_the_letter_and_nothing_else(store_driver: StoreDriver) -> None:
    name = quarantine(store_driver, "a")
    assert store_driver.store.dead_letters.purge_chunk([name], WorkspaceId("other"), by="thief")[0].code == "not_found"
    [done] = store_driver.store.dead_letters.purge_chunk([name], DEFAULT, by="ops")
    assert done.code is None
    with pytest.raises(NotFound):
        store_driver.store.dead_letters.get_dead_letter(name, None)
    assert store_driver.events()[-1] == "dead_letter.purged"
    assert store_driver.run("a").status is RunStatus.FAILED
    assert audited(store_driver) == [("ops", "dead_letter.purged", name)]
    assert store_driver.store.dead_letters.purge_chunk([name], DEFAULT, by="ops")[0].code == "not_found"
    store_driver.store.requeues.requeue(RunId("a"), None, by="ops")
    assert fail_again(store_driver, "a") != name


def test_letters_are_isolated_by_workspace(store_driver: StoreDriver) -> None:
    other = WorkspaceId("ws2")
    store_driver.store.access.create_workspace(other, "two", weight=1, max_active_runs=None, max_queued_runs=None)
    store_driver.session("theirs", workspace=other)
    name = quarantine(store_driver, "a", "theirs", workspace_id=other)
    with pytest.raises(NotFound):
        store_driver.store.dead_letters.get_dead_letter(name, DEFAULT)
    assert dead(store_driver, workspace_id=DEFAULT) == []
    assert dead(store_driver, workspace_id=other) == [name]
    for act in (store_driver.store.dead_letters.redrive_chunk, store_driver.store.dead_letters.purge_chunk):
        assert act([name], DEFAULT, by="thief")[0].code == "not_found"
    assert store_driver.run("a").status is RunStatus.FAILED


def test_filters_and_pages(store_driver: StoreDriver) -> None:
    for number in range(7):
        session = S1 if number % 2 else None
        store_driver.store.dead_letters.add_dead_letter(
            letter(number, session_id=session, code="odd" if number % 2 else "even")
        )
    name = quarantine(store_driver, "a")
    assert dead(store_driver, limit=3) == [name, "dl_6", "dl_5"]
    page = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(limit=3))
    seen = [each.id for each in page.items]
    while page.next_cursor is not None:
        page = store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter(limit=3, cursor=page.next_cursor))
        seen += [each.id for each in page.items]
    assert seen == [name, *(f"dl_{number}" for number in reversed(range(7)))]
    assert dead(store_driver, kind=DeadLetterKind.RUN) == [name]
    assert dead(store_driver, code="odd") == ["dl_5", "dl_3", "dl_1"]
    assert dead(store_driver, session_id=S1) == [name, "dl_5", "dl_3", "dl_1"]
    since = store_driver.store.dead_letters.get_dead_letter("dl_5", None).last_at
    assert dead(store_driver, since=since) == [name, "dl_6"]
    store_driver.store.dead_letters.redrive_chunk([name], None, by="ops")
    assert name not in dead(store_driver)
    assert [
        e.id
        for e in store_driver.store.dead_letters.list_dead_letters(
            DeadLetterFilter(state=DeadLetterState.REDRIVEN)
        ).items
    ] == [name]


def test_repeated_subject_updates_existing_letter(store_driver: StoreDriver) -> None:
    assert store_driver.store.dead_letters.add_dead_letter(letter(1, attempts=3, failing_for=timedelta(hours=1)))
    first = store_driver.store.dead_letters.get_dead_letter("dl_1", None)
    assert not store_driver.store.dead_letters.add_dead_letter(letter(2, subject="m1", attempts=2, code="again"))
    found = store_driver.store.dead_letters.get_dead_letter("dl_1", None)
    assert (found.attempts, found.code, found.first_at) == (5, "again", first.first_at)
    assert found.last_at > first.last_at > first.first_at + timedelta(minutes=59)
    assert store_driver.store.dead_letters.list_dead_letters(DeadLetterFilter()).items[0].id == "dl_1"


def test_bytes_round_trip_and_invalid_values_are_rejected(store_driver: StoreDriver) -> None:
    value = bytes(range(256)) * 40
    store_driver.store.dead_letters.add_dead_letter(
        letter(1, kind=DeadLetterKind.POISON, workspace_id=WorkspaceId(""), payload_bytes=value)
    )
    assert store_driver.store.dead_letters.get_dead_letter("dl_1", None).payload_bytes == value
    with pytest.raises(NotFound):
        store_driver.store.dead_letters.get_dead_letter("dl_1", DEFAULT)
    for bad in ({"subject": "\0"}, {"payload": {"x": "\0"}}, {"payload": {"x": float("nan")}}):
        with pytest.raises(InvalidRequest):
            store_driver.store.dead_letters.add_dead_letter(letter(2, **bad))
    assert store_driver.store.dead_letters.add_dead_letter(letter(3, reason="a NUL\0 in words"))
    assert store_driver.store.dead_letters.redrive_chunk(["\0"], None, by="ops") == []


def test_eviction_removes_oldest_and_is_audited(store_driver: StoreDriver) -> None:
    run = quarantine(store_driver, "a")
    for number in range(501):
        store_driver.store.dead_letters.add_dead_letter(letter(number, session_id=S1))
    other = letter(1_000, workspace_id=WorkspaceId("ws2"))
    store_driver.store.dead_letters.add_dead_letter(other)
    store_driver.store.close()
    store_driver.store = open_store(store_driver.url)  # The limit is enforced in SQL, so it survives a restart.
    [gone] = store_driver.store.dead_letters.evict_dead_letters(keep=500, since=None)
    assert (gone.id, gone.session_id, gone.number) == ("dl_0", S1, len(store_driver.events()))
    event = store_driver.store.events.list_events(S1, after=gone.number - 1, limit=1)[0]
    assert (event.type, event.data["dead_letter_id"], event.data["keep"]) == ("dead_letter.evicted", "dl_0", 500)
    assert audited(store_driver) == [("system", "dead_letter.evicted", "dl_0")]
    with pytest.raises(NotFound):
        store_driver.store.dead_letters.get_dead_letter("dl_0", None)
    assert store_driver.store.dead_letters.count_dead_letters()[DeadLetterKind.MESSAGE] == 501
    assert store_driver.store.dead_letters.evict_dead_letters(keep=500, since=None) == []
    assert store_driver.store.dead_letters.get_dead_letter(run, None).state is DeadLetterState.DEAD, (
        "each kind has its own limit"
    )


def test_redriven_letters_do_not_count_toward_limit(store_driver: StoreDriver) -> None:
    names = [quarantine(store_driver, f"a{n}") for n in range(3)]
    store_driver.store.dead_letters.redrive_chunk(names[:1], None, by="ops")
    assert store_driver.store.dead_letters.evict_dead_letters(keep=2, since=None) == []
    assert [
        each.id for each in store_driver.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1))
    ] == [names[1]]
    assert dead(store_driver) == [names[2]]
    assert store_driver.store.dead_letters.get_dead_letter(names[0], None).state is DeadLetterState.REDRIVEN


def test_eviction_scans_only_recently_written_groups(store_driver: StoreDriver) -> None:
    for number in range(3):
        store_driver.store.dead_letters.add_dead_letter(letter(number))
    store_driver.behind.query(
        "UPDATE dead_letters SET last_at = last_at - ?",
        timedelta(hours=1) if store_driver.url.startswith("post") else 3_600_000_000,
    )
    assert store_driver.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1)) == []
    store_driver.store.dead_letters.add_dead_letter(letter(3))
    evicted = store_driver.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1), limit=2)
    assert sorted(each.id for each in evicted) == ["dl_0", "dl_1"]
    assert [
        each.id for each in store_driver.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1))
    ] == ["dl_2"]


def test_concurrent_evictions_remove_each_letter_once(store_driver: StoreDriver, store_url: str) -> None:
    other = open_store(store_url)
    sessions = [store_driver.session(f"e{n}") for n in range(4)]
    for number in range(40):
        store_driver.store.dead_letters.add_dead_letter(letter(number, session_id=sessions[number % 4]))
    with ThreadPoolExecutor(4) as pool:
        found = [
            pool.submit(each.dead_letters.evict_dead_letters, keep=10, since=None)
            for each in (store_driver.store, other, store_driver.store)
        ]
        adding = pool.submit(
            lambda: [other.dead_letters.add_dead_letter(letter(100 + n, session_id=sessions[n])) for n in range(4)]
        )
    assert all(adding.result())
    evicted = [each.id for one in found for each in one.result()]
    evicted += [each.id for each in store_driver.store.dead_letters.evict_dead_letters(keep=10, since=None)]
    assert len(evicted) == len(set(evicted)) == 34
    assert len(dead(store_driver)) == 10
    events = [
        e.data["dead_letter_id"]
        for s in sessions
        for e in store_driver.store.events.list_events(s, after=0, limit=100)
        if "evict" in e.type
    ]
    assert sorted(events) == sorted(evicted)
    other.close()
    store_driver.audit()


def test_redrive_chunk_and_job_progress_are_atomic(store_driver: StoreDriver) -> None:
    names = [quarantine(store_driver, f"a{n}") for n in range(3)]
    store_driver.store.jobs.create_job("job1", "redrive", workspace_id=DEFAULT, arguments={}, total=4, by="ops")
    with pytest.raises(LeaseError):
        store_driver.store.dead_letters.redrive_chunk(names[:1], DEFAULT, by="ops", fence=JobFence("job1", "me"))
    assert store_driver.run("a0").status is RunStatus.FAILED
    store_driver.store.jobs.claim_job("job1", "me", stale_for=timedelta(seconds=30))
    fence = JobFence("job1", "me")
    store_driver.store.dead_letters.redrive_chunk(names[:2], DEFAULT, by="ops", fence=fence)
    store_driver.store.dead_letters.redrive_chunk([names[0], names[2]], DEFAULT, by="ops", fence=fence)
    job = store_driver.store.jobs.get_job("job1", None)
    assert (job.done, job.failed, job.cursor) == (3, 1, names[2])
    assert [(item.number, item.subject, item.outcome) for item in store_driver.store.jobs.list_job_items("job1")] == [
        (1, names[0], "redriven"),
        (2, names[1], "redriven"),
        (3, names[0], "already_redriven"),
        (4, names[2], "redriven"),
    ]


def test_letters_are_counted_once_they_are_committed(store_driver: StoreDriver) -> None:
    counted: Counter[tuple[str, str]] = Counter()

    class Telemetry(NullTelemetry):
        def count(self, name: str, value: float = 1, **labels: str) -> None:
            if name == "oah_dead_letters_total":
                counted[labels["kind"], labels["what"]] += int(value)

    store_driver.store.close()
    store_driver.store = open_store(store_driver.url, telemetry=Telemetry())
    names = [quarantine(store_driver, f"a{n}") for n in range(4)]
    store_driver.store.dead_letters.redrive_chunk([names[0], names[0], "dl_nothing"], None, by="ops")
    store_driver.store.dead_letters.redrive_chunk([names[0]], None, by="ops")
    store_driver.store.requeues.requeue(RunId("a1"), None, by="hand")
    store_driver.store.dead_letters.purge_chunk([names[2]], None, by="ops")
    with pytest.raises(LeaseError):
        store_driver.store.dead_letters.purge_chunk([names[3]], None, by="ops", fence=JobFence("no job", "me"))
    store_driver.store.dead_letters.add_dead_letter(letter(1))
    store_driver.store.dead_letters.add_dead_letter(letter(2, subject="m1"))
    store_driver.store.dead_letters.add_dead_letter(letter(3))
    store_driver.store.dead_letters.evict_dead_letters(keep=1, since=None)
    assert +counted == {
        ("run", "added"): 4,
        ("run", "redriven"): 2,
        ("run", "purged"): 1,
        ("message", "added"): 2,
        ("message", "evicted"): 1,
    }
