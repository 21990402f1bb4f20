"""Race falling asleep and waking with answers, cancels, timeouts, new runs, kills and the loss of Redis."""

import contextlib
import os
import random
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.sessions.session import HoldReason, Placement
from oah.core.model.storage.checkpoint import Approval
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.policy.runs.sleep import find_answer
from oah.errors import Conflict
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from oah.services.dispatch.settle import SettledSession
from tests.model.world import LANE

QUESTION = {"kind": "permission", "choices": [{"key": "1", "words": "Yes"}, {"key": "2", "words": "No"}]}
HOME = SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", snapshot="s1-2-x.checkpoint.snapshot")


class Scene:
    """One run that waits for an approval on worker w1."""

    def __init__(self, world, *, home=HOME, timeout=timedelta(days=1)):
        self.world, self.questions, self.session = world, world.store.questions, world.sessions[0]
        self.id = world.submit(self.session).run.id
        self.worker = self.start("w1")
        self.fence = self.worker.entries[self.session].fence
        world.store.conversations.record_files(self.fence, home, ())
        self.number = self.questions.record_questions([NewQuestion(self.fence, "k", "?", QUESTION, timeout)])[0].number
        self.after, self.answered, self.cancelled, self.slept = None, False, False, False

    @property
    def run(self):
        return self.world.store.runs.get_run(self.id, None)

    @property
    def place(self):
        return self.world.broker.get_leases(self.world.leaders[0].epochs.refresh(), [self.session])[0].place

    def start(self, name="w2"):
        worker = self.world.workers[name]
        worker.claim()
        worker.start()
        return worker

    def sleep(self):
        if self.worker.entries.pop(self.session, None) is not None:
            self.after = self.questions.record_sleep(self.fence, self.number, "digest")
            self.slept = self.after.applied

    def free(self):
        if self.slept and self.world.workers["w1"] is self.worker:
            with self.worker._epoch():
                self.worker._settle.place([SettledSession(self.session, self.fence.token, self.after)])

    def answer(self):
        with contextlib.suppress(Conflict):
            self.questions.answer_question(RunCaller(self.id, by="person"), self.number, "1")
            self.answered = True

    def resume(self):
        """Resume in SQL, as the claimer may while another thread already stops the agent."""
        self.questions.resume_answered(self.worker.id, [(self.fence, self.number)])

    def cancel(self):
        self.cancelled = self.run.attempt == 1  # A later attempt's simulated worker completes the run regardless.
        self.world.store.cancellations.cancel_runs([self.id], None, by="person")

    def submit(self):
        self.world.submit(self.session)

    def wake(self):
        self.world.lead(0, "wake_sleeping_runs")

    def kill_the_leader_while_it_wakes(self):
        self.world.leaders[0].broker.fails.add("ensure")
        self.wake()

    def kill_the_worker(self):
        self.world.kill("w1")

    def flush(self):
        self.world.flush()
        self.world.lead(0, "check_epoch")

    def pass_a_lease(self):
        self.world.advance(7)
        self.world.lead(0)

    def settle_everything(self):
        for _ in range(3):
            self.pass_a_lease()
            self.wake()
            worker = self.start()
            while entry := worker.entries.get(self.session):
                assert entry.fence.run_id == self.id or self.run.status.terminal, "a later run overtook the sleeper"
                worker.settle(self.session)
                self.start()


@pytest.mark.parametrize("seed", range(int(os.environ.get("SLEEP_SEEDS", "4"))))
def test_sleeping_run_ends_as_its_answer_or_cancel_says(make_world, seed):
    scene, chance = Scene(make_world(sessions=1)), random.Random(seed)
    rare = (scene.cancel, scene.resume, scene.kill_the_worker, scene.kill_the_leader_while_it_wakes, scene.flush)
    steps = [scene.answer, scene.submit, scene.wake, scene.start, *chance.sample(rare, 2)]
    chance.shuffle(steps)
    steps.insert(asleep_at := chance.randrange(4), scene.sleep)
    steps.insert(chance.randint(asleep_at + 1, len(steps)), scene.free)
    for step in steps:
        print(step.__name__)
        step()
        scene.world.check()
    if entry := scene.world.workers["w2"].entries.get(scene.session):
        scene.world.workers["w2"].settle(entry.fence.session_id)
    scene.settle_everything()
    run, recorded = scene.run, scene.world.store.runs.list_steps(scene.id)
    assert scene.world.sql.rows("SELECT id FROM runs WHERE ended_at IS NULL") == [] and not scene.world.held(
        scene.session
    )
    if scene.slept:
        assert (run.status, run.recovery_attempts) == ("cancelled" if scene.cancelled else "completed", 0)
        assert find_answer(recorded, 2).approval == Approval("digest", "1") if scene.answered else scene.cancelled
    else:
        assert find_answer(recorded, 2) is None
    assert find_answer(recorded, 3) is None


@pytest.mark.parametrize("portable", [True, False])
def test_sleeping_run_holds_no_lease_is_no_demand_and_is_never_recovered(make_world, portable):
    scene = Scene(make_world(sessions=1), home=replace(HOME, unsaved=not portable))
    for step in (scene.sleep, scene.free, scene.kill_the_worker, scene.flush, scene.submit, scene.start):
        step()
    assert scene.place is Placement.HELD
    scene.settle_everything()
    assert (scene.run.status, scene.run.recovery, scene.place) == ("waiting_tool", None, Placement.HELD)
    assert scene.world.store.owners.list_owners() == []
    assert scene.world.store.stats.count_runs_by_lane()[LANE].hostless == portable
    assert scene.questions.list_tied_workers() == (set() if portable else {scene.run.worker_id})
    assert scene.questions.get_open_question(RunCaller(scene.id)).number == scene.number
    with pytest.raises(Conflict, match="waiting for an answer"):
        scene.world.store.steps.resume_run(RunCaller(scene.id))
    assert scene.questions.wake_runs(limit=9, everyone=True) and scene.run.status == "queued"
    assert find_answer(scene.world.store.runs.list_steps(scene.id), 2) is None


def test_manual_requeue_of_another_run_keeps_the_sleepers_hold(make_world):
    scene = Scene(make_world(sessions=1))
    store, other = scene.world.store, scene.world.submit(scene.session).run.id
    store.cancellations.cancel_runs([other], None, by="person")
    scene.sleep()
    store.requeues.requeue(other, None, by="person")
    assert scene.world.held(scene.session)


def test_sleepers_session_is_not_claimed_in_a_loop_after_it_has_lost_its_hold(make_world):
    scene = Scene(make_world(sessions=1))
    for step in (scene.sleep, scene.free, scene.submit):
        step()
    scene.world.store.sessions.unhold_session(scene.session, None, HoldReason.BACKOFF)
    scene.flush()
    scene.pass_a_lease()
    assert scene.place is Placement.READY
    scene.start()
    assert scene.place is Placement.HELD
    scene.answer()
    scene.settle_everything()
    assert scene.world.sql.rows("SELECT id FROM runs WHERE status <> 'completed'") == []


@pytest.mark.parametrize("code", ["wait_timeout", "deadline_exceeded"])
def test_sleeping_run_times_out(make_world, code):
    world = make_world(sessions=1)
    scene = Scene(world, timeout=timedelta(0) if code == "wait_timeout" else timedelta(days=1))
    if code == "deadline_exceeded":
        world.sql.execute("UPDATE runs SET deadline_at = created_at")
    scene.sleep()
    scene.free()
    world.lead(0, "time_out_runs", "wake_sleeping_runs")
    assert (scene.run.status, scene.run.error.code, world.held(scene.session)) == ("timed_out", code, False)
    assert scene.place is Placement.IDLE


def test_approval_is_not_applied_again_after_the_woken_attempt_is_killed(make_world):
    scene = Scene(make_world(sessions=1))
    for step in (scene.sleep, scene.free, scene.answer, scene.wake, scene.start):
        step()
    scene.world.kill("w2")
    scene.settle_everything()
    assert (scene.run.status, scene.run.attempt) == ("completed", 3)
    assert find_answer(scene.world.store.runs.list_steps(scene.id), 3) is None
