"""Through pushes, merges, any verdict, failing requests and new leaders, each finding stays readable on the forge."""

import random

import pytest

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.runs.run import RunStatus
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from tests.support.harnesses.watch_world import WatchWorld, comments
from tests.support.mocks.mock_forge import KINDS, MockForge, in_process

pytestmark = pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)

FAILURES = (None, r"(/files|diffs|\.diff)$", "POST .*(/reviews|/bulk_publish)$", "/draft_notes$|/graphql$", "PUT|PATCH")
REFUSED_COMMENTS = "POST .*/(comments|notes)$"


class History:
    """`reported` has each finding with its pull request, and `covered` the changes that have a whole verdict."""

    def __init__(self, world, seed):
        self.world, self.chance = world, random.Random(seed)
        self.repo = world.forge.create()
        world.watch_with_reviews(self.repo, "pushed")
        self.reported, self.shown, self.covered, self.running = set(), set(), set(), []
        self.changes = {}
        self.open()

    def open(self):
        self.pull, self.lines, self.offset = self.repo.open(branch="topic"), 1, 1
        self.push()

    def push(self):
        """Every line has the same code, so only its text tells one finding from another."""
        self.lines += 1
        self.update_diff()

    def merge_base(self):
        self.offset += 1
        self.update_diff()

    def update_diff(self):
        self.pull.files = {
            "a.py": f"@@ -0,0 +{self.offset},{self.lines} @@\n" + "+return db.execute(sql)\n" * self.lines
        }
        self.repo.push(self.pull)
        self.changes[self.pull.head] = self.pull.number, self.lines

    def merge(self):
        self.repo.update(self.pull, state="merged")
        self.open()

    def ask(self):
        self.repo.comment(self.pull, self.chance.choice(["/oah review", "/oah review only the docs"]))

    def fail_requests(self):
        self.world.forge.failing = self.chance.choice([*FAILURES, REFUSED_COMMENTS])

    def change_leader(self):
        self.world.leader = self.world.new_leader()

    def finish(self):
        while self.running:
            fence, commit = self.running.pop()
            run = self.world.store.runs.get_run(fence.run_id, None)
            verdict = self.chance.choice(["findings"] * 4 + ["<no-findings/>", "I will look at it"])
            remarks = [f"Fault {self.chance.randrange(12)}." for _ in range(3)] * (verdict == "findings")
            lines = range(self.offset, self.offset + self.lines + 1)
            tags = [f'<line-comment path="a.py" line="{self.chance.choice(lines)}">{x}</line-comment>' for x in remarks]
            status = RunStatus.CANCELLED if run.cancel_requested_at else None
            error = "usage_limit" if not status and self.chance.random() < 0.2 else None
            self.world.finish(fence, reply="\n".join(tags) or verdict, files=0, status=status, error=error)
            number = int(run.metadata["oah.watch"]["url"].rpartition("/")[2])
            self.reported |= {(number, each) for each in remarks}
            is_partial = "only the docs" in run.input.partition("Act on the following")[2]
            if not (status or error or is_partial or verdict.startswith("I will")):
                self.covered.add(self.changes[commit])

    def advance(self):
        self.world.poll(seconds=100)
        for session in (each for each in self.world.sessions() if each.queued_count):
            self.running.append((self.world.start(session), session.repository.ref))
        shown = {(number, remark) for number, remark in self.reported if remark in self.read(number)}
        assert self.shown <= shown
        self.shown = shown
        [watch] = self.world.store.open(WatchRepository).list_watches(None)
        past = (
            self.world.store.open(ThreadRepository)
            .get_thread(watch, ItemRef(ItemKind.PULL_REQUEST, self.pull.number))
            .past_reviews
        )
        assert past is None or past.commit is None or self.changes[past.commit] in self.covered

    def read(self, number):
        """Return the lasting, public texts. The status is replaced, so it does not count."""
        pull = self.repo.items[number]
        submitted = [each for each in pull.reviews if each.state != "pending"]
        texts = [each.text for review in submitted for each in (review, *review.lines)]
        return "\n".join([*texts, *comments(pull, "review")])


RELEASE = [pytest.mark.system, pytest.mark.release]
LONG = [pytest.param(kind, 1, marks=RELEASE) for kind in KINDS if kind != "gitlab"]


@pytest.mark.parametrize(("kind", "seed"), [("gitlab", 1), *LONG])
def test_every_reported_finding_stays_readable(store, monkeypatch, kind, seed):
    history = History(WatchWorld(store, in_process(MockForge(kind), monkeypatch)), f"{kind}{seed}")
    weights = {"finish": 12, "push": 4, "ask": 4, "fail_requests": 3, "merge_base": 2, "merge": 1, "change_leader": 1}
    for step in history.chance.choices(list(weights), list(weights.values()), k=70):
        getattr(history, step)()
        history.advance()
    history.world.forge.failing = history.chance.choice(FAILURES)  # An optional request may fail for ever.
    for _ in range(30):
        if history.shown != history.reported:
            history.advance()
    assert history.shown == history.reported != set()
