"""Test fenced recording of an agent's conversation reference and home."""

from datetime import UTC, datetime, timedelta

from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.storage.checkpoint import Continuation
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.model.storage.session_file import Upload
from oah.ports.store.protocol import RetryPlan, Settlement
from oah.ports.store.runs.resume_state import OpenedAgent
from oah.ports.store.store import Store
from tests.support.harnesses.store_driver import StoreDriver, fence_of

HOME = SessionHome(mode=HomeMode.LOCAL, host="h1", place="p1", cwd="/w")
MOVED = SessionHome(
    mode=HomeMode.ARCHIVED, host="h2", place="p2", cwd="/w", archive="homes/s1/000001-x.tar", generation=1
)


def test_settle_records_session_ref_and_home(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    assert (begun.session.session_ref, begun.session.home) == (None, None)
    outcome = Outcome(
        RunStatus.COMPLETED,
        "done",
        agent="fresh",
        agent_reason="first",
        session_ref="abc",
        home_mode="local",
        home=HOME,
    )
    assert store.attempts.settle([Settlement(fence_of(begun), outcome)])[0].applied
    session = store.sessions.get_session(begun.session.id, None)
    assert (session.session_ref, session.home) == ("abc", HOME)
    [attempt] = store.runs.list_attempts(begun.run.id)
    assert (attempt.agent, attempt.agent_reason, attempt.home) == ("fresh", "first", "local")


def test_session_ref_and_home_persist_until_replaced(store: Store, store_driver: StoreDriver) -> None:
    for _ in range(3):
        store_driver.submit()
    store.attempts.settle(
        [Settlement(fence_of(store_driver.start()), Outcome(RunStatus.COMPLETED, session_ref="abc", home=HOME))]
    )
    second = store_driver.start()
    assert (second.session.session_ref, second.session.home) == ("abc", HOME)
    store_driver.settle(second)
    assert store.sessions.get_session(second.session.id, None).session_ref == "abc"
    third = store_driver.start()
    store.attempts.settle([Settlement(fence_of(third), Outcome(RunStatus.COMPLETED, session_ref="def", home=MOVED))])
    session = store.sessions.get_session(third.session.id, None)
    assert (session.session_ref, session.home) == ("def", MOVED)


def test_a_refused_settle_changes_no_session(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    store_driver.settle(begun)
    late = Settlement(fence_of(begun), Outcome(RunStatus.COMPLETED, session_ref="late", home=HOME))
    assert not store.attempts.settle([late])[0].applied
    session = store.sessions.get_session(begun.session.id, None)
    assert (session.session_ref, session.home) == (None, None)


def test_retry_records_session_ref_and_home(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    outcome = Outcome(
        RunStatus.FAILED,
        error=RunError("x", "y"),
        agent_reason="first",
        session_ref="abc",
        home_mode="local",
        home=HOME,
    )
    plan = RetryPlan(timedelta(0), 3)
    after = store.attempts.settle([Settlement(fence_of(begun), outcome, retry=plan)])[0]
    assert (after.applied, after.status) == (True, RunStatus.QUEUED)
    session = store.sessions.get_session(begun.session.id, None)
    assert (session.session_ref, session.home) == ("abc", HOME)
    [attempt] = store.runs.list_attempts(begun.run.id)
    assert (attempt.agent_reason, attempt.home) == ("first", "local")


def test_opened_agent_record_survives_recovery(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    assert store.conversations.record_agent_opened(
        fence_of(begun), OpenedAgent(agent="fresh", reason="first", session_ref="abc", home=HOME)
    )
    [attempt] = store.runs.list_attempts(begun.run.id)
    assert (attempt.agent, attempt.agent_reason, attempt.home) == ("fresh", "first", "local")
    events = [
        each for each in store.events.list_events(begun.session.id, after=0, limit=10) if each.type == "run.agent"
    ]
    assert [dict(each.data) for each in events] == [
        {"agent": "fresh", "reason": "first", "session_ref": "abc", "home": {"mode": "local", "host": "h1"}}
    ]
    store_driver.recover(store_driver.owner())
    again = store_driver.start()
    assert (again.session.session_ref, again.session.home) == ("abc", HOME)
    [first, _] = store.runs.list_attempts(begun.run.id)
    assert (first.agent, first.agent_reason, first.home, first.outcome) == ("fresh", "first", "local", "worker_lost")


def test_abandoned_conversation_clears_session_ref(store: Store, store_driver: StoreDriver) -> None:
    for _ in range(2):
        store_driver.submit()
    store.attempts.settle(
        [Settlement(fence_of(store_driver.start()), Outcome(RunStatus.COMPLETED, session_ref="abc", home=HOME))]
    )
    second = store_driver.start()
    assert store.conversations.record_agent_opened(
        fence_of(second), OpenedAgent(agent="fresh", reason="home_lost", before="abc", home=MOVED)
    )
    session = store.sessions.get_session(second.session.id, None)
    assert (session.session_ref, session.home) == (None, MOVED)
    assert store.conversations.record_agent_opened(fence_of(second), OpenedAgent(agent="resumed", session_ref=None))
    assert store.sessions.get_session(second.session.id, None).home == MOVED


def test_stale_fence_cannot_record_opened_agent(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    store_driver.recover(store_driver.owner())
    assert not store.conversations.record_agent_opened(
        fence_of(begun), OpenedAgent(agent="fresh", reason="first", session_ref="abc", home=HOME)
    )
    session = store.sessions.get_session(begun.session.id, None)
    assert (session.session_ref, session.home) == (None, None)
    assert not [
        each for each in store.events.list_events(begun.session.id, after=0, limit=10) if each.type == "run.agent"
    ]


def test_usage_of_checkpoints_counts_once_and_a_stale_attempt_is_fenced(
    store: Store, store_driver: StoreDriver
) -> None:
    store_driver.submit()
    first = store_driver.start()
    for tokens in (10, 30, 30, 20):
        assert store.conversations.record_checkpoint(fence_of(first), HOME, Usage(input_tokens=tokens))
    store.attempts.release([fence_of(first)])
    second = store_driver.start()
    assert not store.conversations.record_checkpoint(fence_of(first), MOVED, Usage(input_tokens=999))
    assert not store.conversations.record_continuation(fence_of(first), Continuation(attempt=1))
    continuation = Continuation(attempt=1, checkpoint_at=datetime(2030, 1, 1, tzinfo=UTC), unknown_steps=(4, 6))
    assert store.conversations.record_continuation(fence_of(second), continuation)
    assert store.conversations.record_checkpoint(fence_of(second), None, Usage(input_tokens=5))
    report = RunReport(usage=Usage(input_tokens=7, cost_usd=0.5))
    store.attempts.settle([Settlement(fence_of(second), Outcome(RunStatus.COMPLETED, report=report))])

    session = store.sessions.get_session(first.session.id, None)
    total = Usage(input_tokens=37, cost_usd=0.5, unpriced_tokens=30)
    assert (session.home, session.usage) == (HOME, total)
    assert store.runs.get_run(first.run.id, None).report == RunReport(usage=total)
    assert list(store.usage.usage_by_agent(session.workspace_id).values()) == [total]
    assert [each.continued_from for each in store.runs.list_attempts(first.run.id)] == [None, continuation]


def test_uploads_in_a_checkpoint_are_not_written_again(store: Store, store_driver: StoreDriver) -> None:
    store_driver.submit()
    begun = store_driver.start()
    store.uploads.add(begun.session.id, Upload("written", b""))
    store.uploads.mark_written(begun.session.id, list(store.uploads.missing_from(begun.session.id, "p1")), "p1")
    store.uploads.add(begun.session.id, Upload("pending", b""))
    assert store.conversations.record_checkpoint(fence_of(begun), HOME, UNKNOWN_USAGE, uploads_saved=True)
    assert [each.path for each in store.uploads.missing_from(begun.session.id, "p2").values()] == ["pending"]
