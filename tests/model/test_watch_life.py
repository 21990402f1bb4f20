"""Issues with reviews give one session, pull request, run and comment each, whatever happens to the leader.

A seeded generator picks the steps at which the leader dies, loses a response, or stalls while another leader polls.
The steps are just before and just after each request to the forge and each write to SQL.
"""

import os
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from oah.core.model.sessions.session import SessionState
from oah.errors import InDoubt, Unavailable
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from tests.support.harnesses.watch_world import WatchWorld, comments
from tests.support.mocks.mock_forge import KINDS, MockForge, in_process

FULL = bool(os.environ.get("OAH_TEST_FULL"))
CASES = [(20, 0), *((4, seed) for seed in range(1, 19))] if FULL else [(3, seed) for seed in range(3)]
WRITES = ("save_thread", "submit_run", "begin_poll", "end_poll", "cancel_session")


class Killed(BaseException):
    """The leader died."""


class Faults:
    def __init__(self, world, generator):
        self.world, self.random, self.enabled, self.counts = world, generator, False, Counter()
        world.forge.hook = self.around_request
        parts = {
            "open": lambda repository: self.wrap(world.store.open(repository)),
            "cancellations": self.wrap(world.store.cancellations),
        }
        self.store = SimpleNamespace(**vars(world.store) | parts)

    def around_request(self, phase, method, path):
        # No design can prevent a duplicate if a leader stalls for minutes between its claim and its request.
        stall = 3 if (phase, method) == ("before", "POST") else 120
        self.strike(ConnectionResetError(), 0.004 if method == "GET" else 0.08, stall)

    def wrap(self, part):
        def guard(method):
            def call(*args, **kwargs):
                self.strike(Unavailable("SQL is down"), 0.02, 120)
                result = method(*args, **kwargs)
                self.strike(InDoubt("the commit's result is unknown"), 0.02, 3)
                return result

            return call

        methods = {name: getattr(part, name) for name in dir(part) if not name.startswith("_")}
        return SimpleNamespace(**{name: guard(each) if name in WRITES else each for name, each in methods.items()})

    def strike(self, error, chance, stall):
        if not self.enabled or self.random.random() > chance:
            return
        fault = self.random.choice(("kill", "error", "rival"))
        self.counts[fault] += 1
        if fault != "rival":
            raise Killed if fault == "kill" else error
        self.enabled = False
        self.world.clock.seconds += stall
        self.world.store.open(WatchRepository).wake(self.world.store.open(WatchRepository).list_watches(None)[0].id)
        self.world.new_leader()()
        self.enabled = True

    def poll(self):
        self.enabled = True
        try:
            self.world.poll()
        except Killed:
            self.world.leader = self.world.new_leader(self.store)
        except Unavailable:
            self.counts["survived"] += 1
        self.enabled = False


def live(world, repo, generator, number):
    """Yield between the steps of one issue's people and worker."""

    def find_session():
        return next((each for each in world.sessions() if each.labels["oah.issue"] == str(issue.number)), None)

    def work():
        while not (fence := world.start(session)):
            yield
        pull = world.publish(repo, fence)
        if generator.random() < 0.3:
            yield
        world.finish(fence, pull)
        return pull

    for _ in range(2 * number):  # A fault ends its poll, so more issues need more polls.
        yield
    issue = repo.open(f"Issue {number}")
    repo.comment(issue, "/oah forbidden", by="eve")
    repo.label(issue) if number % 2 else repo.comment(issue, "/oah go")
    while not (session := find_session()):
        yield
    pull = yield from work()
    repo.review(pull, lines=[("a.py", 1, f"first of {number}.")])
    yield
    repo.comment(pull, f"/oah second of {number}.")
    while f"second of {number}." not in "".join(run.input for run in world.runs(session) if run.status.terminal):
        yield from work()
    repo.check(pull.head, "tests", "failed", f"third of {number}.")
    yield from work()
    while len(comments(pull, "reply")) < len(world.runs(session)) - 1 and generator.random() < 0.5:
        yield
    repo.update(pull, state="merged")
    repo.update(issue, state="closed")


@pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("issues", "seed"), CASES)
def test_no_run_or_comment_is_lost_or_repeated(store, monkeypatch, issues, seed):
    generator = random.Random(seed)
    world = WatchWorld(store, in_process(MockForge(KINDS[seed % 3]), monkeypatch))
    repo, faults = world.forge.create(), Faults(world, generator)
    world.watch(repo)
    world.leader = world.new_leader(faults.store)
    lives = [live(world, repo, generator, number) for number in range(issues)]
    for _ in range(300):
        if not (lives := [each for each in lives if next(each, "over") != "over"]):
            break
        faults.poll()
    assert not lives, "a request was lost"
    faults.poll()
    world.poll(2, seconds=120)

    sessions = {int(each.labels["oah.issue"]): each for each in world.sessions()}
    assert len(sessions) == len(world.sessions()) == issues == len(repo.items) / 2
    for number, session in sessions.items():
        issue, runs = repo.items[number], world.runs(session)
        [pull] = [each for each in repo.items.values() if each.branch == f"oah/{session.id}"]
        prompts = "".join(each.input for each in runs)
        phrases = ("It is broken", "first of", "second of", "third of", "forbidden")
        assert [prompts.count(each) for each in phrases] == [1, 1, 1, 1, 0]
        replies = [text.split()[1] for item in (issue, pull) for text in comments(item, "reply")]
        assert replies == [f"oah:reply-{each.id}" for each in runs]
        assert [["done, because" in text for text in comments(each, "status")] for each in (issue, pull)] == [
            [True]
        ] * 2
        assert session.state is SessionState.CLOSED
    assert world.errors() == [] and faults.counts.total() >= issues
    assert store.open(ThreadRepository).list_active_threads(store.open(WatchRepository).list_watches(None)[0]) == []
