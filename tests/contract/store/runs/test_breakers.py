"""Test how the store opens circuit breakers, holds their sessions and releases them."""

from datetime import UTC, datetime, timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.sql.columns import to_us
from oah.core.model.dispatch.group import ALL
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.errors import NotFound
from oah.ports.store.protocol import RecoveryAction
from oah.ports.store.types import SessionHeld, StartedRun
from tests.support.harnesses.retention import DAY, age_all, prune
from tests.support.harnesses.store_driver import fence_of
from tests.support.samples.breakers import DELAY, failure_of, session_value

PAST = datetime(2020, 1, 1, tzinfo=UTC)
FUTURE = datetime(2200, 1, 1, tzinfo=UTC)


def store_time(driver, timestamp):
    return to_us(timestamp) if driver.url.startswith("sqlite") else timestamp


class Incident:
    """Three sessions have failed, and the session `trial` is active."""

    def __init__(self, driver):
        self.driver = driver
        self.breakers = driver.store.breakers
        for name in "abc":
            self.queue(name)
            assert not self.fail(driver.start(name))
        self.queue("trial")
        self.trial = driver.start("trial")
        self.postpone_trial()
        self.circuit = failure_of(self.trial.session, None).circuit

    def queue(self, name, session=None, **run):
        self.driver.store.sessions.create_session(session_value(name, **session or {}))
        return self.driver.submit(name, **run)

    def fail(self, started):
        is_returned = self.breakers.record_failure(failure_of(started.session, started.run.started_at))
        if is_returned:
            self.driver.store.attempts.release([fence_of(started)])
        else:
            self.driver.settle(started, RunStatus.FAILED)
        self.postpone_trial()
        return is_returned

    def postpone_trial(self):
        """Keep the next trial from becoming due until the test says so."""
        statement = "UPDATE breakers SET next_trial_at = ? WHERE next_trial_at IS NOT NULL"
        self.driver.behind.query(statement, store_time(self.driver, FUTURE))

    def claim(self, *names):
        return self.driver.try_start(*map(self.driver.claim, names))

    def hold(self, *names):
        """Queue two runs in each session, because a lone run is not held."""
        runs = [run for name in names for run in (self.queue(name), self.driver.submit(name))]
        assert all(isinstance(reply, SessionHeld) for reply in self.claim(*names))
        return runs

    def advance(self, *, is_enabled=True):
        self.breakers.advance_breakers(is_enabled=is_enabled)
        self.postpone_trial()
        return self.breakers.lift_holds(limit=100)


@pytest.fixture
def driver(store_driver):
    return store_driver


@pytest.fixture
def incident(driver):
    return Incident(driver)


def test_one_batch_holds_the_covered_session_and_starts_the_others(incident, driver):
    run = incident.queue("same")
    driver.submit("same")
    incident.queue("other", {"env": {"KEY": {"secret": "other"}}})
    held, other = incident.claim("same", "other")
    assert isinstance(other, StartedRun)
    assert (held.reasons, driver.run(run.id).attempt) == ((HoldReason.BACKOFF,), 0)
    assert DELAY / 2 < held.until_in <= DELAY
    assert driver.store.wait_reasons.get_wait_details([run.id])[run.id].breaker.circuit.id == incident.circuit.id
    assert [each.held.runs for each in driver.store.problems.read_facts(None).breakers] == [2]
    assert not driver.store.problems.read_facts("shop").breakers
    assert incident.advance() == []


def test_success_releases_the_sessions_in_order_and_its_record_expires(incident, driver):
    incident.hold("z", "m", "x")
    incident.breakers.record_success([incident.circuit], incident.trial.run.started_at)
    assert incident.advance() == ["z", "m", "x"]
    for name in "zmxzmx":
        driver.settle(driver.start(name))
    driver.behind.query("UPDATE breakers SET failed_at = ?", store_time(driver, PAST))
    incident.advance()
    assert not incident.breakers.is_in_use()


def test_lone_runs_fail_at_once(incident, driver):
    assert not incident.fail(incident.trial)
    incident.queue("next")
    assert not incident.fail(driver.start("next"))


def test_runs_of_one_session_are_a_backlog(incident, driver):
    driver.submit("trial")
    assert incident.fail(incident.trial)
    assert isinstance(incident.claim("trial")[0], SessionHeld)


def spend_in_hold(driver, session, duration):
    """Move the start of a session's hold, and the arrival of its runs, into the past."""
    amount = duration // timedelta(microseconds=1) if driver.url.startswith("sqlite") else duration
    for table, column in (("breaker_holds", "first_held_at"), ("runs", "queued_at")):
        driver.behind.query(f"UPDATE {table} SET {column} = {column} - ? WHERE session_id = ?", amount, session)


def test_trials_rotate_and_do_not_renew_the_delay(incident, driver):
    incident.hold("x")
    spend_in_hold(driver, "x", DELAY / 2)
    assert incident.fail(incident.trial)
    for returned, following in (("trial", "x"), ("x", "trial")) * 2:
        assert isinstance(incident.claim(returned)[0], SessionHeld)
        driver.behind.query("UPDATE breakers SET next_trial_at = since")
        assert incident.advance() == [following]
        started = driver.start(following)
        assert incident.advance() == []
        assert incident.fail(started)
    assert incident.claim("x")[0].until_in <= DELAY / 2


def test_only_time_in_a_hold_counts_and_a_pause_ends_the_hold(incident, driver):
    incident.hold("x")
    spend_in_hold(driver, "x", DELAY / 3)
    driver.store.pauses.pause_group(ALL, by="test")
    assert incident.advance() == ["x"]
    assert incident.breakers.hold_sessions(after=None, limit=9) == ([], None)
    spend_in_hold(driver, "x", DAY)
    amount = DAY // timedelta(microseconds=1) if driver.url.startswith("sqlite") else DAY
    driver.behind.query("UPDATE breaker_holds SET held_at = held_at - ?", amount)
    driver.store.pauses.resume_group(ALL, by="test")
    assert DELAY / 3 < incident.claim("x")[0].until_in <= DELAY * 2 / 3


@pytest.mark.parametrize(("parent", "reply"), [({}, SessionHeld), ({"timeout": timedelta(hours=1)}, StartedRun)])
def test_child_is_not_held_into_its_parents_timeout(incident, driver, parent, reply):
    incident.hold("x")
    lead = incident.queue("lead", {"env": {}}, **parent)
    driver.start("lead")
    child = incident.queue("child")
    driver.behind.query("UPDATE runs SET parent_run_id = ? WHERE id = ?", lead.id, child.id)
    assert isinstance(incident.claim("child")[0], reply)


def test_trial_is_the_newest_run_that_has_not_failed(incident, driver):
    incident.hold("old", "new")
    assert incident.fail(incident.trial)
    assert isinstance(incident.claim("trial")[0], SessionHeld)
    driver.behind.query("UPDATE breakers SET next_trial_at = since")
    assert incident.advance() == ["new"]


def test_run_starts_once_its_delay_is_over(incident, driver):
    incident.hold("x", "y")
    driver.behind.query("UPDATE breakers SET max_delay_us = 0")
    driver.submit("x")
    assert incident.advance() == ["x"]
    assert not incident.fail(driver.start("x"))


LIMITS = {"start_timeout": timedelta(hours=9), "deadline_at": datetime(2200, 1, 1, tzinfo=UTC)}


@pytest.mark.parametrize("limit", LIMITS)
def test_session_with_a_time_limit_is_not_held(incident, driver, limit):
    incident.hold("x", "y")
    incident.queue("new", **{limit: LIMITS[limit]})
    driver.submit("x", **{limit: LIMITS[limit]})
    assert incident.advance() == ["x"]
    assert [type(each) for each in incident.claim("new", "x", "y")] == [StartedRun, StartedRun, SessionHeld]


def test_lone_run_does_not_wait_for_a_slow_trial(incident):
    incident.queue("x")
    assert isinstance(incident.claim("x")[0], StartedRun)


def test_cancelled_trial_gives_way_to_the_only_held_run(incident, driver):
    _, second = incident.hold("x")
    driver.store.runs.cancel(second.id, None, by="alice")
    driver.settle(incident.trial, RunStatus.CANCELLED)
    assert incident.advance() + incident.advance() == ["x"]
    driver.start("x")


def test_leader_holds_sessions_that_no_worker_has_claimed(incident, driver):
    driver.submit("trial")
    incident.queue("x")
    incident.queue("y", {"env": {}})
    incident.queue("z")
    assert incident.breakers.hold_sessions(after=None, limit=3) == (["x"], "y")
    assert incident.breakers.hold_sessions(after="y", limit=3) == (["z"], None)


def test_closing_keeps_other_holds_and_needs_the_workspace(incident, driver):
    incident.hold("paused", "retried")
    driver.store.sessions.hold_session("paused", None, HoldReason.PAUSED, until_in=None)
    driver.store.sessions.hold_session("retried", None, HoldReason.BACKOFF, until_in=timedelta(hours=2))
    with pytest.raises(NotFound):
        incident.breakers.close_breaker(incident.circuit.id, "shop", by="test")
    incident.breakers.close_breaker(incident.circuit.id, "default", by="test")
    incident.advance()
    reasons = [each.reasons for each in incident.claim("paused", "retried")]
    assert reasons == [(HoldReason.PAUSED,), (HoldReason.BACKOFF,)]


def test_turning_breakers_off_releases_their_sessions(incident):
    incident.hold("x", "y")
    assert incident.advance(is_enabled=False) == ["x", "y"]


def test_leader_loses_a_race_against_a_worker_that_changes_the_breaker(incident, driver, monkeypatch):
    """The leader has decided to close the breaker, but a trial fails before the leader's write."""
    database = incident.breakers._database

    def fail_first():
        monkeypatch.undo()
        incident.fail(incident.trial)
        return database.write()

    monkeypatch.setattr(database, "write", fail_first)
    incident.breakers.advance_breakers(is_enabled=False)
    assert [each.breaker.failures for each in driver.store.problems.read_facts(None).breakers] == [4]


def test_publication_does_not_wait_for_the_provider(incident):
    incident.queue("x", options={"publish": {"skip_agent": True}})
    assert isinstance(incident.claim("x")[0], StartedRun)


def test_trial_with_a_deadline_keeps_its_result(incident, driver):
    incident.hold("y")
    driver.submit("trial", deadline_at=LIMITS["deadline_at"])
    assert not incident.fail(incident.trial)


def test_recovered_trial_stays_the_only_one(incident, driver):
    incident.hold("x", "y")
    driver.recover(driver.owner("trial"))
    assert incident.advance() == []
    assert incident.breakers.hold_sessions(after=None, limit=9) == ([], None)
    assert incident.fail(driver.start("trial"))
    run = driver.run(incident.trial.run.id)
    assert (run.status, run.recovery_attempts, run.failed_attempts) == ("queued", 1, 0)
    driver.audit()


@pytest.mark.parametrize("end", ["quarantined", "paused", "deleted"])
def test_lost_trial_that_cannot_start_again_gives_way_to_one_other(incident, driver, tmp_path, end):
    incident.hold("x", "y")
    driver.recover(driver.owner("trial"), RecoveryAction.REQUEUE if end == "paused" else RecoveryAction.QUARANTINE)
    if end == "paused":
        driver.store.sessions.hold_session("trial", None, HoldReason.PAUSED, until_in=None)
    elif end == "deleted":
        delete_sessions(driver, tmp_path, "a", "b", "c", "trial")
    assert incident.advance() == []
    assert driver.store.problems.read_facts(None).breakers[0].breaker.trials == ()
    driver.behind.query("UPDATE breakers SET next_trial_at = since")
    assert incident.advance() == ["y"]
    assert [type(each) for each in incident.claim("y", "x")] == [StartedRun, SessionHeld]


def delete_sessions(driver, tmp_path, *names):
    for name in names:
        driver.store.sessions.close_session(name, None)
    age_all(driver, 4000 * DAY)
    assert prune(driver, DirectoryBlobs(tmp_path))["sessions"] == len(names)


def test_deleted_session_is_no_backlog(incident, driver, tmp_path):
    for run in incident.hold("x"):
        driver.store.runs.cancel(run.id, None, by="alice")
    delete_sessions(driver, tmp_path, "x")
    assert incident.advance() == []
    assert not incident.fail(incident.trial)


def test_success_from_before_the_fault_releases_nothing(incident):
    incident.hold("x", "y")
    incident.breakers.record_success([incident.circuit], incident.trial.run.started_at - DAY)
    assert incident.advance() == []


def test_breaker_does_not_replace_a_pause(incident, driver):
    incident.queue("x")
    driver.store.sessions.hold_session("x", None, HoldReason.PAUSED, until_in=None)
    assert incident.claim("x")[0].reasons == (HoldReason.PAUSED,)


def test_requeue_skips_only_the_hold_of_a_retry(incident, driver):
    for name in "bc":
        driver.submit(name)
    assert isinstance(incident.claim("b")[0], SessionHeld)
    driver.store.sessions.hold_session("c", None, HoldReason.BACKOFF, until_in=timedelta(hours=2))
    driver.store.requeues.requeue_runs(["r0002", "r0003"], None, by="test")
    assert [bool(driver.store.sessions.get_session(name, None).holds) for name in "bc"] == [True, False]
