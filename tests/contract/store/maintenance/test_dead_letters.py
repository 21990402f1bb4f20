"""Test dead letter creation, eviction, purging and idempotent redrive."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.run import RunStatus
from oah.errors import Conflict, InvalidRequest, LeaseError, NotFound
from oah.ports.store.dead_letters import DeadLetterFilter, DeadLetterKind, DeadLetterState, NewDeadLetter
from oah.ports.store.jobs import JobFence
from oah.ports.store.protocol import RecoveryAction
from oah.ports.telemetry import NullTelemetry
from tests.support.store_driver import StoreDriver

S1 = SessionId("s1")
DEFAULT = WorkspaceId("default")


def quarantine(clerk: StoreDriver, run: str | None = None, session: str = "s1", **more: Any) -> str:
    """Submit, start and quarantine a run. Return its dead letter ID."""
    run = clerk.submit(session, run, **more).id
    return fail_again(clerk, run, session)


def fail_again(clerk: StoreDriver, run: str, session: str = "s1") -> str:
    started = clerk.start(session)
    assert started.run.id == run
    assert clerk.recover(clerk.owner(session), RecoveryAction.QUARANTINE).status is RunStatus.FAILED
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


def dead(clerk: StoreDriver, **where: Any) -> list[str]:
    return [
        each.id
        for each in clerk.store.dead_letters.list_dead_letters(
            DeadLetterFilter(state=DeadLetterState.DEAD, **where)
        ).items
    ]


def test_poison_purge_is_audited_without_workspace(clerk: StoreDriver) -> None:
    clerk.store.dead_letters.add_dead_letter(
        letter(1, kind=DeadLetterKind.POISON, workspace_id=WorkspaceId(""), payload_bytes=b"x")
    )
    [refused] = clerk.store.dead_letters.redrive_chunk(["dl_1"], None, by="ops")
    assert (refused.code, refused.hint) == ("not_redrivable", "inspect it with `oah dead-letter show`, then purge it")
    clerk.store.dead_letters.purge_chunk(["dl_1"], None, by="ops")
    quarantine(clerk, "a")
    clerk.store.dead_letters.purge_chunk(["dl_a.1"], None, by="ops")
    assert clerk.behind.query("SELECT workspace_id FROM audit ORDER BY id") == [(None,), ("default",)]


def audited(clerk: StoreDriver) -> list[tuple[Any, ...]]:
    return clerk.behind.query("SELECT actor, action, subject FROM audit WHERE action LIKE 'dead_letter.%' ORDER BY id")


def test_quarantine_stores_full_run_in_dead_letter(clerk: StoreDriver) -> None:
    name = quarantine(
        clerk, "a", input="the whole task", metadata={"ticket": 7}, timeout=timedelta(seconds=90), max_retries=2
    )
    found = clerk.store.dead_letters.get_dead_letter(name, DEFAULT)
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
    [listed] = clerk.store.dead_letters.list_dead_letters(DeadLetterFilter()).items
    assert (listed.id, listed.payload, listed.reason) == (name, {}, "worker_lost")
    event = clerk.store.events.list_events(S1, after=0, limit=100)[-2]
    assert (event.type, event.run_id, event.data["dead_letter_id"]) == ("dead_letter.added", "a", name)
    clerk.audit()


def test_ordinary_failure_creates_no_dead_letter(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    clerk.start()
    clerk.recover(clerk.owner(), RecoveryAction.FAIL)
    clerk.submit(run_id="b")
    clerk.settle(clerk.start(), RunStatus.FAILED)
    assert clerk.store.dead_letters.list_dead_letters(DeadLetterFilter()).items == ()


def test_a_redrive_queues_the_same_run_and_a_second_one_is_refused(clerk: StoreDriver) -> None:
    name = quarantine(clerk, "a")
    [done] = clerk.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")
    assert done.code is None and done.accepted is not None
    run = clerk.run("a")
    assert (run.status, run.attempt, run.recovery_attempts) == (RunStatus.QUEUED, 1, 0)
    assert run.recovery is not None and run.recovery["total"]["recovery_attempts"] == 1
    found = clerk.store.dead_letters.get_dead_letter(name, None)
    assert (found.state, found.redriven_by) == (DeadLetterState.REDRIVEN, "ops") and found.redriven_at is not None
    assert clerk.events()[-2:] == ["dead_letter.redriven", "run.queued"]
    assert done.accepted.event_number == len(clerk.events())
    [again] = clerk.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")
    assert (again.code, again.accepted) == ("already_redriven", None)
    assert audited(clerk) == [("ops", "dead_letter.redriven", name)]
    clerk.audit()


def test_manual_requeue_marks_letter_redriven(clerk: StoreDriver) -> None:
    name = quarantine(clerk, "a")
    clerk.store.requeues.requeue(RunId("a"), DEFAULT, by="someone")
    found = clerk.store.dead_letters.get_dead_letter(name, None)
    assert (found.state, found.redriven_by) == (DeadLetterState.REDRIVEN, "someone")
    assert clerk.store.dead_letters.redrive_chunk([name], DEFAULT, by="ops")[0].code == "already_redriven"
    assert clerk.events().count("run.queued") == 2


def test_second_quarantine_creates_new_letter_with_history(clerk: StoreDriver) -> None:
    first = quarantine(clerk, "a")
    before = clerk.store.dead_letters.get_dead_letter(first, None)
    clerk.store.dead_letters.redrive_chunk([first], DEFAULT, by="ops")
    second = fail_again(clerk, "a")
    after = clerk.store.dead_letters.get_dead_letter(second, None)
    assert second != first
    assert (after.attempts, after.first_at) == (2, before.first_at)
    assert after.last_at > before.last_at
    assert clerk.store.dead_letters.get_dead_letter(first, None).state is DeadLetterState.REDRIVEN
    assert [done.code for done in clerk.store.dead_letters.redrive_chunk([first, second], None, by="ops")] == [
        "already_redriven",
        None,
    ]
    assert clerk.run("a").status is RunStatus.QUEUED
    clerk.audit()


def test_batch_redrive_reports_each_result(clerk: StoreDriver) -> None:
    clerk.session("s2")
    clerk.session("closed")
    names = [quarantine(clerk, "a"), quarantine(clerk, "b", "s2"), quarantine(clerk, "c", "closed")]
    clerk.store.sessions.close_session(SessionId("closed"), None)
    clerk.store.dead_letters.add_dead_letter(letter(1, kind=DeadLetterKind.POISON, payload_bytes=b"\x00\xff"))
    done = clerk.store.dead_letters.redrive_chunk([*names, "dl_1", "dl_nothing", names[0]], None, by="ops")
    assert [(each.id, each.code) for each in done] == [
        (names[0], None),
        (names[1], None),
        (names[2], "session_closed"),
        ("dl_1", "not_redrivable"),
        ("dl_nothing", "not_found"),
    ]
    assert sorted(dead(clerk)) == sorted([names[2], "dl_1"])
    clerk.audit()


def test_concurrent_redrives_and_requeue_enqueue_once(clerk: StoreDriver, store_url: str) -> None:
    other = open_store(store_url)
    for turn in range(5):
        name = quarantine(clerk, f"a{turn}")
        with ThreadPoolExecutor(3) as pool:
            redrives = [
                pool.submit(each.dead_letters.redrive_chunk, [name], None, by="ops") for each in (clerk.store, other)
            ]
            requeue = pool.submit(_requeue, other, f"a{turn}")
        codes = [*(str(each.result()[0].code) for each in redrives), requeue.result()]
        assert sum(code in ("None", "requeued") for code in codes) == 1, codes
        assert clerk.events().count("run.queued") == 2 * (turn + 1)
        clerk.store.runs.cancel(RunId(f"a{turn}"), None, by="test")
    other.close()
    clerk.audit()


def _requeue(store: Any, run: str) -> str:
    try:
        store.requeues.requeue(RunId(run), None, by="hand")
    except Conflict as error:
        return error.code
    return "requeued"


def test_a_purge_deletes_the_letter_and_nothing_else(clerk: StoreDriver) -> None:
    name = quarantine(clerk, "a")
    assert clerk.store.dead_letters.purge_chunk([name], WorkspaceId("other"), by="thief")[0].code == "not_found"
    [done] = clerk.store.dead_letters.purge_chunk([name], DEFAULT, by="ops")
    assert done.code is None
    with pytest.raises(NotFound):
        clerk.store.dead_letters.get_dead_letter(name, None)
    assert clerk.events()[-1] == "dead_letter.purged"
    assert clerk.run("a").status is RunStatus.FAILED
    assert audited(clerk) == [("ops", "dead_letter.purged", name)]
    assert clerk.store.dead_letters.purge_chunk([name], DEFAULT, by="ops")[0].code == "not_found"
    clerk.store.requeues.requeue(RunId("a"), None, by="ops")
    assert fail_again(clerk, "a") != name


def test_letters_are_isolated_by_workspace(clerk: StoreDriver) -> None:
    other = WorkspaceId("ws2")
    clerk.store.access.create_workspace(other, "two", weight=1, max_active_runs=None, max_queued_runs=None)
    clerk.session("theirs", workspace=other)
    name = quarantine(clerk, "a", "theirs", workspace_id=other)
    with pytest.raises(NotFound):
        clerk.store.dead_letters.get_dead_letter(name, DEFAULT)
    assert dead(clerk, workspace_id=DEFAULT) == []
    assert dead(clerk, workspace_id=other) == [name]
    for act in (clerk.store.dead_letters.redrive_chunk, clerk.store.dead_letters.purge_chunk):
        assert act([name], DEFAULT, by="thief")[0].code == "not_found"
    assert clerk.run("a").status is RunStatus.FAILED


def test_filters_and_pages(clerk: StoreDriver) -> None:
    for number in range(7):
        session = S1 if number % 2 else None
        clerk.store.dead_letters.add_dead_letter(
            letter(number, session_id=session, code="odd" if number % 2 else "even")
        )
    name = quarantine(clerk, "a")
    assert dead(clerk, limit=3) == [name, "dl_6", "dl_5"]
    page = clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(limit=3))
    seen = [each.id for each in page.items]
    while page.next_cursor is not None:
        page = clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(limit=3, cursor=page.next_cursor))
        seen += [each.id for each in page.items]
    assert seen == [name, *(f"dl_{number}" for number in reversed(range(7)))]
    assert dead(clerk, kind=DeadLetterKind.RUN) == [name]
    assert dead(clerk, code="odd") == ["dl_5", "dl_3", "dl_1"]
    assert dead(clerk, session_id=S1) == [name, "dl_5", "dl_3", "dl_1"]
    since = clerk.store.dead_letters.get_dead_letter("dl_5", None).last_at
    assert dead(clerk, since=since) == [name, "dl_6"]
    clerk.store.dead_letters.redrive_chunk([name], None, by="ops")
    assert name not in dead(clerk)
    assert [
        e.id for e in clerk.store.dead_letters.list_dead_letters(DeadLetterFilter(state=DeadLetterState.REDRIVEN)).items
    ] == [name]


def test_repeated_subject_updates_existing_letter(clerk: StoreDriver) -> None:
    assert clerk.store.dead_letters.add_dead_letter(letter(1, attempts=3, failing_for=timedelta(hours=1)))
    first = clerk.store.dead_letters.get_dead_letter("dl_1", None)
    assert not clerk.store.dead_letters.add_dead_letter(letter(2, subject="m1", attempts=2, code="again"))
    found = clerk.store.dead_letters.get_dead_letter("dl_1", None)
    assert (found.attempts, found.code, found.first_at) == (5, "again", first.first_at)
    assert found.last_at > first.last_at > first.first_at + timedelta(minutes=59)
    assert clerk.store.dead_letters.list_dead_letters(DeadLetterFilter()).items[0].id == "dl_1"


def test_bytes_round_trip_and_invalid_values_are_rejected(clerk: StoreDriver) -> None:
    value = bytes(range(256)) * 40
    clerk.store.dead_letters.add_dead_letter(
        letter(1, kind=DeadLetterKind.POISON, workspace_id=WorkspaceId(""), payload_bytes=value)
    )
    assert clerk.store.dead_letters.get_dead_letter("dl_1", None).payload_bytes == value
    with pytest.raises(NotFound):
        clerk.store.dead_letters.get_dead_letter("dl_1", DEFAULT)
    for bad in ({"subject": "\0"}, {"payload": {"x": "\0"}}, {"payload": {"x": float("nan")}}):
        with pytest.raises(InvalidRequest):
            clerk.store.dead_letters.add_dead_letter(letter(2, **bad))
    assert clerk.store.dead_letters.add_dead_letter(letter(3, reason="a NUL\0 in words"))
    assert clerk.store.dead_letters.redrive_chunk(["\0"], None, by="ops") == []


def test_eviction_removes_oldest_and_is_audited(clerk: StoreDriver) -> None:
    run = quarantine(clerk, "a")
    for number in range(501):
        clerk.store.dead_letters.add_dead_letter(letter(number, session_id=S1))
    other = letter(1_000, workspace_id=WorkspaceId("ws2"))
    clerk.store.dead_letters.add_dead_letter(other)
    clerk.store.close()
    clerk.store = open_store(clerk.url)  # The limit is enforced in SQL, so it survives a restart.
    [gone] = clerk.store.dead_letters.evict_dead_letters(keep=500, since=None)
    assert (gone.id, gone.session_id, gone.number) == ("dl_0", S1, len(clerk.events()))
    event = clerk.store.events.list_events(S1, after=gone.number - 1, limit=1)[0]
    assert (event.type, event.data["dead_letter_id"], event.data["keep"]) == ("dead_letter.evicted", "dl_0", 500)
    assert audited(clerk) == [("system", "dead_letter.evicted", "dl_0")]
    with pytest.raises(NotFound):
        clerk.store.dead_letters.get_dead_letter("dl_0", None)
    assert clerk.store.dead_letters.count_dead_letters()[DeadLetterKind.MESSAGE] == 501, "500 here and one elsewhere"
    assert clerk.store.dead_letters.evict_dead_letters(keep=500, since=None) == []
    assert clerk.store.dead_letters.get_dead_letter(run, None).state is DeadLetterState.DEAD, (
        "kinds do not push each other out"
    )


def test_redriven_letters_do_not_count_toward_limit(clerk: StoreDriver) -> None:
    names = [quarantine(clerk, f"a{n}") for n in range(3)]
    clerk.store.dead_letters.redrive_chunk(names[:1], None, by="ops")
    assert clerk.store.dead_letters.evict_dead_letters(keep=2, since=None) == []
    assert [each.id for each in clerk.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1))] == [
        names[1]
    ]
    assert dead(clerk) == [names[2]]
    assert clerk.store.dead_letters.get_dead_letter(names[0], None).state is DeadLetterState.REDRIVEN


def test_eviction_scans_only_recently_written_groups(clerk: StoreDriver) -> None:
    for number in range(3):
        clerk.store.dead_letters.add_dead_letter(letter(number))
    clerk.behind.query(
        "UPDATE dead_letters SET last_at = last_at - ?",
        timedelta(hours=1) if clerk.url.startswith("post") else 3_600_000_000,
    )
    assert clerk.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1)) == []
    clerk.store.dead_letters.add_dead_letter(letter(3))
    evicted = clerk.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1), limit=2)
    assert sorted(each.id for each in evicted) == ["dl_0", "dl_1"], "the rest is another pass's"
    assert [each.id for each in clerk.store.dead_letters.evict_dead_letters(keep=1, since=timedelta(minutes=1))] == [
        "dl_2"
    ]


def test_concurrent_evictions_remove_each_letter_once(clerk: StoreDriver, store_url: str) -> None:
    other = open_store(store_url)
    sessions = [clerk.session(f"e{n}") for n in range(4)]
    for number in range(40):
        clerk.store.dead_letters.add_dead_letter(letter(number, session_id=sessions[number % 4]))
    with ThreadPoolExecutor(4) as pool:
        found = [
            pool.submit(each.dead_letters.evict_dead_letters, keep=10, since=None)
            for each in (clerk.store, other, clerk.store)
        ]
        adding = pool.submit(
            lambda: [other.dead_letters.add_dead_letter(letter(100 + n, session_id=sessions[n])) for n in range(4)]
        )
    assert all(adding.result())
    evicted = [each.id for one in found for each in one.result()]
    evicted += [each.id for each in clerk.store.dead_letters.evict_dead_letters(keep=10, since=None)]
    assert len(evicted) == len(set(evicted)) == 34
    assert len(dead(clerk)) == 10
    events = [
        e.data["dead_letter_id"]
        for s in sessions
        for e in clerk.store.events.list_events(s, after=0, limit=100)
        if "evict" in e.type
    ]
    assert sorted(events) == sorted(evicted), "each is told once"
    other.close()
    clerk.audit()


def test_redrive_chunk_and_job_progress_are_atomic(clerk: StoreDriver) -> None:
    names = [quarantine(clerk, f"a{n}") for n in range(3)]
    clerk.store.jobs.create_job("job1", "redrive", workspace_id=DEFAULT, arguments={}, total=4, by="ops")
    with pytest.raises(LeaseError):
        clerk.store.dead_letters.redrive_chunk(names[:1], DEFAULT, by="ops", fence=JobFence("job1", "me"))
    assert clerk.run("a0").status is RunStatus.FAILED, "undone with the chunk"
    clerk.store.jobs.claim_job("job1", "me", stale_for=timedelta(seconds=30))
    fence = JobFence("job1", "me")
    clerk.store.dead_letters.redrive_chunk(names[:2], DEFAULT, by="ops", fence=fence)
    clerk.store.dead_letters.redrive_chunk([names[0], names[2]], DEFAULT, by="ops", fence=fence)
    job = clerk.store.jobs.get_job("job1", None)
    assert (job.done, job.failed, job.cursor) == (3, 1, names[2])
    assert [(item.number, item.subject, item.outcome) for item in clerk.store.jobs.list_job_items("job1")] == [
        (1, names[0], "redriven"),
        (2, names[1], "redriven"),
        (3, names[0], "already_redriven"),
        (4, names[2], "redriven"),
    ]


def test_letters_are_counted_once_they_are_committed(clerk: StoreDriver) -> None:
    counted: Counter[tuple[str, str]] = Counter()

    class Telemetry(NullTelemetry):
        def count(self, name: str, value: float = 1, **labels: str) -> None:
            if name == "oah_dead_letters_total":
                counted[labels["kind"], labels["what"]] += int(value)

    clerk.store.close()
    clerk.store = open_store(clerk.url, telemetry=Telemetry())
    names = [quarantine(clerk, f"a{n}") for n in range(4)]
    clerk.store.dead_letters.redrive_chunk([names[0], names[0], "dl_nothing"], None, by="ops")
    clerk.store.dead_letters.redrive_chunk([names[0]], None, by="ops")
    clerk.store.requeues.requeue(RunId("a1"), None, by="hand")
    clerk.store.dead_letters.purge_chunk([names[2]], None, by="ops")
    with pytest.raises(LeaseError):
        clerk.store.dead_letters.purge_chunk([names[3]], None, by="ops", fence=JobFence("no job", "me"))
    clerk.store.dead_letters.add_dead_letter(letter(1))
    clerk.store.dead_letters.add_dead_letter(letter(2, subject="m1"))
    clerk.store.dead_letters.add_dead_letter(letter(3))
    clerk.store.dead_letters.evict_dead_letters(keep=1, since=None)
    assert +counted == {
        ("run", "added"): 4,
        ("run", "redriven"): 2,
        ("run", "purged"): 1,
        ("message", "added"): 2,
        ("message", "evicted"): 1,
    }
