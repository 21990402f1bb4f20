"""A company on the mock of GitHub: one App or token, many repositories, and people who keep sessions working.

Each request takes 200 ms of the simulated clock. People and workers act between any two requests.
"""

import copy
import dataclasses
import random
import sqlite3
from contextlib import closing

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.runs.run import RunStatus
from oah.features.watches.sql.threads import ThreadRepository
from tests.support.harnesses.watch_world import comments, start_pull_request
from tests.support.mocks.github_limits import HOUR, Limits
from tests.support.mocks.mock_forge import APP_ID

PULL_REQUESTS = 5
REQUEST_SECONDS = 0.2
RUN_SECONDS = 30 * 60
PUSH_SECONDS = 30 * 60
CHECK_SECONDS = 4 * 60
REVIEW_SECONDS = 5 * 60
REVIEW = "".join(f'<line-comment path="a.py" line="{line}">Wrong</line-comment>' for line in range(1, 5))


class Company:
    """`stops` and `labels` have the seconds until OAH's response to each was on the forge.

    `longest_gap` is the longest time between two polls of any repository, which bounds the wait of any other label.
    `commands` has the seconds until a `/oah` on an idle pull request had its run, and `reviews` those until a new pull
    request had its review.
    """

    def __init__(self, world, database, repositories, *, has_reviews=False, is_app=True):
        self.world, self.clock, self.random = world, world.clock, random.Random(1)
        self.stops, self.labels, self.finished, self._actors = [], [], 0, {}
        self.commands, self.reviews = [], []
        self._working, self._listed_at, self.longest_gap = {}, {}, 0
        world.repository_fields = {"app_id": APP_ID} if is_app else {}
        world.forge.limits.refuse = lambda *_: None
        self.repos = [world.forge.create(f"r{number:03}") for number in range(repositories)]
        self.watches = [world.watch(self.repos[0])]
        self.idle = [(self.repos[0], *start_pull_request(world, self.repos[0])[1:]) for _ in range(PULL_REQUESTS)]
        world.poll(6, seconds=600)
        self.watches += [world.watch(each) for each in self.repos[1:]]
        self._copy_first_repository(database)
        for repo in self.repos if has_reviews else ():
            world.watch_with_reviews(repo, "opened")
        self.random.shuffle(self.idle)
        self.clock.seconds += HOUR
        world.forge.limits = Limits(self.clock)
        world.forge.limits.install_app(repositories if is_app else 0)
        world.forge.hook = self._around_request

    def _copy_first_repository(self, database):
        """Copy its sessions, threads and items. Going through each issue again would take minutes."""
        first, originals = self.repos[0], list(self.idle)
        with closing(sqlite3.connect(database)) as connection, connection:
            tables = {
                name: connection.execute(f"SELECT * FROM {name}").fetchall() for name in ("sessions", "watch_threads")
            }
            for repo, watch in zip(self.repos[1:], self.watches[1:], strict=True):
                names = {first.name: repo.name, self.watches[0].id: watch.id}
                names |= {
                    session.id: f"{session.id[:4]}Z{repo.name[1:]}{session.id[8:]}" for _, session, _ in originals
                }
                for table, rows in tables.items():
                    copies = [[rename(value, names) for value in row] for row in rows]
                    connection.executemany(f"INSERT INTO {table} VALUES ({','.join('?' * len(rows[0]))})", copies)
                repo.items = copy.deepcopy(first.items)
                for item in repo.items.values():
                    item.url, item.branch = rename(item.url, names), rename(item.branch, names)
                for _, session, pull in originals:
                    self.idle.append((repo, copy_with_id(session, names[session.id]), repo.items[pull.number]))

    def run(self, minutes, *, sessions, leader_changes_at, reviews=0):
        """Let everybody act while the leader makes a pass after each second's pause. Both leaders start cold.

        The pull requests for `reviews` are opened during the hour after the change of leader.
        """
        start = self.clock.seconds
        for index, repo in enumerate(self.repos):
            self._begin(self._push(repo), PUSH_SECONDS * index / len(self.repos))
        for index in range(sessions):
            self._begin(self._keep_working(RUN_SECONDS * (index + 1) / sessions), 600 * index / sessions)
        for at in range(0, minutes * 60 - 200, 410):
            self._begin(self._label(), at)
        for at in (*range(600, minutes * 60 - 200, 430), leader_changes_at * 60):
            self._begin(self._stop(), at)
        self._begin(self._label(), leader_changes_at * 60)
        for index in range(reviews):
            self._begin(self._review(), leader_changes_at * 60 + HOUR * index / reviews)
        for end in (leader_changes_at, minutes):
            self.world.leader = self.world.new_leader()
            while self.clock.seconds < start + end * 60:
                self.world.poll(seconds=1)
                self._act()

    def continue_reviews(self, until):
        """Let only the reviews go on, until a condition holds or for two hours."""
        self._actors = {actor: at for actor, at in self._actors.items() if actor.__name__ in ("_review", "_push")}
        end = self.clock.seconds + 2 * HOUR
        while self.clock.seconds < end and not until():
            for _ in range(10):
                self.world.poll(seconds=1)
                self._act()

    def count_posted(self):
        return len(self.reviews) - self.reviews.count(float("inf"))

    def count_busiest_hour(self, resources):
        """Return the most counted requests in any 60 minutes. The resource `content` stands for created objects."""
        limits = self.world.forge.limits
        times = [at for at, resource in limits.counted if resource in resources]
        times = list(limits.creations) if "content" in resources else times
        first, most = 0, 0
        for index, at in enumerate(times):
            while times[first] <= at - HOUR:
                first += 1
            most = max(most, index - first + 1)
        return most

    def _begin(self, actor, delay):
        self._actors[actor] = self.clock.seconds + delay
        self._next = min(self._actors.values())

    def _around_request(self, phase, method, path):
        if phase == "before":
            self.clock.seconds += REQUEST_SECONDS
            self._act()
            if path.endswith("/issues"):
                self.longest_gap = max(
                    self.longest_gap, self.clock.seconds - self._listed_at.get(path, self.clock.seconds)
                )
                self._listed_at[path] = self.clock.seconds

    def _act(self):
        """Each actor yields the seconds until its next step."""
        while self._next <= self.clock.seconds:
            actor = min(self._actors, key=self._actors.get)
            del self._actors[actor]
            self._next = min(self._actors.values())
            if (delay := next(actor, None)) is not None:
                self._begin(actor, delay)

    def _push(self, repo):
        while True:
            repo.push_to_base()
            yield PUSH_SECONDS

    def _keep_working(self, seconds):
        """Ask for one run after the other, each on another pull request. The runs' ends are spread evenly."""
        while True:
            repo, session, pull = self.idle.pop()
            repo.comment(pull, "/oah go on")
            index, asked_at = len(self.commands), self.clock.seconds
            self.commands.append(0)
            while not (fence := self.world.start(session)):
                yield 10
                self.commands[index] = self.clock.seconds - asked_at
            self._working[fence] = (repo, pull)
            end = self.clock.seconds + seconds
            while self.clock.seconds < end and fence in self._working:
                self.world.stream(fence, "Working. ")
                yield 60
            if self._working.pop(fence, None):
                self.world.finish(fence, self.world.publish(repo, fence))
                self._begin(self._check(repo, pull), 0)
                self.finished += 1
            seconds = RUN_SECONDS

    def _check(self, repo, pull):
        repo.check(pull.head, "tests", "pending", log="-")
        yield CHECK_SECONDS
        repo.check(pull.head, "tests", "passed", log="-")

    def _label(self):
        repo = self.random.choice(self.repos)
        issue = repo.open()
        repo.label(issue)
        yield from self._measure(self.labels, issue, "status")
        repo.update(issue, state="closed")

    def _review(self):
        index, start = len(self.reviews), self.clock.seconds
        self.reviews.append(float("inf"))
        repo, watch = self.random.choice(list(zip(self.repos, self.watches, strict=True)))
        pull = repo.open(branch="topic")
        ref = ItemRef(ItemKind.PULL_REQUEST, pull.number)
        repo.check(pull.head, "tests", "passed", log="-")
        while not comments(pull, "status"):
            yield 5
        store = self.world.store
        thread = store.open(ThreadRepository).get_thread(watch, ref)
        fence = self.world.start(store.sessions.get_session(thread.review.session_id, None))
        yield REVIEW_SECONDS
        self.world.finish(fence, reply=REVIEW, files=0)
        while not pull.reviews:
            yield 5
        self.reviews[index] = self.clock.seconds - start

    def _stop(self):
        while not self._working:
            yield 10
        fence = self.random.choice(list(self._working))
        repo, pull = self._working.pop(fence)
        repo.comment(pull, "/oah stop")
        yield from self._measure(self.stops, pull, "stopped")
        assert self.world.store.runs.get_run(fence.run_id, None).cancel_requested_at
        self.world.finish(fence, status=RunStatus.CANCELLED)

    def _measure(self, results, item, kind):
        """The result stays infinite if OAH never responds."""
        index, start = len(results), self.clock.seconds
        results.append(float("inf"))
        while not comments(item, kind):
            yield 1
        results[index] = self.clock.seconds - start


def rename(value, names):
    for old, new in names.items() if isinstance(value, str) else ():
        value = value.replace(old, new)
    return value


def copy_with_id(session, session_id):
    return dataclasses.replace(session, id=session_id)
