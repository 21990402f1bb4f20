"""A dependent starts once or is cancelled, however its predecessor ends or vanishes."""

import re
from datetime import timedelta
from pathlib import Path

import pytest

import oah
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.runs.run import OnBusy, RunStatus
from oah.core.policy.maintenance.retention import RetentionKind
from oah.ports.store.maintenance.jobs import JobFence
from oah.ports.store.protocol import RecoveryAction, StartedRun
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.types import RunFilter, RunSelection
from tests.support.harnesses.store_driver import EPOCH, fence_of

NOW = timedelta(0)


def settle(driver):
    """Do a leader's pass, and return the released and the cancelled runs."""
    dependents, released, cancelled = driver.store.dependents, [], []
    while decided := dependents.list_decided_dependents():
        settled = dependents.settle_dependents(decided)
        released += settled.released
        cancelled += [each.run.id for each in settled.cancelled]
    return released, cancelled


def add_dependent(driver, run_id="b", after=("a",), session=None, after_failure=None, **fields):
    options = {"after": list(after), **({"after_failure": after_failure} if after_failure else {})}
    return driver.submit(session or driver.session(f"of-{run_id}"), run_id, options=options, **fields)


def can_start(driver, session="of-b"):
    return isinstance(driver.try_start(driver.claim(session))[0], StartedRun)


def settled_as(status):
    return lambda driver: driver.settle(driver.start(), status)


def recovered_with(action):
    def recover(driver):
        driver.start()
        driver.recover(driver.owner(), action)

    return recover


def cancel(driver):
    driver.store.runs.cancel("a", None, by="me")


def expire(driver):
    driver.behind.query("UPDATE runs SET deadline_at = created_at WHERE id = 'a'")
    driver.store.timeouts.expire_queued(limit=9)


def cancel_asleep(driver):
    questions, fence = driver.store.questions, fence_of(driver.start())
    [asked] = questions.record_questions([NewQuestion(fence, "key", "permission", {"text": "May I?"})])
    questions.record_sleep(fence, asked.number, "call")
    assert driver.run("a").is_asleep
    cancel(driver)
    questions.wake_runs(limit=9)


def cancel_lost(driver):
    driver.start()
    cancel(driver)
    driver.recover(driver.owner(), RecoveryAction.CANCEL)


def roll_back(driver):
    started = driver.start()
    driver.submit("s1", "next", on_busy=OnBusy.ROLLBACK)
    driver.settle(started)


def erase(driver):
    driver.settle(driver.start())
    driver.store.sessions.close_session("s1", None)
    driver.store.erasures.delete_runs("s1", ["a"])


def prune_before_requeue(driver):
    driver.settle(driver.start())
    driver.store.runs.cancel("b", None, by="me")
    driver.store.retention.prune(RetentionKind.EVENTS, NOW, after=None, limit=99)
    assert driver.store.retention.prune_runs(["a"], NOW) == 1
    driver.store.requeues.requeue("b", None, by="me")


ENDS = {
    **{f"settled as {each}": (settled_as(each), each.value) for each in RunStatus if each.terminal},
    "failed by recovery": (recovered_with(RecoveryAction.FAIL), "failed"),
    "quarantined": (recovered_with(RecoveryAction.QUARANTINE), "failed"),
    "cancelled while queued": (cancel, "cancelled"),
    "expired while queued": (expire, "timed_out"),
    "cancelled while asleep": (cancel_asleep, "cancelled"),
    "cancelled while lost": (cancel_lost, "cancelled"),
    "rolled back": (roll_back, "cancelled"),
    "erased": (erase, "deleted"),
    "pruned": (prune_before_requeue, "deleted"),
}
ENDED_BY = {
    "runs/runs.py": "cancelled while queued",
    "runs/timeouts.py": "expired while queued",
    "runs/attempts.py": "rolled back",
    "runs/sleep.py": "cancelled while asleep",
    "recovery/lost_sessions.py": "quarantined",
    "maintenance/erasures.py": "erased",
    "maintenance/retention.py": "pruned",
}
"""The modules that end or delete a run outside a settle, each with one of its cases."""


def test_the_table_has_every_module_that_ends_or_deletes_a_run():
    root = Path(oah.__file__).parent / "adapters/sql"
    pattern = re.compile(r"transitions\.end\(|delete\(runs\)|_delete\(.*runs\.c\.id\)")
    found = {str(each.relative_to(root)) for each in root.rglob("*.py") if pattern.search(each.read_text())}
    assert found == ENDED_BY.keys()
    assert set(ENDED_BY.values()) <= ENDS.keys()


@pytest.mark.parametrize("after_failure", [None, "run"])
@pytest.mark.parametrize("way", ENDS)
def test_every_end_of_a_predecessor_settles_its_dependent_once(store_driver, way, after_failure):
    end, status = ENDS[way]
    store_driver.submit("s1", "a")
    add_dependent(store_driver, after_failure=after_failure)
    assert (settle(store_driver), can_start(store_driver)) == (([], []), False)
    end(store_driver)
    assert not can_start(store_driver)
    if status == "completed" or after_failure:
        assert settle(store_driver) == (["b"], [])
        store_driver.settle(store_driver.start("of-b"))
    else:
        assert settle(store_driver) == ([], ["b"])
        error = store_driver.run("b").error
        assert (error.code, error.message) == ("predecessor_failed", f"it needs run a ({status})")
    assert (settle(store_driver), can_start(store_driver)) == (([], []), False)
    assert not store_driver.store.dependents.has_waiting_dependents()
    if way != "pruned":  # The audit expects every event.
        store_driver.audit()


def test_a_recovered_or_requeued_predecessor_has_not_ended(store_driver):
    store_driver.submit("s1", "a")
    add_dependent(store_driver)
    recovered_with(RecoveryAction.REQUEUE)(store_driver)
    assert settle(store_driver) == ([], [])
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    decided = store_driver.store.dependents.list_decided_dependents()
    store_driver.store.requeues.requeue("a", None, by="me")
    assert store_driver.store.dependents.settle_dependents(decided).cancelled == []
    assert store_driver.run("b").awaits_predecessors


def test_a_waiting_dependent_has_no_times_and_no_place(store_driver):
    store = store_driver.store
    store_driver.submit(store_driver.session("s2"), "a")
    accepted = add_dependent(store_driver, session="s1", start_timeout=timedelta(hours=1))
    for run in (accepted, store_driver.run("b")):
        assert (run.deferred, run.due_at, run.start_by) == (True, None, None)
    assert "dependents" in store.activity.find_work(within=NOW)
    assert store.queues.list_deferred_runs(after=None, limit=9) == []
    store.queues.promote(["b"], [], EPOCH)  # A stale entry in Redis.
    assert store.wait_reasons.get_wait_details(["b"])["b"].predecessor.run_id == "a"
    store_driver.submit("s1", "later")
    store_driver.settle(store_driver.start("s2"))
    assert settle(store_driver) == (["b"], [])
    released = store_driver.run("b")
    assert timedelta(minutes=59) < released.start_by - released.queued_at < timedelta(minutes=61)
    assert [each.id for each in store.runs.list_session_queue("s1", limit=9)] == ["later", "b"]
    assert "b" in [each.run.id for each in store.queues.pending_enqueue(EPOCH, older_than=NOW, limit=9)]


def test_a_requeue_job_resumes_a_chain_whose_sessions_sort_backwards(store_driver):
    store, count = store_driver.store, 7
    store_driver.submit("s1", "r0")
    for number in range(1, count):
        add_dependent(store_driver, f"r{number}", [f"r{number - 1}"], store_driver.session(f"s0{count - number}"))
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    assert len(settle(store_driver)[1]) == count - 1
    store.jobs.create_job("job_1", "requeue", workspace_id=None, arguments={}, total=0, by="me")
    assert store.jobs.claim_job("job_1", "h", stale_for=timedelta(minutes=1))
    fence, where = JobFence("job_1", "h"), RunSelection(status=(RunStatus.FAILED, RunStatus.CANCELLED))
    for _ in range(3):
        store.requeues.stage_requeue_by_filter(fence, where, last="listed", limit=3)
    while store.requeues.requeue_items(fence, None, by="me", reason=None, limit=2) is not None:
        assert settle(store_driver) == ([], [])
    assert [store_driver.run(f"r{number}").awaits_predecessors for number in range(count)] == [False] + [True] * 6


def test_retention_keeps_a_predecessor_until_its_dependent_has_ended(store_driver):
    retention = store_driver.store.retention
    store_driver.submit("s1", "a")
    add_dependent(store_driver)
    store_driver.settle(store_driver.start())
    settle(store_driver)
    retention.prune(RetentionKind.EVENTS, NOW, after=None, limit=99)
    assert (retention.find_prunable_runs(NOW, after=None, limit=9).ids, retention.prune_runs(["a"], NOW)) == ((), 0)
    store_driver.settle(store_driver.start("of-b"))
    assert retention.prune_runs(["a"], NOW) == 1


def test_an_erasure_names_the_sessions_with_copies_also_after_retention(store_driver):
    store = store_driver.store
    store_driver.submit("s1", "a")
    add_dependent(store_driver)
    add_dependent(store_driver, "c", ["a", "b"])
    assert [each.id for each in store.runs.list_runs(RunFilter(after="b")).items] == ["c"]
    store_driver.settle(store_driver.start())
    settle(store_driver)
    store_driver.settle(store_driver.start("of-b"), RunStatus.FAILED)
    settle(store_driver)
    store.retention.prune(RetentionKind.EVENTS, NOW, after=None, limit=99)
    assert store.retention.prune_runs(["a", "b", "c"], NOW) == 3
    plan = store.erasures.plan_erasure(DEFAULT_WORKSPACE, ["s1"])
    store.erasures.begin_erasure("era_1", plan, by="me")
    assert store.erasures.get_erasure("era_1", None).plan.kept_dependents == ("of-b",)
    assert store.erasures.plan_erasure(DEFAULT_WORKSPACE, ["s1", "of-b"]).kept_dependents == ()


def test_only_recently_ended_runs_with_dependents_are_listed(store_driver):
    for run_id in ("old", "recent", "alone", "unfinished"):
        store_driver.submit(store_driver.session(f"of-{run_id}"), run_id)
    add_dependent(store_driver, after=("old", "recent", "unfinished"))
    for run_id in ("old", "recent", "alone"):
        store_driver.store.runs.cancel(run_id, None, by="me")
    far_future = "(SELECT start_by FROM runs WHERE id = 'b')"
    store_driver.behind.query(f"UPDATE runs SET ended_at = {far_future} WHERE id IN ('recent', 'alone')")
    assert store_driver.store.dependents.list_ended_predecessors(-timedelta(hours=1)) == ["recent"]
    assert sorted(store_driver.store.dependents.list_ended_predecessors(timedelta(hours=1))) == ["old", "recent"]
