"""Test that a lead gives each task once and gets each result, also after a recovery, a requeue or retention."""

from functools import partial
from itertools import count

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.core.model.dispatch.group import Group, GroupKind
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.delegation.texts import NO_WORK, TIME_IS_UP
from oah.core.policy.delegation.workplace import find_base
from oah.core.policy.runs.children import ChildBounds
from oah.errors import Conflict, Forbidden, NotFound, Unavailable
from oah.ports.store.delegation import Pending
from oah.ports.store.protocol import RecoveryAction, Settlement
from oah.ports.telemetry import NullTelemetry
from oah.services.delegation.session_tools import SessionTools
from oah.services.delegation.tools import ToolServices
from oah.services.runs.children import ChildRunRules, ParentScope
from oah.services.runs.submitter import RunSubmitter
from tests.support.harnesses.agent_mail import AgentMail
from tests.support.harnesses.retention import DAY, age, age_all, prune
from tests.support.harnesses.store_driver import fence_of
from tests.support.mocks.worker_doubles import Scripted
from tests.support.samples.breakers import session_value

LEAD = "ses_lead"
CHANGE = DiffSummary(digest="abc", files=1, insertions=1, deletions=0)

one_dialect = pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)


class Team:
    """The lead's run `root` is active, and its child `parser` has a queued task. The test plays their workers."""

    def __init__(self, driver, permissions="all", **run):
        self.driver = driver
        self.store = driver.store
        self.rules = ChildRunRules()
        self._calls = count()
        self._services = build_services(driver)
        options = {"delegate_to": ["coder"], "permissions": permissions}
        self.store.sessions.create_session(session_value(LEAD, options=options))
        driver.submit(LEAD, "root", **run)
        self.lead = driver.start(LEAD)
        self.add_child("parser")
        self.child = self.read_child().session.id

    def call(self, tool, *, by=None, key=None, **arguments):
        started = by or self.lead
        scope = ParentScope(self.store, fence_of(started), self.rules, started.session)
        return SessionTools(self._services, key or f"call-{next(self._calls)}", scope).run(tool, arguments)

    def add_child(self, name, meanwhile=lambda: None):
        delegate = partial(self.call, "delegate", by=self.lead, key=name, name=name, task="Parse.")
        assert [delegate(), delegate()] == [Pending("w.1"), Pending()]
        [command] = self.store.commands.take_commands("w.1")
        self.store.delegation.answer_request(command.id, {"files": None})
        meanwhile()
        delegate()

    def delegate(self, task="Parse.", key=None, files=None):
        call = partial(self.call, "delegate", name="parser", task=task, key=key or f"call-{next(self._calls)}")
        if not isinstance(result := call(), Pending):
            return result
        self.store.delegation.answer_request(self.store.commands.take_commands("w.1")[-1].id, {"files": files})
        return call()

    def read_child(self):
        [child] = self.store.delegation.list_children("default", LEAD)
        return child

    def finish_task(self, reply="Parsed.", status=RunStatus.COMPLETED, change=CHANGE):
        started = self.driver.start(self.child)
        outcome = Outcome(status, reply, report=RunReport(session_diff=change))
        self.store.attempts.settle([Settlement(fence_of(started), outcome)])
        return started.run

    def count_tasks(self):
        return len(self.driver.behind.query("SELECT id FROM runs WHERE session_id = ?", self.child))

    def recover_lead(self):
        self.driver.recover(self.driver.owner(LEAD))
        self.lead = self.driver.start(LEAD)

    def start_next_prompt(self, status=RunStatus.COMPLETED):
        self.driver.settle(self.lead, status)
        self.driver.submit(LEAD)
        self.lead = self.driver.start(LEAD)


def build_services(driver):
    ports = {"store": driver.store, "broker": Scripted(notify_workers=[None], check=[Unavailable("down")])}
    submitter = RunSubmitter(
        **ports, telemetry=NullTelemetry(), epoch=None, commit=lambda runs: driver.send(*runs), watch_events=None
    )
    unused = dict.fromkeys(("blobs", "mailboxes", "agents", "home_retention"))
    return ToolServices(
        **ports, **unused, clock=SystemClock(), ids=SystemIds(), rules=AdmissionRules(), submitter=submitter
    )


@pytest.fixture
def team(store_driver):
    return Team(store_driver)


def test_recovered_lead_repeats_neither_an_open_nor_a_completed_task(team):
    team.recover_lead()
    assert "has this task already" in team.delegate()
    team.finish_task()
    assert team.delegate().endswith("Parsed.")
    assert team.count_tasks() == 1


@one_dialect
@pytest.mark.parametrize("case", ["same attempt", "next prompt", "failed task", "other text", "later work"])
def test_task_is_given_again_unless_it_replays_a_completed_one(team, case):
    team.finish_task(status=RunStatus.FAILED if case == "failed task" else RunStatus.COMPLETED)
    if case == "next prompt":
        team.start_next_prompt()
    elif case != "same attempt":
        team.recover_lead()
    if case == "later work":
        team.delegate("Undo it.")
        team.finish_task()
    before = team.count_tasks()
    for _ in range(2):
        team.delegate("Test." if case == "other text" else "Parse.")
    assert team.count_tasks() == before + 1


@one_dialect
def test_late_repeat_of_a_call_gives_no_second_task(team):
    team.finish_task()
    team.delegate(key="parser")
    assert team.count_tasks() == 1


def test_applied_change_lapses_when_a_later_task_has_started_from_newer_files(team):
    team.finish_task()
    team.store.delegation.record_applied(team.read_child(), CHANGE.digest)
    for number in range(12):
        team.delegate(f"Part {number}.", files={"tree": f"tree{number}", "blob": f"blob{number}", "directory": ""})
        assert team.read_child().applied == (CHANGE.digest if number == 0 else None)
        team.finish_task(change=DiffSummary(files=0, base="tree0"))
    child = team.read_child()
    assert (child.has_unapplied_change, find_base(child)) == (False, {"tree": "tree0", "blob": "blob0"})
    assert len(child.session.options["delegated"]["earlier"]) == 10


def test_lead_hears_once_of_a_held_child_and_can_limit_its_wait(team):
    team.store.pauses.pause_group(Group(GroupKind.WORKSPACE, "default"), by="admin", reason="upgrade")
    assert "parser cannot start (paused): " in team.call("wait")
    team.store.pauses.resume_group(Group(GroupKind.WORKSPACE, "default"), by="admin")
    team.store.message_waits.report_hold(fence_of(team.lead), team.read_child().run.id, "A repeat.")
    wait = partial(team.call, "wait", key="limited", seconds="3600")
    assert [wait(), wait()] == [Pending("w.1"), Pending()]
    age(team.driver, DAY, "run_steps.at")
    assert wait() == Pending("w.1")
    [step] = team.store.steps.get_open_waits(["root"]).values()
    team.store.questions.resume_answered("w.1", [(fence_of(team.lead), step.number)])
    assert [wait(), wait()] == [TIME_IS_UP] * 2
    assert team.call("wait", seconds="3600") == Pending("w.1")


@one_dialect
def test_task_has_the_leads_recovery_rules(store_driver):
    task = Team(store_driver, recovery_strategy="fail", recovery_max_attempts=0).read_child().run
    assert (task.parent_run_id, task.recovery_strategy, task.recovery_max_attempts) == ("root", "fail", 0)


def test_lost_attempt_can_use_no_tool_and_takes_no_result(team):
    lost = team.lead
    team.finish_task()
    with pytest.raises(Conflict, match="has ended"):
        team.add_child("second", meanwhile=team.recover_lead)
    calls = {"delegate": {"name": "parser", "task": "Test."}, "apply": {"name": "parser"}, "wait": {}}
    for tool, arguments in calls.items():
        with pytest.raises(Conflict, match="has ended"):
            team.call(tool, by=lost, **arguments)
    assert team.read_child().state == "idle"
    assert team.call("wait").endswith("Parsed.")


@one_dialect
def test_lead_gets_no_child_beyond_its_limit(team):
    team.rules = ChildRunRules(ChildBounds(in_all=1))
    with pytest.raises(Conflict, match="at most 1 sessions"):
        team.add_child("second")


def test_result_is_repeated_only_until_a_run_completes_with_it(team):
    team.finish_task()
    for interrupt in (team.recover_lead, partial(team.start_next_prompt, RunStatus.FAILED), team.start_next_prompt):
        key = f"{team.lead.run.id}-{team.lead.run.attempt}"
        assert [team.call("wait", key=key).count("Parsed.") for _ in range(2)] == [1, 1]
        assert team.call("wait") == NO_WORK
        interrupt()
    assert team.call("wait") == NO_WORK


def test_lost_child_is_reported_and_so_is_its_requeue(team):
    task = team.driver.start(team.child).run
    team.driver.recover(team.driver.owner(team.child), RecoveryAction.QUARANTINE)
    assert "did not finish (failed: worker_lost" in team.call("wait")
    with pytest.raises(Conflict, match="no change of parser is stored"):
        team.call("apply", name="parser")
    team.store.requeues.requeue_runs([task.id], None, by="alice")
    team.finish_task()
    assert team.call("wait").endswith("Parsed.")


@one_dialect
def test_long_results_come_in_order_and_none_is_dropped(team):
    team.delegate("Test.")
    team.finish_task("a" * 20_000)
    team.finish_task("Tested.")
    assert team.call("wait").endswith("aaa")
    assert team.call("wait").endswith("Tested.")


def test_lead_waits_for_a_child_with_a_task_or_an_unread_message(team):
    states = [team.read_child().state]
    started = team.driver.start(team.child)
    states.append(team.read_child().state)
    assert team.call("wait", by=started) == Pending("w.1")
    assert team.driver.owner(team.child).awaits_agents
    with pytest.raises(Conflict, match="Nobody is working"):
        team.call("wait")
    AgentMail(team.driver, team.child).send("Tabs.")
    assert [*states, team.read_child().state] == ["working"] * 3
    assert [team.call("wait"), team.call("wait")] == [Pending("w.1"), Pending()]


@one_dialect
@pytest.mark.parametrize("has_next_task", [False, True])
def test_child_does_not_wait_with_another_task_or_without_its_lead(team, has_next_task):
    started = team.driver.start(team.child)
    if has_next_task:
        team.delegate("Test.")
    else:
        team.driver.recover(team.driver.owner(LEAD), RecoveryAction.FAIL)
    assert "End your turn" in team.call("wait", by=started)


@one_dialect
@pytest.mark.parametrize(("end", "status"), [("failed", "cancelled"), ("timed_out", "cancelled"), ("lost", "queued")])
def test_failed_lead_stops_its_children_unless_it_lost_its_worker(team, end, status):
    if end == "lost":
        team.driver.recover(team.driver.owner(LEAD), RecoveryAction.QUARANTINE)
    else:
        team.driver.settle(team.lead, RunStatus(end))
    team.store.cancellations.cancel_descendants(["root"])
    assert team.read_child().run.status == status


@one_dialect
@pytest.mark.parametrize("level", ["read_only", "plan", "ask", "edit", "all"])
def test_apply_needs_a_finished_child_and_stays_within_the_leads_level(store_driver, level):
    team = Team(store_driver, level)
    with pytest.raises(Conflict, match="has not finished"):
        team.call("apply", name="parser")
    team.finish_task()
    if level == "read_only":
        with pytest.raises(Forbidden):
            team.call("apply", name="parser")
    else:
        team.call("apply", name="parser")
        assert [each.data["unrestricted"] for each in team.store.commands.take_commands("w.1")] == [level == "all"]


@one_dialect
def test_apply_reports_no_success_for_an_uncaptured_change_or_a_silent_worker(team):
    apply = partial(team.call, "apply", key="apply", name="parser")
    team.finish_task(change=DiffSummary(files=0))
    assert apply() == "parser has changed no files."
    team.delegate()
    team.finish_task(change=DiffSummary(error="too large"))
    assert apply() == Pending("w.1")
    age(team.driver, DAY, "worker_commands.at")
    with pytest.raises(Conflict, match="did not answer"):
        apply()


def test_retention_keeps_the_leads_run_until_its_child_is_deleted(team, tmp_path):
    """That run's blobs have the files that the child started from."""

    def expire():
        age_all(team.driver, 4000 * DAY)
        for _ in range(2):
            prune(team.driver, DirectoryBlobs(tmp_path))

    team.finish_task()
    team.start_next_prompt()
    expire()
    assert (team.count_tasks(), team.driver.run("root").status) == (0, "completed")
    with pytest.raises(Conflict, match="no change of parser is stored"):
        team.call("apply", name="parser")
    team.store.sessions.close_session(team.child, None)
    expire()
    with pytest.raises(NotFound):
        team.driver.run("root")


def test_only_the_children_of_a_closed_lead_are_closed(team):
    delegation = team.store.delegation
    delegation.add_child("key:editor", "parser", session_value("of-key"), None)
    team.driver.settle(team.lead)
    assert delegation.list_children_to_close(None) == []
    team.store.sessions.close_session(LEAD, None)
    assert [delegation.list_children_to_close(each) for each in (None, LEAD, "s1")] == [[team.child], [team.child], []]


def test_name_and_result_belong_to_one_key_in_one_workspace(store_driver):
    def add(session, lead="key:a", workspace="default"):
        return store.delegation.add_child(lead, "parser", session_value(session, workspace_id=workspace), None)

    store = store_driver.store
    store.access.create_workspace("shop", "shop", weight=1, max_active_runs=None, max_queued_runs=None)
    assert [add("a"), add("b"), add("c", "key:b"), add("d", workspace="shop")] == ["a", "a", "c", "d"]
    with pytest.raises(NotFound):
        store.sessions.get_session("b", None)
    for reply in ("First.", "Second."):
        store_driver.submit("a")
        store_driver.settle(store_driver.start("a"), output=reply)
    take = store.delegation.take_result
    assert (take("shop", "key:a"), take("default", "key:b")) == (None, None)
    assert [take("default", "key:a").split()[-1] for _ in range(2)] == ["First.", "Second."]
    assert take("default", "key:a") is None
    store.sessions.close_session("a", None)
    assert (store.delegation.list_children("default", "key:a"), add("e")) == ([], "e")
