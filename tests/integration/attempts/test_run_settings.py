"""Each attempt has the settings of the latest request up to its run, corrected by every later explicit update."""

import json
import random
from collections import Counter

import pytest

from oah.client import Client, KeyedSession
from oah.errors import Forbidden
from tests.support.agents.scripted_agent import ASK, failure, hold, reply
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.store_driver import RawDatabase

pytestmark = pytest.mark.expensive

KEY = "ticket-7"
RETRY = {"max_retries": 1, "retry": {"on": ["agent_exited"], "initial_seconds": 0.01}, "order": "skip_failed"}


class Conversation:
    """Sends random requests to one key. `expected` is the oracle, and knows nothing of how OAH stores settings."""

    def __init__(self, site, seed):
        self.site = site
        self.client = site.client
        self.random = random.Random(seed)
        self.latest = {}
        self.expected = {}
        self.accidents = {}
        self.wrong = []
        self.attempts = Counter()
        site.agent.default = self.attempt
        site.session = self.client.run(self.request())["session_id"]
        site.start_worker()
        self.drain()

    def draw(self):
        token = f"token-{self.random.randrange(1000)}"
        level = self.random.choice(["read_only", "all"])
        return {"permissions": level, "model": self.random.choice([None, "a", "b"]), "env": {"TOKEN": token}}

    def request(self, **fields):
        self.latest = self.draw() if self.random.random() < 0.8 or not self.latest else self.latest
        return self.submit(KeyedSession(KEY, AGENT, update=True, **self.latest), **fields)

    def follow(self, **fields):
        return self.submit(self.site.session, **fields)

    def submit(self, session, **fields):
        run = self.client.submit(session, "Work.", **fields)["id"]
        self.expected[run] = self.latest
        return run

    def attempt(self, turn):
        run, options = turn.request.run_id, turn.spec.options
        self.attempts[run] += 1
        seen = {
            "permissions": options["permissions"],
            "model": options.get("model"),
            "env": {"TOKEN": turn.env["TOKEN"]},
        }
        seen["may_delegate_edits"] = self.create_child(turn)
        wanted = {**self.expected[run], "may_delegate_edits": self.expected[run]["permissions"] == "all"}
        if seen != wanted:
            self.wrong.append((run, seen, wanted))
        accident = self.accidents.pop(run, reply())
        return accident(turn) if callable(accident) else accident

    def create_child(self, turn):
        with Client(self.site.command_env["OAH_API_URL"], turn.env["OAH_RUN_KEY"]) as inside:
            try:
                return bool(inside.create_session(permissions="edit"))
            except Forbidden:
                return False

    def drain(self):
        for run in self.expected:
            self.site.await_status(run, "completed")
        assert self.wrong == []

    def queue_several(self, accident):
        """Queue a few runs while the session is paused, and return the one that meets `accident`."""
        finished = list(self.expected)
        self.client.pause_session(self.site.session)
        queued = [finished.pop(self.random.randrange(len(finished)))]
        self.client.requeue(queued[0])
        for _ in range(3):
            on_busy = self.random.choice(["enqueue", "enqueue", "interrupt"])
            queued.append(self.random.choice([self.request, self.request, self.follow])(on_busy=on_busy, **RETRY))
        if finished:
            self.client.requeue(self.random.choice(finished))
        victim = self.random.choice(queued[1:])
        self.accidents[victim] = accident
        self.client.resume_session(self.site.session)
        return victim

    def retry(self):
        self.queue_several(failure("agent_exited"))

    def lose_worker(self):
        self.queue_several(hold)
        self.site.agent.await_hold()
        self.site.worker.lose_leases()
        self.site.start_worker()

    def sleep(self):
        self.site.answer(self.site.await_sleep(self.queue_several(ASK)), "1")

    def patch(self):
        changes = dict([self.random.choice(list(self.draw().items()))])
        self.client.update_session(self.site.session, **changes)
        self.latest = self.latest | changes
        self.expected = {run: settings | changes for run, settings in self.expected.items()}

    def rewind(self):
        self.site.session = self.client.fork_session(self.site.session, rewind=True)["id"]
        self.expected = {}
        self.follow()


@pytest.mark.release
@pytest.mark.parametrize(("seed", "rounds"), [(1, 1), *((seed, 2) for seed in range(2, 7))])
def test_every_attempt_has_the_settings_of_its_run(site, seed, rounds):
    conversation = Conversation(site, seed)
    steps = ["retry", "retry", "lose_worker", "sleep", "patch", "patch", "rewind"] * rounds
    conversation.random.shuffle(steps)
    for step in ["retry", *steps, "retry"]:
        getattr(conversation, step)()
        conversation.drain()
    assert max(conversation.attempts.values()) > 1
    session = site.client.session(site.session)
    assert (session["permissions"], session.get("model")) == tuple(
        map(conversation.latest.get, ("permissions", "model"))
    )


@pytest.mark.parametrize(
    ("table", "options", "name"),
    [
        ("sessions", {"allowed_tools": []}, "allowed_tools"),
        ("sessions", {"permissions": "audit"}, "permissions=audit"),
        ("runs", {"max_files": 3}, "max_files"),
    ],
)
def test_unknown_restriction_fails_the_run_until_a_release_knows_it(site, table, options, name):
    def store(document):
        RawDatabase(site.database_url).query(f"UPDATE {table} SET options = ?", json.dumps(document))

    site.open_session()
    site.client.pause_session(site.session)
    run = site.submit()
    store(options)
    site.client.resume_session(site.session)
    result = site.result(run)
    assert (result["code"], site.agent.turns) == ("restriction_unknown", [])
    assert name in result["error"]["message"]
    store({"colour": "red"})
    site.client.requeue(run)
    assert site.result(run)["code"] is None
