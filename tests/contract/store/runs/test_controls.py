"""Cross each control with each state and wait reason of a run."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.runs.run import OnBusy, OrderMode, RunStatus, StartReason
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.monitoring.wait_reasons import WaitCode
from oah.errors import Conflict
from oah.ports.store.protocol import RetryPlan, RunFilter, StartedRun
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from tests.support.harnesses.store_driver import EPOCH, fence_of

HOUR = timedelta(hours=1)
NEW, BETWEEN, WORKING, WAITING, ENDED = KINDS = ("new", "between attempts", "working", "waiting", "ended")
CANCELLED, STOPPING, UNTOUCHED = "cancelled", "stopping", "untouched"
EXPECTED = {
    # The effect of each control on a run of each of `KINDS`, or the code of its error.
    OnBusy.ENQUEUE: (UNTOUCHED,) * 5,
    OnBusy.REJECT: ("session_busy",) * 4 + (UNTOUCHED,),
    OnBusy.STEER: (UNTOUCHED, UNTOUCHED, "steered", "run_waiting", UNTOUCHED),
    OnBusy.INTERRUPT: (UNTOUCHED, CANCELLED, STOPPING, STOPPING, UNTOUCHED),
    OnBusy.ROLLBACK: (UNTOUCHED, f"{CANCELLED}, voided", f"{STOPPING}, voided", f"{STOPPING}, voided", UNTOUCHED),
    "cancel": (CANCELLED, CANCELLED, STOPPING, STOPPING, UNTOUCHED),
    "pause": ("paused",) * 5,
    "close": (UNTOUCHED, UNTOUCHED, "session_busy", "session_busy", UNTOUCHED),
    "close and cancel": (CANCELLED, CANCELLED, STOPPING, STOPPING, UNTOUCHED),
    "rewind": ("moved", "session_busy", "session_busy", "session_busy", UNTOUCHED),
}
OF_THE_FLEET = {
    # These depend on the workers, on Redis or on a limit. The run and its session are stored as for `DISPATCHING`.
    *(WaitCode.BROKER_AWAY, WaitCode.REBUILDING, WaitCode.NO_WORKER, WaitCode.NO_LEADER, WaitCode.NO_FREE_SLOT),
    *(WaitCode.PRESSURE, WaitCode.PAUSED, WaitCode.BUDGET_EXHAUSTED),
    *(WaitCode.WORKSPACE_CAP, WaitCode.PROFILE_CAP, WaitCode.GLOBAL_CAP),
}
OF_ACTIVE_RUNS = (WaitCode.WAITING_INPUT, WaitCode.WAITING_CHILDREN, WaitCode.PROVIDER_RATE_LIMIT)
OF_QUEUED_RUNS = [each for each in WaitCode if each not in (*OF_THE_FLEET, *OF_ACTIVE_RUNS)]
ONLY_AFTER = {
    WaitCode.DELAYED: (StartReason.FIRST, StartReason.RETRIED),
    WaitCode.RETRY_BACKOFF: (StartReason.RETRIED,),
}
STATES = [
    *((RunStatus.QUEUED, code, reason) for code in OF_QUEUED_RUNS for reason in ONLY_AFTER.get(code, StartReason)),
    *((status, None, None) for status in RunStatus if status not in (RunStatus.QUEUED, RunStatus.WAITING_TOOL)),
    (RunStatus.RUNNING, WaitCode.PROVIDER_RATE_LIMIT, None),
    *((RunStatus.WAITING_TOOL, code, None) for code in (WaitCode.WAITING_INPUT, WaitCode.WAITING_CHILDREN, "asleep")),
]


class Scene:
    """A session whose run `self.id` is in one state."""

    def __init__(self, driver, name, status, code, reason):
        self.driver, self.store, self.session = driver, driver.store, driver.session(name)
        is_delayed = code is WaitCode.DELAYED
        self.id = driver.submit(
            name,
            delay=HOUR if is_delayed and reason is StartReason.FIRST else None,
            order_mode=OrderMode.SKIP_FAILED if is_delayed else OrderMode.STRICT,
        ).id
        if status is RunStatus.QUEUED:
            self.kind = NEW if reason in (StartReason.FIRST, StartReason.REQUEUED) else BETWEEN
            self._queue(reason, code)
            self._hold(code)
        else:
            self.kind = ENDED if status.terminal else WORKING if status is RunStatus.RUNNING else WAITING
            self._start(status, code)
        assert driver.run(self.id).status is status

    def _queue(self, reason, code):
        if reason is StartReason.FIRST:
            return
        fence = fence_of(self.driver.start(self.session))
        match reason:
            case StartReason.RELEASED:
                self.store.attempts.release([fence])
            case StartReason.RECOVERED:
                self.driver.recover(self.driver.owner(self.session))
            case StartReason.RETRIED:
                self.driver.settle(fence, RunStatus.FAILED, retry=RetryPlan(HOUR * (code in ONLY_AFTER), 1))
                self.store.queues.promote([], [self.session], EPOCH)
            case StartReason.REQUEUED:
                self.driver.settle(fence, RunStatus.FAILED)
                self.store.requeues.requeue(self.id, None, by="operator")

    def _hold(self, code):
        match code:
            case WaitCode.SESSION_HELD:
                self.store.sessions.hold_session(self.session, None, HoldReason.PAUSED, until_in=None)
            case WaitCode.CIRCUIT_OPEN:
                self.store.sessions.hold_session(self.session, None, HoldReason.BACKOFF, until_in=HOUR)
            case WaitCode.BEHIND_RUN:
                other = self.driver.submit(self.session).id
                self.driver.behind.query("UPDATE runs SET position = -9 WHERE id = ?", other)
            case _:
                assert code is WaitCode.DISPATCHING or code in ONLY_AFTER, f"{code} needs a scene"

    def _start(self, status, code):
        fence = fence_of(self.driver.start(self.session))
        if status.terminal:
            self.driver.settle(fence, status)
        elif code is WaitCode.PROVIDER_RATE_LIMIT:
            self.driver.behind.query("UPDATE run_attempts SET held_until = started_at WHERE run_id = ?", self.id)
        elif code is WaitCode.WAITING_CHILDREN:
            self.driver.submit(self.driver.session(f"{self.session}-child"), parent_run_id=self.id)
            self.store.steps.wait_run(RunCaller(self.id, fence=fence), "children", timeout=None, children=True)
        elif code is not None:
            question = {"kind": "permission", "choices": [{"key": "1", "words": "Yes"}]}
            [asked] = self.store.questions.record_questions([NewQuestion(fence, "k", "?", question, HOUR)])
            assert code != "asleep" or self.store.questions.record_sleep(fence, asked.number, "digest").applied

    def control(self, control):
        """Apply a control, and return its effect if the run's row does not show it. Raises Conflict."""
        store = self.store
        match control:
            case OnBusy():
                [result] = self.driver.send(self.driver.new(self.session, on_busy=control, by="me"))
                if isinstance(result, Conflict):
                    raise result
                return result.steer and "steered"
            case "cancel":
                store.cancellations.cancel_runs([self.id], None, by="me")
            case "pause":
                store.sessions.hold_session(self.session, None, HoldReason.PAUSED, until_in=None)
                self.driver.submit(self.session)
                return (
                    not isinstance(self.driver.try_start(self.driver.claim(self.session))[0], StartedRun) and "paused"
                )
            case "close":
                store.sessions.close_session(self.session, None)
            case "close and cancel":
                store.cancellations.cancel_session(self.session, by="me")
            case "rewind":
                new = replace(store.sessions.get_session(self.session, None), id=f"{self.session}-rewound")
                store.sessions.move_key(self.session, self.session, new, [], once=None, by="me")
        return None

    def observe(self, control):
        before = self.driver.run(self.id)
        try:
            effect = self.control(control)
        except Conflict as error:
            effect = error.code
        after = self.driver.run(self.id)
        changes = {
            CANCELLED: after.status is RunStatus.CANCELLED and not before.status.terminal,
            STOPPING: after.status.active and after.stop_reason is not None,
            "voided": after.voided,
            "moved": after.session_id != before.session_id,
        }
        return ", ".join([*filter(None, [effect]), *(name for name, found in changes.items() if found)]) or UNTOUCHED


@pytest.mark.parametrize("control", dict.fromkeys([*OnBusy, *EXPECTED]))
def test_each_control_reaches_a_run_in_each_state(store_driver, control):
    found, expected = {}, {}
    for number, state in enumerate(STATES):
        scene = Scene(store_driver, f"ses_{number}", *state)
        found[state], expected[state] = scene.observe(control), EXPECTED[control][KINDS.index(scene.kind)]
    assert found == expected
    store_driver.audit()


def test_interrupt_lifts_the_hold_of_the_retry_that_it_cancels(store_driver):
    scene = Scene(store_driver, "ses_1", RunStatus.QUEUED, WaitCode.RETRY_BACKOFF, StartReason.RETRIED)
    new = store_driver.submit(scene.session, on_busy=OnBusy.ROLLBACK)
    assert store_driver.start(scene.session).run.id == new.id
    assert store_driver.events(scene.session)[-4:] == ["run.queued", "run.voided", "run.cancelled", "run.started"]


def test_rewind_keeps_the_pause_of_a_session_without_queued_runs(store_driver):
    scene = Scene(store_driver, "ses_1", RunStatus.COMPLETED, None, None)
    new = replace(store_driver.store.sessions.get_session(scene.session, None), id="ses_2")
    store_driver.store.sessions.hold_session(scene.session, None, HoldReason.PAUSED, until_in=None)
    rewound = store_driver.store.sessions.move_key(scene.session, "key", new, [], once=None, by="me")
    assert list(rewound.session.holds) == [HoldReason.PAUSED]


def test_last_run_and_conversation_follow_the_order_of_execution(store_driver):
    def read():
        listed, cursor = [], None
        while not listed or cursor:
            page = store.runs.list_runs(RunFilter(session_id="s1", by_execution=True, limit=3, cursor=cursor))
            listed, cursor = [*listed, *page.items], page.next_cursor
        overview = store.sessions.get_overviews(["s1"])["s1"]
        return [run.id for run in reversed(listed)], overview.last_run_id, overview.last_status

    store = store_driver.store
    store_driver.submit(run_id="delayed", delay=HOUR)
    assert read() == (["delayed"], "delayed", "queued")
    store_driver.submit(run_id="long")
    started = store_driver.start()
    store_driver.submit(run_id="queued")
    store_driver.submit(run_id="interrupt", on_busy=OnBusy.INTERRUPT)
    order = ["long", "interrupt", "queued", "delayed"]
    assert read() == (order, "queued", "queued")
    store_driver.settle(started, RunStatus.CANCELLED)
    store_driver.settle(store_driver.start())
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    assert read() == (order, "queued", "failed")
    store.requeues.requeue("long", None, by="operator")
    store_driver.settle(store_driver.start())
    assert read() == (["interrupt", "queued", "long", "delayed"], "long", "completed")
    store_driver.behind.query("DELETE FROM run_events")
    assert read()[1:] == ("long", "completed")
