"""Cross each origin of work with each rule of the admission, and find every function that writes to a queue."""

import ast
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.messaging.message import MessageMode, Sender
from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.run import OnBusy
from oah.core.policy.access.entrances import EXEMPTIONS, Origin, Rule
from oah.core.policy.runs.children import ChildBounds
from oah.errors import RequestError
from oah.ports.store.sessions.children import ParentAttempt
from oah.ports.store.types import SubmitLimits
from tests.support import eventually, source
from tests.support.harnesses.agent_mail import AgentMail
from tests.support.harnesses.store_driver import fence_of

ANN = "key:k1:ann"
TEXT = "Twelve bytes"


class Scene:
    """A session with one delayed run, in which ANN has used 100 tokens."""

    def __init__(self, driver):
        self.driver, self.store = driver, driver.store
        self.session = driver.session("ses_1")
        self.mail = AgentMail(driver, self.session)
        self.limits = SubmitLimits()
        self.parent = None
        self.finished = driver.submit(self.session, by=ANN, input=TEXT)
        _, fence = self.mail.start()
        self.store.usage.record_usage(fence, Usage(input_tokens=100))
        self.mail.end(fence)
        self.mail.resumable()
        driver.submit(self.session, by=ANN, input=TEXT, delay=timedelta(days=1))

    def submit(self, **fields):
        new = self.driver.new(self.session, by=ANN, input=TEXT, parent=self.parent, **fields)
        return self.driver.send(new, limits=self.limits)[0]

    def send(self, mode=MessageMode.WAIT):
        return self.mail.try_send(TEXT, mode=mode, sender=Sender(by=ANN), limits=self.limits)[0]


def reach_limit(scene, rule):
    """Make one rule refuse all further work, and return the code of its error."""
    match rule:
        case Rule.INPUT_SIZE:
            scene.limits = SubmitLimits(input_bytes=len(TEXT) - 1)
            return "payload_too_large"
        case Rule.PERSON_BUDGET:
            scene.store.usage.set_person_budget(
                DEFAULT_WORKSPACE, Budget(BudgetPeriod.MONTH, max_tokens=100), by="test"
            )
            return "person_budget_exhausted"
        case Rule.SESSION_QUEUE:
            scene.limits = SubmitLimits(queued_per_session=1)
            return "queue_full"
        case Rule.WORKSPACE_QUEUE:
            scene.store.access.update_workspace(DEFAULT_WORKSPACE, {"max_queued_runs": 1})
            return "quota_exceeded"
        case Rule.CHILDREN:
            scene.driver.submit(scene.driver.session("ses_parent"))
            fence = fence_of(scene.driver.start("ses_parent"))
            scene.parent = ParentAttempt(
                fence.session_id, fence.run_id, fence.attempt, fence.token, ChildBounds(in_all=0)
            )
            return "too_many_children"
        case Rule.RATE:
            scene.store.access.update_workspace(DEFAULT_WORKSPACE, {"runs_per_minute": 1, "runs_burst": 1})
            scene.driver.submit(scene.driver.session("ses_other"))
            return "rate_limited"


def prepare(scene, origin):
    """Return a function that lets work of one origin enter. It returns or raises the refusal, or else a true value."""
    store, session = scene.store, scene.session
    match origin:
        case Origin.SUBMIT:
            return scene.submit
        case Origin.RUN_MESSAGE:
            return lambda: scene.send(MessageMode.RUN)
        case Origin.STEER:
            scene.driver.submit(session)
            scene.mail.start()
            return lambda: scene.submit(on_busy=OnBusy.STEER)
        case Origin.MESSAGE:
            return scene.send
        case Origin.WAKE:
            scene.send()
            return lambda: scene.mail.eager().sweep().wakes
        case Origin.MANUAL_WAKE:
            scene.send()
            return lambda: store.agent_messages.wake_session(session, None, by=ANN).accepted
        case Origin.REQUEUE:
            return lambda: store.requeues.requeue(scene.finished.id, None, by=ANN)
        case Origin.REWIND:
            new = replace(store.sessions.get_session(session, None), id="ses_new")
            return lambda: store.sessions.move_key(session, "key", new, [], once=None, by=ANN).moved


@pytest.mark.parametrize("rule", Rule, ids=lambda each: each.name)
@pytest.mark.parametrize("origin", Origin, ids=lambda each: each.name)
def test_each_rule_refuses_each_origin_or_has_a_reason(store_driver, origin, rule):
    scene = Scene(store_driver)
    enter = prepare(scene, origin)
    code = reach_limit(scene, rule)
    assert code is not None
    before = (store_driver.events(scene.session), scene.mail.states())
    try:
        result = enter()
    except RequestError as error:
        result = error
    if EXEMPTIONS.get(origin, {}).get(rule):
        assert result
        assert not isinstance(result, RequestError)
    else:
        assert (result.code, store_driver.events(scene.session), scene.mail.states()) == (code, *before)
    store_driver.audit()


def test_message_expires_if_its_run_has_not_started_within_its_ttl(store_driver):
    mail = AgentMail(store_driver, store_driver.session("ses_1"))
    mail.send(TEXT, mode=MessageMode.RUN, ttl=timedelta(milliseconds=1))
    eventually(lambda: store_driver.store.timeouts.expire_queued(limit=1))
    assert (mail.sweep().expired, mail.states(), mail.nothing_to_start()) == (1, ["expired"], True)


RETURNS = {
    # These return a run that was admitted, for another attempt.
    "recovery/lost_sessions.py:_requeue",
    "runs/attempts.py:release_attempt",
    "runs/retries.py:queue_retries",
    "runs/sleep.py:wake",
}
WRITERS = ("insert_runs", "transitions.requeue", "_place_runs")


def test_every_function_that_writes_to_a_queue_asks_the_admission():
    folder = source.PACKAGE / "adapters/sql"
    unadmitted, raw_inserts = set(), set()
    for path in source.PACKAGE.glob("**/sql/**/*.py"):
        name = path.relative_to(folder, walk_up=True)
        if "INSERT INTO runs " in path.read_text():
            raw_inserts.add(str(name))
        for function in (each for each in ast.walk(source.tree(path)) if isinstance(each, ast.FunctionDef)):
            calls = [each for each in ast.walk(function) if isinstance(each, ast.Call)]
            names = {ast.unparse(call.func) for call in calls}
            inserts = {"insert(runs)", "runs.insert()"}.intersection(map(ast.unparse, calls))
            if (inserts or any(each.endswith(WRITERS) for each in names)) and names.isdisjoint({"admit", "Admission"}):
                unadmitted.add(f"{name}:{function.name}")
    assert unadmitted == RETURNS
    assert raw_inserts == {"postgres/submit.py", "sqlite/submit.py"}  # They implement `insert_runs`.
