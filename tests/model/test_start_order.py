"""Compare every claim of the real scripts with the model of the start order, under seeded mixtures of work."""

import itertools
import random
from contextlib import closing
from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.dispatch.group import Group, GroupKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.dispatch import claim_order
from oah.ports.broker.protocol import (
    BindRequest,
    EnqueueRequest,
    EnsureRequest,
    GroupCap,
    TargetPlacement,
    WorkspaceLimit,
)
from tests.model.start_order import Session, StartOrder, Worker
from tests.support.harnesses.broker_driver import BrokerDriver
from tests.support.servers.servers_redis import open_epoch

PROFILES = ["shell", "claude", "codex"]
WORKSPACES = ["a", "b", "c", "d"]
HOUR = timedelta(hours=1)
RULES = claim_order.ClaimOrderRules()


class Mixture:
    """Applies each random event to both the broker and the model."""

    def __init__(self, driver: BrokerDriver, seed: int) -> None:
        self.driver = driver
        self.chance = chance = random.Random(seed)
        self.numbers = itertools.count(1)
        self.pools = chance.choice([["main"], ["main", "gpu"]])
        self.classes = chance.choice([["interactive"], ["interactive", "background"], [*map(str, ReadyClass)]])
        self.classes = [each for each in self.classes if each != "suspect"]
        self.priorities = chance.choice([[0], [0, 0, 100, -100, 7]])
        self.slot_weights = {"codex": chance.choice([1, 3])}
        self.has_hosts = chance.random() < 0.5
        cycle = claim_order.build_class_cycle(RULES)
        self.workers = [
            Worker(f"{pool}-{host}.1", pool, host, chance.choice([PROFILES] * 3 + [PROFILES[:2]]), [*map(str, cycle)])
            for pool in self.pools
            for host in ("north", "south")
        ]
        self.turns = {worker.name: cycle for worker in self.workers}
        caps = {name: chance.randint(1, 4) for name in ("a", "claude") if chance.random() < 0.3}
        self.model = StartOrder({name: chance.choice([1, 1, 2, 3, 7]) for name in WORKSPACES}, caps)
        self.leases: dict[str, tuple[Worker, str]] = {}
        self.idle_warm: list[Session] = []
        self.delayed: list[Session] = []
        self.starts = 0
        limits = [WorkspaceLimit(name, weight, caps.get(name)) for name, weight in self.model.weights.items()]
        driver.broker.set_workspace_limits(driver.epoch, limits)
        if "claude" in caps:
            driver.broker.set_group_caps(driver.epoch, [GroupCap(Group(GroupKind.PROFILE, "claude"), caps["claude"])])

    def step(self) -> None:
        events = {self.submit: 8, self.claim: 6, self.finish: 8, self.follow_up: 2, self.promote: 1, self.reorder: 1}
        self.chance.choices(list(events), list(events.values()))[0]()

    def submit(self) -> None:
        choose = self.chance.choice
        session = Session(f"s{next(self.numbers)}", choose(self.pools), choose(PROFILES), choose(WORKSPACES))
        if self.chance.random() < 0.1:
            self._enqueue(session, due_in=HOUR)
            self.delayed.append(session)
        else:
            self._enqueue(self._make_waiting(session))

    def follow_up(self) -> None:
        if self.idle_warm:
            self._enqueue(self._make_waiting(self.idle_warm.pop(0)))

    def promote(self) -> None:
        if self.delayed:
            self._ensure(self._make_waiting(self.delayed.pop(0)))

    def reorder(self) -> None:
        """Put another run first in a waiting session, as an interrupt or a cancel does."""
        sessions = [each for each in self.model.waiting.values() if each.cls != "resume"]
        if not sessions:
            return
        session = self.chance.choice(sessions)
        session.priority = self.chance.choice(self.priorities)
        if self.chance.random() < 0.5:
            self._enqueue(session, is_first=True)
        else:
            session.cls = self.chance.choice([each for each in self.classes if each != "resume"])
            self._ensure(session)

    def claim(self) -> None:
        worker = self.chance.choice(self.workers)
        idle = self.chance.randint(1, 4)
        lanes = tuple(Lane(worker.pool, profile, host) for profile in worker.profiles for host in ("", worker.host))
        order = claim_order.build_claim_order(claim_order.ClaimOrderView(lanes, idle), RULES)
        limits = {"want": idle, "slots": idle, "weights": tuple(self.slot_weights.items())}
        reply = self.driver.claim(worker.name, lease=HOUR, order=order, turns=self.turns[worker.name], **limits)
        served = [each.ready_class for each in reply.sessions]
        self.turns[worker.name] = claim_order.use_turns(self.turns[worker.name], served)
        for claimed in reply.sessions:
            expected = {each.name: each for each in self.model.list_next(worker)}
            assert claimed.session_id in expected, (self.model.waiting[claimed.session_id], expected)
            session = expected[claimed.session_id]
            is_answered = session.warm_on and session.cls == "resume"
            assert is_answered or self._count_slots(session) <= idle
            idle -= self._count_slots(session)
            self.model.start(worker, session)
            self.leases[session.name] = (worker, claimed.token)
            self.starts += 1
        if idle > 0:
            too_heavy = {self._count_slots(each) for each in self.model.list_next(worker)} or {0}
            assert reply.slots_needed in too_heavy and not 0 < reply.slots_needed <= idle

    def finish(self) -> None:
        if not self.model.running:
            return
        session = self.model.running.pop(self.chance.choice(list(self.model.running)))
        worker, token = self.leases[session.name]
        ending = self.chance.choice(["idle", "idle", "cold", "warm", "warm", "idle warm", "elsewhere"])
        was_warm = bool(session.warm_on)
        session.host = ""
        session.warm_on = worker.name if "warm" in ending else ""
        if ending == "elsewhere" and self.has_hosts and not was_warm:
            session.host = "south" if worker.host == "north" else "north"
            bind = BindRequest(session.name, token, ReadyClass(session.cls), session.host, HOUR)
            self.driver.broker.bind(self.driver.epoch, [bind])
            self.model.return_turn(session)
            self.model.waiting[session.name] = session
        elif ending in ("cold", "warm"):
            self._make_waiting(session)
            target = TargetPlacement.PARKED if session.warm_on else TargetPlacement.READY
            self.driver.free(
                session.name, token, target, ready_class=ReadyClass(session.cls), priority=session.priority
            )
        elif ending == "idle warm":
            self.driver.free(session.name, token, TargetPlacement.PARKED)
            self.idle_warm.append(session)
        else:
            self.driver.free(session.name, token, TargetPlacement.IDLE)

    def _count_slots(self, session: Session) -> int:
        return self.slot_weights.get(session.profile, 1)

    def _make_waiting(self, session: Session) -> Session:
        session.cls = self.chance.choice(self.classes)
        session.priority = self.chance.choice(self.priorities)
        session.since = next(self.numbers)
        self.model.waiting[session.name] = session
        return session

    def _enqueue(self, session: Session, **more: Any) -> None:
        run = f"run-{next(self.numbers)}"
        request = EnqueueRequest(session.name, run, *_route(session), priority=session.priority, **more)
        self.driver.broker.enqueue(self.driver.epoch, [request])

    def _ensure(self, session: Session) -> None:
        request = EnsureRequest(session.name, *_route(session), priority=session.priority)
        self.driver.broker.ensure(self.driver.epoch, [request])


def _route(session: Session) -> tuple[Lane, str, ReadyClass]:
    return Lane(session.pool, session.profile), session.workspace, ReadyClass(session.cls)


def compare(server: Any, seed: int, *, steps: int) -> None:
    server.reset()
    with closing(server.broker()) as broker, closing(server.client()) as client:
        mixture = Mixture(BrokerDriver(broker, open_epoch(broker), client), seed)
        for _ in range(40):
            mixture.submit()
        for _ in range(steps):
            mixture.step()
        mixture.driver.audit()
        assert mixture.starts > steps // 10


@pytest.mark.parametrize("seed", range(20))
def test_claims_agree_with_the_model(valkey_server: Any, seed: int) -> None:
    compare(valkey_server, seed, steps=600)


def test_claims_agree_with_the_model_in_memory(fake_server: Any) -> None:
    compare(fake_server, 0, steps=150)


def test_cost_of_a_claim_does_not_grow_with_sessions_or_workspaces(valkey_server: Any) -> None:
    lanes = tuple(Lane("main", profile) for profile in PROFILES)
    order = claim_order.build_claim_order(claim_order.ClaimOrderView(lanes, 8), RULES)

    def count_commands(sessions: int, workspaces: int, *, want: int) -> int:
        valkey_server.reset()
        with closing(valkey_server.broker()) as broker, closing(valkey_server.client()) as client:
            driver = BrokerDriver(broker, open_epoch(broker), client)
            requests = [
                EnsureRequest(f"s{n}", lanes[n // workspaces % 3], f"w{n % workspaces}", ReadyClass.INTERACTIVE)
                for n in range(sessions)
            ]
            broker.ensure(driver.epoch, requests)
            driver.claim(order=order)
            before = client.info("stats")["total_commands_processed"]
            reply = driver.claim(want=want, order=order, turns=claim_order.build_class_cycle(RULES))
            assert len(reply.sessions) == want
            return client.info("stats")["total_commands_processed"] - before

    assert count_commands(30_000, 1_000, want=1) == count_commands(300, 3, want=1)
    # A claim reads and writes each workspace once, so a batch is cheaper if its sessions share workspaces.
    assert count_commands(30_000, 1_000, want=8) == count_commands(300, 10, want=8)
