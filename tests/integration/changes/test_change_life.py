"""Take changes of one name in two workspaces through random histories, and compare them with a model.

Each pass appends two lines to a file. After every step, the server has exactly the whole passes that somebody has asked
to publish, and the table has the model's state. Real workers run each step, so a failure is not shrunk.
"""

import itertools
import random

import pytest

from tests.support import eventually
from tests.support.agents.scripted_agent import failure, hold
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.change_world import NAME, results

pytestmark = [pytest.mark.expensive, pytest.mark.timeout(900)]

STEPS = ("preview", "propose", "fail", "lose_worker", "fire", "fail_firing", "repeat_earlier")
STEPS += ("publish", "requeue", "break_ci", "stop", "prune", "commit_as_person", "close")


class Team:
    """One workspace and its model. `failed` has a failed last pass, and whether it was to be published."""

    def __init__(self, world, name, agent, chance):
        self.world, self.name, self.agent, self.chance = world, name, agent, chance
        self.client = world.client
        self.scope = {"workspace": self.client.create_workspace(name)["id"]}
        self.client.set_secret("TOKEN", "dummy-forge-token", **self.scope)
        self.hosted = world.add(name, watch={}, **self.scope)
        world.add(f"other{name}", **self.scope)
        self.client.start_change(NAME, "true", repositories=f"other{name}", session={"agent": agent}, **self.scope)
        self.settle()
        run = {"input": self.write("weekly"), "publish": {"pull_request": True}}
        session = {"agent": agent, "repository": name}
        self.schedule = self.client.create_schedule("s", "@weekly", run=run, session=session, change=NAME, **self.scope)
        self.numbers = itertools.count()
        self.begin()

    def begin(self):
        self.passes, self.published, self.persons = [], [], set()
        self.failed, self.is_stopped = None, False
        self.start(publishes=True, pattern=self.name)

    def write(self, label, *, is_whole=True):
        """An agent knows its unfinished turn, and removes that turn's line. A script does not."""
        tidy = "touch log; sed -i '${/begin/d}' log; " * (self.agent == AGENT)
        return f"{tidy}echo begin {label} >> log" + f"; echo end {label} >> log" * is_whole

    def request(self, label, *, publishes, pattern=None):
        fields = {"session": {"agent": self.agent}, "run": {"publish": {"pull_request": True}} if publishes else {}}
        selected = pattern or f"{self.name}*"
        return results(self.client.start_change(NAME, self.write(label), repositories=selected, **fields, **self.scope))

    def start(self, *, publishes, label=None, pattern=None):
        label = label or f"p{next(self.numbers)}"
        self.request(label, publishes=publishes, pattern=pattern)
        self.complete(label, publishes)

    def complete(self, label, publishes):
        self.passes, self.failed = [*self.passes, label], None
        self.published = self.passes if publishes else self.published

    def interrupt(self, label, ending):
        self.world.site.agent.will([self.write(label, is_whole=False), ending])

    @property
    def blocks_schedule(self):
        return self.passes != self.published or (self.failed is not None and self.failed[0] != "weekly")

    def preview(self):
        self.start(publishes=False)

    def propose(self):
        self.start(publishes=True)

    def repeat_earlier(self):
        if self.passes[0] != self.passes[-1]:
            self.start(publishes=True, label=self.passes[0])

    def fail(self):
        label, publishes = self.failed = f"p{next(self.numbers)}", self.chance.random() < 0.5
        self.interrupt(label, failure("exit_nonzero"))
        self.request(label, publishes=publishes)

    def lose_worker(self):
        label = f"p{next(self.numbers)}"
        self.interrupt(label, hold)
        self.world.site.agent.will(self.write(label))
        self.start(publishes=True, label=label)
        self.world.lose_worker(keeps_disk=self.chance.random() < 0.5)

    def fire(self):
        self.client.trigger_schedule(self.schedule["id"])
        if not self.blocks_schedule:
            self.complete("weekly", True)

    def fail_firing(self):
        if not self.blocks_schedule:
            self.interrupt("weekly", failure("exit_nonzero"))
            self.failed = "weekly", True
        self.client.trigger_schedule(self.schedule["id"])

    def publish(self):
        self.client.publish_change(NAME, title="Title", **self.scope)
        self.published = self.published if self.failed else self.passes

    def requeue(self):
        if self.failed:
            self.world.site.agent.will(self.write(self.failed[0]))
            self.complete(*self.failed)
        self.client.requeue_change(NAME, **self.scope)
        self.is_stopped = False

    def break_ci(self):
        self.hosted.fail_check()

    def stop(self):
        self.client.stop_change(NAME, **self.scope)
        self.is_stopped = True

    def prune(self):
        before = self.settle()
        self.world.prune()
        assert self.settle() == before
        assert self.client.session_diff(before["diff_session_id"])

    def commit_as_person(self):
        self.persons.add(name := f"person{next(self.numbers)}")
        self.hosted.on(self.hosted.pulls[-1].branch, f"echo > {name}")

    def close(self):
        self.client.close_change(NAME, repositories=self.name, discard=True, **self.scope)
        self.request("unrelated", publishes=True)
        self.client.trigger_schedule(self.schedule["id"])
        assert (self.settle()["state"], self.hosted.pulls[-1].state) == ("closed", "closed")
        self.begin()

    def settle(self):
        def read():
            rows = {each["repository"]: each for each in self.client.change(NAME, **self.scope)["items"]}
            return all(each["state"] not in ("queued", "working") for each in rows.values()) and rows

        return eventually(read, within=120, every=0.2).get(self.name)

    def verify(self):
        row, branch = self.settle(), self.hosted.pulls[-1].branch
        assert self.hosted.read(branch, "log") == "".join(f"begin {each}\nend {each}\n" for each in self.published), row
        assert self.persons <= self.hosted.files(branch)
        state = "failed" if self.failed else "open" if self.passes == self.published else "ready"
        assert (row["state"], "repairs are stopped" in (row["note"] or "")) == (state, self.is_stopped), row
        assert ("repairs wait" in (row["note"] or "")) == (state != "open" and not self.is_stopped), row


def follow(world, seed, agent_steps):
    chance = random.Random(seed)
    world.repair = "echo repaired >> fix"
    world.site.start_worker()
    teams = []
    for name, agent in (("scripts", "shell"), ("prompts", AGENT)):
        teams.append(Team(world, name, agent, chance))
        teams[-1].settle()
    plan = [(team, step) for team, steps in zip(teams, (STEPS, agent_steps), strict=True) for step in steps]
    chance.shuffle(plan)
    for team, step in plan:
        print(team.name, step)
        getattr(team, step)()
        team.settle()
        world.poll()
        for each in teams:
            each.verify()


LONG = pytest.param(1, STEPS, marks=[pytest.mark.system, pytest.mark.release])


@pytest.mark.parametrize(("seed", "agent_steps"), [(1, ("preview", "break_ci", "fire")), LONG])
def test_server_has_only_whole_approved_passes_and_the_table_matches_it(world, seed, agent_steps):
    follow(world, seed, agent_steps)
