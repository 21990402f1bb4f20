"""Kill a worker and wipe its disk during a checkpoint, while runs fall asleep and while they wake.

Each kill hits an undisturbed run, and runs whose answer or cancel arrives just before it.
"""

import contextlib
import json

import psycopg
import pytest

from oah.adapters.sql.store import open_store
from oah.errors import Conflict
from oah.testing import processes
from tests.support.agents import continuing_agent
from tests.support.checks.saved_home import read_saved_home
from tests.support.harnesses.small_disks import WORKERS, small_disk_fleet, start_again
from tests.support.waiting import until_exists

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(420)]

BLOCKED_SAVES = "SELECT 1 FROM pg_locks WHERE relation = 'blob_chunks'::regclass AND NOT granted"


class Turn:
    """A run that writes two files, waits for its gate, and then asks to make a change outside the session."""

    def __init__(self, arena, directory, race):
        directory.mkdir(parents=True)
        self.arena, self.client, self.race = arena, arena.fleet.client, race
        self.gate, self.load_gate, self.loading = directory / "gate", directory / "load-gate", directory / "loading"
        self.effects, self.pid_file = directory / "effects", directory / "pid"
        before_load = f"touch {self.loading}; {until_exists(self.load_gate)}"
        self.session = arena.session(continuing_agent.NAME, env={"BEFORE_LOAD": before_load})
        commands = [
            f"echo one >> first; echo $PPID > {self.pid_file}",
            f"echo two > second; until [ -e {self.gate} ]; do date +%N > clock; sleep 0.2; done",
            f"{continuing_agent.ASK}echo deployed >> {self.effects}",
        ]
        self.id = arena.submit(self.session, json.dumps(commands))

    def has_checkpoint(self, store):
        saved = read_saved_home(store, self.session)
        return '"finished"' in saved and '"answered": true' in saved

    def is_asleep(self):
        row = self.arena.run(self.id)
        return (row["status"], row["claim_token"]) == ("waiting_tool", None)

    def is_stopped(self):
        return not processes.alive(int(self.pid_file.read_text()))

    def approve(self):
        with contextlib.suppress(Conflict):  # The run has an answer already, or no question.
            self.client.send_input(self.id, "yes")

    def disturb(self):
        if self.race == "cancel":
            self.client.cancel(self.id)
        elif self.race == "answer":
            self.approve()

    def advance(self):
        """Approve any question, and return whether the run has ended."""
        self.gate.touch()
        self.load_gate.touch()
        row = self.arena.run(self.id)
        if self.race != "cancel" and row["status"] == "waiting_tool":
            self.approve()
        return row["ended_at"] is not None

    def check(self):
        run, story = self.client.run(self.id), self.arena.story(self.id)
        if self.race == "cancel":
            assert (run["status"], self.effects.exists()) == ("cancelled", False), story
            return
        assert (run["status"], self.effects.read_text()) == ("completed", "deployed\n"), story
        assert self.client.attempts(self.id)[-1]["continued_from"], story
        assert [self.client.download_file(self.session, name) for name in ("first", "second")] == [b"one\n", b"two\n"]


class Scenario:
    """Turns on one worker, each with a checkpoint that has its first call."""

    def __init__(self, arena, directory, races):
        self.arena, self.url = arena, arena.server.url(arena.database)
        arena.only(WORKERS[0])
        self.turns = [Turn(arena, directory / race, race) for race in races]
        with contextlib.closing(open_store(self.url)) as store:
            self.wait(lambda turn: turn.has_checkpoint(store), "a checkpoint")

    def wait(self, condition, description):
        runs = [turn.id for turn in self.turns]
        self.arena.wait(lambda: all([*map(condition, self.turns)]), *runs, within=30, description=description)

    def open_gates(self):
        for turn in self.turns:
            turn.gate.touch()

    @contextlib.contextmanager
    def block_saves(self):
        with psycopg.connect(self.url) as connection:
            connection.execute("LOCK TABLE blob_chunks IN SHARE MODE")
            yield

    def kill(self):
        for turn in self.turns:
            turn.disturb()
        self.arena.fleet.kill(WORKERS[0])

    def finish(self):
        start_again(self.arena, WORKERS[0], lose_disk=True)
        self.arena.only(*WORKERS)
        self.wait(Turn.advance, "the runs end")
        for turn in self.turns:
            turn.check()


@pytest.fixture(scope="module")
def arena(postgres_server):
    settings = {"OAH_WORKER__CHECKPOINT_SECONDS": "1", "OAH_WORKER__SLEEP_SECONDS": "1"}
    # A run that is killed before it is asleep was lost while it waited, which only this strategy recovers.
    options = {"slots": 3, "recovery": "requeue_all"}
    with small_disk_fleet(postgres_server, prepare=continuing_agent.install, options=options, **settings) as arena:
        yield arena


def test_kill_during_a_checkpoint(arena, tmp_path):
    scenario = Scenario(arena, tmp_path, ["none", "cancel"])
    with scenario.block_saves():
        arena.wait(lambda: arena.sql(BLOCKED_SAVES), within=30, description="a checkpoint waits")
        scenario.kill()
    scenario.finish()


def test_kill_while_runs_fall_asleep(arena, tmp_path):
    scenario = Scenario(arena, tmp_path, ["none", "answer", "cancel"])
    with scenario.block_saves():
        scenario.open_gates()
        scenario.wait(Turn.is_stopped, "the agents are stopped")
        scenario.kill()
    scenario.finish()


def test_kill_while_runs_wake(arena, tmp_path):
    scenario = Scenario(arena, tmp_path, ["none", "answer", "cancel"])
    scenario.open_gates()
    scenario.wait(Turn.is_asleep, "the runs sleep")
    for turn in scenario.turns:
        turn.approve()
    scenario.wait(lambda turn: turn.loading.exists(), "the agents load their conversations")
    scenario.kill()
    scenario.finish()
    for turn in scenario.turns[:2]:  # The killed attempt has spent the approval, so the next one asks again.
        asked_in = [step["attempt"] for step in turn.client.steps(turn.id) if step["kind"] == "wait"]
        assert asked_in[:2] == [1, 3]
