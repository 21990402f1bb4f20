"""Test what a cancel, a drain, a sleep and a lost lease do in each phase, and what the next attempt gets."""

import re
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from oah.cli.doctor.files import examine_files
from oah.core.model.providers.usage import Usage
from oah.core.model.storage.checkpoint import Approval, TurnProgress
from oah.core.policy.runs.continuation import NOTICE_START, TRANSCRIPT_LAG, WAKE_START
from oah.errors import AgentError, LeaseError, Unavailable
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, CALL, failure, hold, reply
from tests.support.harnesses.attempts import AGENT
from tests.support.mocks.git_server import BRANCH

pytestmark = pytest.mark.expensive

EDIT = "echo > new"
OFTEN = {"checkpoint": timedelta(milliseconds=60)}


def hold_in(site, phase):
    """Submit a run that publishes, and return it with the turn or command at which it is held."""
    site.open_session(repository=site.repository(setup="true", check="true"))
    site.commands.will(*{"setup": [hold], "check": [[], hold]}.get(phase, []))
    site.agent.will(*{"turn": [[EDIT, hold]], "describe": [EDIT, ["echo > stray", hold]]}.get(phase, [EDIT]))
    run = site.submit(publish={})
    return run, (site.commands if phase in ("setup", "check") else site.agent).await_hold()


def await_checkpoints(worker, count=2):
    """Wait for a checkpoint that began after this call."""
    before = worker.store.calls.count("record_checkpoint")
    eventually(lambda: worker.store.calls.count("record_checkpoint") > before + count)


@pytest.mark.parametrize("phase", ["setup", "turn", "check", "describe"])
def test_drained_run_is_finished_elsewhere_without_repeating_its_prompt(site, phase):
    run, held = hold_in(site, phase)
    site.worker.drain()
    assert (site.server.head(), bool(held.program.closes)) == (None, True)
    site.start_worker()
    assert (site.result(run)["output"], site.server.changes(), site.agent.texts.count("Work.")) == ("Done.", {"new"}, 1)
    assert [each["reason"] for each in site.client.attempts(run)] == ["first", "released"]
    assert b"b/new" in site.client.diff(run)
    notices = [turn for turn in site.agent.turns if turn.request.continues]
    assert [turn.text.startswith(NOTICE_START) for turn in notices] == [True] * (phase == "turn")


@pytest.mark.parametrize("phase", ["setup", "turn", "check", "describe"])
def test_attempt_that_loses_its_lease_stops_its_programs_and_writes_nothing(site, phase):
    run, held = hold_in(site, phase)
    blobs, files = set(site.resources.blobs.keys()), set(Path(held.spec.cwd).iterdir())
    site.worker.lose_leases()
    site.worker.await_empty()
    assert all(each.closes for each in (*site.agent.programs, *site.commands.programs))
    assert (set(site.resources.blobs.keys()), set(Path(held.spec.cwd).iterdir())) == (blobs, files)
    assert (site.client.run(run)["status"], site.server.head()) == ("queued", None)
    assert not {"settle", "release"} & set(site.worker.store.calls)


def test_attempt_that_is_fenced_in_a_later_turn_saves_nothing(site):
    def fail_once_stopped(turn):
        hold(turn)
        raise LeaseError("fenced")

    site.open_session(repository=site.repository())
    site.agent.will(EDIT, ["echo > stray", fail_once_stopped])
    run = site.submit(publish={})
    site.agent.await_hold()
    blobs = set(site.resources.blobs.keys())
    site.worker.lose_leases()
    eventually(lambda: not site.worker.process.capacity.slots.working)
    assert (site.status(run), set(site.resources.blobs.keys())) == ("queued", blobs)


@pytest.mark.parametrize("phase", ["setup", "turn", "check"])
def test_cancelled_run_publishes_nothing(site, phase):
    run, _ = hold_in(site, phase)
    site.client.cancel(run)
    assert (site.result(run)["status"], site.server.head()) == ("cancelled", None)


def test_waiting_run_is_cancelled_without_an_answer(site):
    site.agent.will(ASK)
    run = site.await_question(site.submit())
    site.client.cancel(run)
    assert (site.result(run)["status"], len(site.agent.turns)) == ("cancelled", 1)


def test_wait_after_a_drain_leaves_out_the_time_that_the_run_has_worked(site):
    run, _ = hold_in(site, "turn")
    started_at = site.client.run(run)["started_at"]
    site.worker.drain()
    assert site.client.run(run)["queued_at"] >= started_at > site.client.run(run)["created_at"]


def test_drain_can_fail_the_run_and_still_saves_its_files(site):
    site.agent.will([EDIT, hold])
    run = site.submit()
    site.agent.await_hold()
    site.worker.drain(then="fail")
    assert (site.result(run)["code"], site.client.download_file(site.session, "new")) == ("worker_drained", b"\n")


@pytest.mark.parametrize(
    ("untouched", "fields", "then", "status"),
    [
        ([True, True], {}, None, "queued"),
        ([False, True], {}, None, "failed"),
        ([True, False], {}, None, "failed"),
        ([False, False], {}, "requeue", "queued"),
        ([True, True], {"recovery": {"strategy": "fail"}}, None, "queued"),
        ([False, True], {"recovery": {"strategy": "fail"}}, None, "failed"),
    ],
)
def test_drain_releases_a_waiting_run_only_if_its_tool_cannot_have_acted(site, untouched, fields, then, status):
    site.start_worker(rules={"sleep": timedelta(0)})
    site.agent.will(ASK)
    run = site.await_question(site.submit(**fields))
    [agent] = site.agent.programs
    agent.is_question_untouched = lambda: untouched[bool(agent.closes)]
    site.worker.drain(then=then)
    assert site.client.run(run)["status"] == status
    assert agent.closes[0] == timedelta(0), "the keys of a quit command could answer the question"


@pytest.mark.parametrize(
    ("opening", "action", "reason"),
    [
        (AgentError("late", code="deadline_passed"), [], "released"),
        (Unavailable("lost", code="host_lost"), [], "recovered"),
        (None, failure("host_away"), "released"),
        (None, LeaseError("fenced"), "recovered"),
    ],
)
def test_workers_fault_does_not_fail_the_run(site, opening, action, reason):
    site.agent.openings.append(opening)
    site.agent.will(action)
    result = site.run()
    assert (result["status"], site.client.attempts(result["id"])[1]["reason"]) == ("completed", reason)
    assert sum(each.warm for each in site.agent.programs) == 1


def test_unkillable_agent_holds_its_session_and_cordons_the_worker(site):
    site.agent.will([lambda turn: setattr(turn.program, "is_killable", False), reply(keep_warm=False)])
    assert site.run()["code"] == "agent_unkillable"
    assert site.client.run(site.submit())["wait_reason"]["code"] == "session_held"
    eventually(lambda: site.client.worker(site.worker.id)["cordoned"])


@pytest.mark.journey
def test_approval_applies_only_to_the_continued_turn_which_sees_no_new_commits(site):
    site.open_session(repository=site.repository(check="cat fixed"))
    site.agent.will([EDIT, ASK], f"! git rev-parse -q --verify origin/{BRANCH}", "echo > fixed")
    run = site.await_sleep(site.submit(publish={}))
    assert (site.agent.programs[0].closes[0], site.client.run(run)["status"]) == (timedelta(0), "waiting_tool")
    site.server.git("push", "-q", "origin", f"main:{BRANCH}")
    site.server.on(BRANCH, "echo > theirs")
    site.worker.stop()
    site.answer(run, "yes")
    site.start_worker()
    assert (site.result(run)["status"], site.server.changes()) == ("completed", {"new", "fixed", "theirs"})
    assert [turn.request.approval for turn in site.agent.turns] == [None, Approval(CALL, "1"), None, None]
    woken = site.agent.turns[1]
    assert (woken.text.startswith(WAKE_START), woken.files) == (True, {"app", "new"})


@pytest.mark.parametrize("reason", ["busy", "viewer", "message", "command", "strategy", "retry"])
def test_run_that_could_not_continue_after_a_sleep_stays_awake(site, reason):
    fields = {
        "command": {"command": True},
        "strategy": {"recovery": {"strategy": "fail"}},
        "retry": {"max_retries": 1, "retry": {"on": ["wait_timeout"]}},
    }
    worker = site.start_worker(has_viewer=lambda _: reason == "viewer")
    site.open_session(wake="lazy")
    if reason == "message":
        site.client.send_to_session(site.session, "Hello.")
    site.agent.will(ASK)
    run = site.await_question(site.submit(**fields.get(reason, {})))
    site.agent.programs[0].only_call = None if reason == "busy" else CALL
    worker.skip(600)
    worker.await_pass("waiting")
    site.answer(run, "1")
    assert (site.result(run)["status"], site.agent.turns[1].answer) == ("completed", "1")


def test_refusal_reaches_the_agent_before_any_message(site):
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    site.client.send_to_session(site.session, "Hello.")
    site.answer(run, "no")
    site.result(run)
    assert [each["data"]["label"] for each in site.client.audit(action="run.answered", actor="me")] == ["No"]
    assert ("has refused" in site.agent.texts[1], site.agent.turns[1].request.approval) == (True, None)


def test_approval_is_dropped_if_the_directory_may_lack_the_agents_changes(site):
    site.open_session(cwd=str(site.root / "project"))
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    site.worker.stop()
    site.answer(run, "yes")
    site.start_worker()
    site.result(run)
    assert ("may lack changes" in site.agent.texts[1], site.agent.turns[1].request.approval) == (True, None)


@pytest.mark.parametrize("cause", ["timer", "drain"])
def test_approval_survives_a_move_if_a_call_ended_just_before_the_question(site, cause):
    first = site.start_worker(rules=OFTEN)
    site.agent.will([EDIT, lambda _: await_checkpoints(first), ASK])
    run = site.await_question(site.submit())
    if cause == "drain":
        site.client.drain(first.id)
        first.await_empty()
    else:
        site.await_sleep(run)
    first.stop()
    site.answer(run, "yes")
    site.start_worker()
    assert (site.result(run)["warnings"], site.agent.turns[1].request.approval) == ([], Approval(CALL, "1"))


def test_approval_is_dropped_with_a_warning_if_the_checkpoint_is_older_than_the_sleep(site):
    def lose_later_checkpoints(_):
        await_checkpoints(first)
        first.store.broken.add("record_checkpoint")

    first = site.start_worker(rules=OFTEN)
    site.agent.will([lose_later_checkpoints, ASK])
    run = site.await_sleep(site.submit())
    first.stop()
    site.answer(run, "yes")
    site.start_worker()
    [warning] = site.result(run)["warnings"]
    assert ("did not get the answer" in warning, site.agent.turns[1].request.approval) == (True, None)


def test_approval_outlasts_database_outages_during_the_wake(site):
    site.agent.will(ASK)
    run = site.await_sleep(site.submit())
    store = site.worker.store
    store.calls.clear()
    store.broken |= {"list_limits", "list_steps"}
    site.answer(run, "yes")
    for query in ("list_limits", "list_steps"):
        eventually(lambda query=query: store.calls.count(query) > 1)
        store.broken.remove(query)
    assert site.result(run)["status"] == "completed"
    assert site.agent.turns[1].request.approval == Approval(CALL, "1")


@pytest.mark.release
def test_lost_turn_continues_from_its_checkpoint_which_may_lack_the_last_calls(site):
    def spend(turn):
        turn.request.progressed(TurnProgress(answered=True, usage=Usage(input_tokens=2)))

    first = site.start_worker(rules=OFTEN)
    site.agent.will([EDIT, spend, hold], reply(usage=Usage(input_tokens=1)))
    run = site.submit()
    site.agent.await_hold()
    await_checkpoints(first)
    first.lose_leases()
    lost_at = datetime.now(UTC)
    site.start_worker()
    assert (site.result(run)["usage"]["input_tokens"], site.agent.turns[1].files) == (3, {"new"})
    saved_at = datetime.fromisoformat(site.client.attempts(run)[1]["continued_from"]["checkpoint_at"])
    assert saved_at <= lost_at - TRANSCRIPT_LAG / 2


@pytest.mark.parametrize("is_lost", [False, True])
def test_failed_checkpoint_shows_at_once_and_outlasts_the_worker(site, is_lost):
    def codes(document):
        return [each["code"] for each in document["file_warnings"]]

    worker = site.start_worker(rules=OFTEN)
    site.agent.will(hold)
    run = site.submit()
    turn = site.agent.await_hold()
    await_checkpoints(worker)
    worker.blobs.off()
    await_checkpoints(worker)
    assert codes(site.client.run(run)) == ["checkpoint_failed"]
    assert [(each.check, each.level) for each in examine_files(site.client)] == [("files_not_saved", "error")]
    assert "oah_session_archive_failures_total 1.0" in site.client.metrics()
    if is_lost:
        worker.lose_leases()
        site.start_worker()
    else:
        worker.blobs.on()
        eventually(lambda: not codes(site.client.session(site.session)))
        turn.released = True
    result = site.result(run)
    assert (codes(result), codes(site.client.session(site.session))) == (["checkpoint_failed"] * is_lost, [])
    assert [each.partition(":")[0] for each in result["warnings"]] == ([] if is_lost else ["a checkpoint failed"])


def test_files_that_an_outage_left_unsaved_are_saved_before_the_worker_exits(site):
    worker = site.start_worker(rules={"heartbeat": timedelta(hours=1)})
    site.agent.will([EDIT, lambda _: worker.blobs.off()])
    assert [each["code"] for each in site.run()["file_warnings"]] == ["files_not_saved"]
    worker.blobs.on()
    worker.stop()
    assert site.client.session(site.session)["file_warnings"] == []
    site.start_worker()
    assert (site.run()["file_warnings"], site.agent.turns[1].files) == ([], {"new"})


def test_files_are_saved_after_an_outage_while_their_agent_stays_warm(site):
    worker = site.start_worker()
    site.agent.will([EDIT, lambda _: worker.blobs.off()], "echo > second")
    assert [each["code"] for each in site.run()["file_warnings"]] == ["files_not_saved"]
    worker.blobs.on()
    eventually(lambda: not site.client.session(site.session)["file_warnings"])
    assert site.run()["file_warnings"] == []
    assert site.agent.turns[1].program is site.agent.turns[0].program
    worker.stop()
    site.start_worker()
    assert (site.run()["file_warnings"], site.agent.turns[2].files) == ([], {"new", "second"})


def leave_unsaved(site):
    """Stop a worker while the blob store still refuses its session's files, and return that worker."""
    worker = site.start_worker("kept")
    site.agent.will([EDIT, lambda _: worker.blobs.off()])
    assert [each["code"] for each in site.run()["file_warnings"]] == ["files_not_saved"]
    worker.process.stop(timedelta(0))
    assert worker.process.join(timedelta(seconds=90))
    return worker


def test_restarted_worker_saves_the_files_that_its_predecessor_left_unsaved(site):
    leave_unsaved(site).close()
    successor = site.start_worker("kept")
    eventually(lambda: not site.client.session(site.session)["file_warnings"])
    successor.stop()
    site.start_worker()
    assert (site.run()["file_warnings"], site.agent.turns[1].files) == ([], {"new"})


@pytest.mark.journey
def test_unsaved_directory_that_is_gone_is_not_saved_as_an_empty_one(site, caplog):
    leave_unsaved(site).close()
    shutil.rmtree(site.store.sessions.get_session(site.session, None).home.cwd)
    site.start_worker("kept")
    eventually(lambda: "stays unsaved" in caplog.text)
    assert [each["code"] for each in site.client.session(site.session)["file_warnings"]] == ["files_not_saved"]


def test_run_that_fell_asleep_during_an_outage_is_saved_in_the_background(site):
    worker = site.start_worker()
    site.open_session(repository=site.repository())
    site.agent.will([EDIT, lambda _: worker.blobs.off(), ASK], "git diff --quiet HEAD origin/main")
    run = site.await_sleep(site.submit())
    site.server.on("main", "echo > theirs")
    assert site.client.session(site.session)["file_warnings"]
    worker.blobs.calls.clear()
    eventually(lambda: worker.blobs.calls, description="a retry that fails")
    worker.blobs.on()
    eventually(lambda: not site.client.session(site.session)["file_warnings"])
    worker.stop()
    site.answer(run, "yes")
    site.start_worker()
    site.result(run)
    assert (site.agent.turns[1].files, site.agent.turns[1].request.approval) == ({"app", "new"}, Approval(CALL, "1"))


def test_agent_that_asks_just_as_a_drain_stops_it_gets_no_quit_command(site):
    site.agent.will(lambda turn: hold(turn) and ASK)
    run = site.submit()
    agent = site.agent.await_hold().program
    site.worker.drain()
    assert site.status(run) == "queued"
    assert agent.closes[1] == timedelta(0), "the first kill runs in the background, and may not have finished"


def test_work_for_a_message_is_saved_when_the_run_is_released(site):
    def leave(_):
        site.worker.broker.broken |= {"claim", "wait"}
        return failure("agent_exited")

    site.open_session(wake="lazy")
    for text in ("first", "second"):
        site.client.send_to_session(site.session, text)
    site.agent.will(EDIT, leave)
    run = site.submit()
    eventually(lambda: len(site.agent.turns) == 2)
    site.await_status(run, "queued")
    site.worker.stop()
    site.start_worker()
    site.result(run)
    assert site.agent.turns[-1].files == {"new"}


def test_failed_checkpoint_shows_its_age_but_no_secret(site):
    def age():
        return float(re.search(r"^oah_checkpoint_age_seconds (\S+)", site.client.metrics(), re.MULTILINE)[1])

    site.client.set_secret("DB", "larger than")
    site.open_session(env={"DB": {"secret": "DB"}})
    worker = site.start_worker(rules=OFTEN, settings={"limits": {"home_bytes": 1_000_000}})
    site.agent.will(["seq 400000 > ~/sdk", hold])
    run = site.submit()
    turn = site.agent.await_hold()
    await_checkpoints(worker)
    worker.skip(500)
    eventually(lambda: age() >= 500)
    assert site.store.activity.count_unsaved_sessions() == 1
    [warning] = site.client.run(run)["file_warnings"]
    assert "***" in warning["message"]
    Path(turn.spec.home, "sdk").unlink()
    eventually(lambda: age() < 500 and not site.store.activity.count_unsaved_sessions())


def test_agent_of_a_scheduled_session_ends_with_its_only_run(site):
    site.start_worker()
    site.client.create_schedule("nightly", "0 3 * * *", run={"input": "Work."}, session={"agent": AGENT})
    run = site.client.trigger_schedule("nightly")["run_id"]
    site.await_status(run, "completed")
    assert not site.store.owners.get_owners([site.store.runs.get_run(run, None).session_id])
