"""A single-use pool under seeded restarts, evictions, failed saves, closes and upgrades.

The policies are real. The model supplies the pods, their disks and the sessions' records.
"""

import itertools
import random
from collections import Counter
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.policy.scaling import pod_life, single_use, sizing
from oah.core.policy.scaling.pod_life import Action

STEP = timedelta(seconds=20)
MAXIMUM = 3
NEW_HOME = SessionHome(mode=HomeMode.ARCHIVED, host="", place="", cwd="")
RULES = sizing.SizingRules(
    minimum=0, maximum=MAXIMUM, per_unit=1, slots_per_unit=1, up_window=1, up_cooldown=timedelta(0)
)


@dataclass
class Session:
    queued: int = 0
    home: SessionHome | None = None
    saved: int = 0
    """The version of its files in the blob store."""
    is_too_large: bool = False
    is_closed: bool = False
    released_at: int | None = None
    pod: Pod | None = None
    """The pod that has its active run."""
    last_pod: Pod | None = None


@dataclass(eq=False)
class Pod:
    name: str
    use: WorkerUse = WorkerUse.FRESH
    session: Session | None = None
    files: int = 0
    arrival: pod_life.Arrival | None = None
    is_interrupted: bool = False
    is_terminating: bool = False
    has_tried_last: bool = False
    active_at: int = 0

    @property
    def is_running(self):
        return self.session is not None and self.session.pod is self

    @property
    def has_only_copy(self):
        return self.session is not None and self.session.last_pod is self and self.files != self.session.saved

    def read_record(self):
        return pod_life.locate(self.session.home, self.arrival if self.is_interrupted else None)


class Pool:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.sessions, self.pods = [], []
        self.now, self.size = 0, 0
        self.numbers = itertools.count(1)
        self.history = sizing.History()
        self.is_store_up = True
        self.seen = Counter()

    def disturb(self):
        event = self.chance.choices(
            ["open", "submit", "outage", "restart", "evict", "close", "upgrade", "none"], [3, 8, 2, 3, 1, 3, 1, 8]
        )[0]
        pod = self.chance.choice(self.pods or [None])
        session = self.chance.choice([each for each in self.sessions if not each.is_closed] or [None])
        if event == "open":
            self.sessions.append(Session(queued=1, is_too_large=self.chance.random() < 0.1))
        elif event == "submit" and session:
            session.queued += 1
        elif event == "outage":
            self.is_store_up = not self.is_store_up
        elif event == "restart" and pod and pod.is_running:
            self.lose_attempt(pod)
            self.act(pod, Action.SAVE)  # A restarted worker ties the session to its disk before it recovers the run.
        elif event == "evict" and pod:
            self.remove(pod, "evicted")
        elif event == "close" and session and not session.pod:
            session.is_closed, session.queued = True, 0
            session.released_at = self.now if self.chance.random() < 0.7 else None
        elif event == "upgrade":
            for each in self.pods:
                each.is_terminating = True

    def lose_attempt(self, pod):
        pod.session.pod, pod.is_interrupted = None, True
        pod.session.queued += 1

    def remove(self, pod, cause):
        session = pod.session
        if pod.has_only_copy:
            is_reported = pod.is_running or session.home.unsaved  # as a lost attempt, or as files that are not saved
            assert is_reported and cause != "spent", (cause, pod)
            self.seen[f"lost: {cause}"] += 1
        if pod.is_running:
            self.lose_attempt(pod)
        if session and session.home and session.home.place == pod.name:
            session.home = replace(session.home, bound=False)
        self.pods.remove(pod)

    def start(self, pod, session):
        assert pod.session is None or pod.session is session
        assert pod.use is not WorkerUse.SPENT and session.pod is None
        for other in self.pods:
            assert other is pod or other.session is not session or not other.has_only_copy
        pod.session, session.pod, pod.files = session, pod, next(self.numbers)
        session.queued -= 1
        session.last_pod = pod
        if session.home is None or session.home.place != pod.name:  # The record changes only with a save.
            here = replace(session.home or NEW_HOME, place=pod.name, bound=True)
            pod.arrival = pod_life.Arrival(previous=session.home, here=here)

    def save(self, pod):
        session = pod.session
        home = session.home or NEW_HOME
        session.home = replace(home, place=pod.name, bound=True, generation=home.generation + 1)
        if self.is_store_up and not session.is_too_large:
            session.saved, session.home = pod.files, replace(session.home, unsaved=False, snapshot="key")
        else:
            session.home = replace(session.home, unsaved=True)

    def act(self, pod, action):
        session = pod.session
        if action is Action.SAVE:
            session.home, pod.is_interrupted = pod_life.mark_unsaved(pod.read_record()), False
        elif action is Action.SAVE_LAST:
            pod.has_tried_last = True
        elif action is Action.TAKE and session.queued and not session.pod:
            self.start(pod, session)
        if not pod.is_running and session.home.unsaved and session.home.place == pod.name:
            self.save(pod)

    def observe(self, pod):
        session = pod.session
        if pod.is_running:
            return pod_life.Leased()
        return pod_life.Idle(
            disk=pod_life.classify_disk(pod.read_record(), pod.name, is_interrupted=pod.is_interrupted),
            has_left=session.is_closed or session.pod is not None,
            has_idled_out=pod.is_terminating or self.now - pod.active_at >= 3,
            ready_for=timedelta(0) if session.queued else None,
            is_accepting=not pod.is_terminating,
            released_for=None if session.released_at is None else (self.now - session.released_at) * STEP,
            has_tried_last=pod.has_tried_last,
        )

    def work(self, pod):
        if pod.is_running and self.chance.random() < 0.5:
            self.save(pod)
            pod.session.pod, pod.active_at = None, self.now
        if pod.session is None and not pod.is_terminating and (ready := self.ready()):
            self.start(pod, self.chance.choice(ready))
        if pod.session is not None:
            step = pod_life.decide(pod.use, self.observe(pod))
            pod.use = step.use
            self.seen[step.action] += 1
            if step.action is Action.DISCARD:
                return self.remove(pod, "released")
            self.act(pod, step.action)
        awaits_store = pod.use is WorkerUse.UNSAVED and not (self.is_store_up and pod.session.is_too_large)
        if pod.use is WorkerUse.SPENT:
            self.remove(pod, "spent")
        elif pod.is_terminating and not pod.is_running and not awaits_store:
            self.remove(pod, "upgraded")
        return None

    def ready(self):
        """Return the sessions that any fresh pod may take."""
        waiting = (each for each in self.sessions if each.queued and not each.pod)
        return [each for each in waiting if each.home is None or each.home.pinned_location is None]

    def scale(self):
        members = [each for each in self.pods if not each.is_terminating]
        signals = sizing.Signals(ready=len(self.ready()), running=sum(each.is_running for each in members))
        signals, rules = single_use.adapt_scaling(
            signals, RULES, [each.use for each in members], spares=1, begun_ready=0
        )
        seconds = (self.now * STEP).total_seconds()
        decision = sizing.decide(signals, rules, current=self.size, history=self.history, now=seconds)
        self.history = decision.history
        fresh = [each for each in members if each.session is None]
        for pod in fresh[: max(len(members) - decision.desired, 0)]:
            self.remove(pod, "spent")
        self.pods += [Pod(f"pod{next(self.numbers)}") for _ in range(decision.desired - len(members))]
        self.size = sum(not each.is_terminating for each in self.pods)
        assert self.size <= 2 * MAXIMUM

    def tick(self):
        self.now += 1
        for pod in self.chance.sample(self.pods, len(self.pods)):
            self.work(pod)
        self.scale()


@pytest.mark.parametrize("seed", range(30))
def test_no_pod_goes_with_unreported_work_and_every_run_starts(seed):
    pool = Pool(seed)
    for _ in range(400):
        pool.disturb()
        pool.tick()
    pool.is_store_up = True
    for _ in range(1500):
        stuck = [each for each in pool.pods if each.use is WorkerUse.UNSAVED and each.session.is_too_large]
        if len(stuck) >= 2 * MAXIMUM:  # The pool's bound. An operator follows the alert.
            pool.remove(stuck[0], "deleted")
        pool.tick()
    assert not [each for each in pool.sessions if each.queued or each.pod]
    assert pool.seen[Action.TAKE] and all(each.session.is_too_large for each in pool.pods if each.has_only_copy)
