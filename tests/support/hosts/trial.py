"""Inject faults in turn, require progress during each, and then check the ledger."""

import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from tests.support.harnesses.terminals import pass_time
from tests.support.hosts.deployment import Deployment
from tests.support.hosts.plan import CONTROLLERS, CUTS, LEADER_LEASE, LEASE, WORKERS, Fault, Kind
from tests.support.hosts.workload import Workload, find_violations
from tests.support.waiting import PATIENCE, eventually

SLACK = 15
"""Seconds that a loaded machine may add to each time of docs/explanation/guarantees.md."""
TAKEOVER = LEADER_LEASE + 8 + SLACK
RECOVERY = LEASE + 2 + SLACK
START = 30 + SLACK
PROBES = 4


class Trial:
    """One seed on a running deployment. A broken promise raises AssertionError."""

    def __init__(self, deployment: Deployment, seed: int) -> None:
        self._deployment = deployment
        self._network = deployment.network
        self._chance = random.Random(seed)
        self._work = Workload(*deployment.reach, deployment.directory / "ledger")
        self._probes = [self._work.open_session() for _ in range(PROBES)]
        self._notes: list[str] = []
        self._load_errors: list[Exception] = []

    def run(self, faults: list[Fault]) -> str:
        with self.under(Workload.keep_busy):
            for fault in faults:
                self.inject(fault)
        return f"{len(faults)} faults, {self.count_runs()} runs"

    def count_runs(self) -> int:
        return sum(list(self._work.submitted.values()))

    @contextmanager
    def under(self, load: Callable[[Workload, random.Random], None]) -> Iterator[None]:
        """Submit runs during the block. Afterwards, wait for them and check the ledger."""
        self._require_starts()
        chance = random.Random(self._chance.random())

        def submit() -> None:
            try:
                load(self._work, chance)
            except Exception as error:
                self._load_errors.append(error)

        thread = threading.Thread(target=submit, daemon=True)  # After a failure, it may wait for the API for ever.
        thread.start()
        yield
        self._work.stopping.set()
        thread.join()
        assert not self._load_errors, f"the load failed: {self._load_errors}"
        self._await_idle(list(self._work.submitted))
        self._check()

    def inject(self, fault: Fault) -> None:
        """Hold a fault until the healthy processes have made progress. Then heal it, and wait for all processes."""
        assert not self._load_errors, f"the load failed: {self._load_errors}"
        self._await_idle(self._probes)
        print(f"{time.strftime('%X')} {fault}: ", end="", flush=True)
        self._notes.clear()
        ends_at = time.monotonic() + fault.seconds
        with ExitStack() as faulty:
            if fault.kind is Kind.CASCADE:
                self._cascade(faulty)
            else:
                self._disturb(fault, faulty)
            pass_time(max(ends_at - time.monotonic(), 0))
        print(", ".join(self._notes), flush=True)
        self._deployment.await_ready()

    def _disturb(self, fault: Fault, faulty: ExitStack) -> None:
        name = self._choose(fault.role)
        client, store = self._deployment.hosts[name], self._deployment.hosts[fault.store]
        if fault.kind in (Kind.CUT, Kind.CUT_REQUESTS):
            faulty.enter_context(self._network.cut(client, store))
        if fault.kind in (Kind.CUT, Kind.CUT_REPLIES):
            faulty.enter_context(self._network.cut(store, client))
        match fault.kind:
            case Kind.LOSS:
                faulty.enter_context(self._network.lose(client, store, random.Random(self._chance.random())))
            case Kind.NAT:
                self._network.forget(client, store)
            case Kind.MOVE:
                self._network.move(store)
            case Kind.KILL:
                faulty.enter_context(self._deployment.killed(name))
        is_cut = fault.kind in CUTS
        if fault.role == "leader" and (fault.kind is Kind.KILL or (is_cut and fault.store != "s3")):
            self._require_takeover(name)
        if fault.role == "worker" and fault.store == "s3" and is_cut:
            self._require_handover(name)
        # The only API accepts no run without SQL.
        elif not (fault.role == "api" and (fault.kind is Kind.KILL or (is_cut and fault.store == "sql"))):
            self._require_starts()

    def _cascade(self, faulty: ExitStack) -> None:
        hosts, leader = self._deployment.hosts, self._choose("leader")
        release = self._deployment.directory / "release"
        release.unlink(missing_ok=True)
        faulty.callback(release.touch)
        run = self._work.submit(self._probes[0], ticks=2000, pause=f"[ -e {release} ] && break; sleep 0.25")
        self._require("start", START, lambda: self._work.find_attempts(run))
        faulty.enter_context(self._network.cut(hosts[leader], hosts["sql"]))
        self._require_takeover(leader)
        pass_time(self._chance.uniform(0, LEASE / 2))
        lost = self._work.find_attempts(run)[-1]
        for store in ("sql", "redis"):
            faulty.enter_context(self._network.cut(hosts[lost.host], hosts[store]))
        self._require("recovery", RECOVERY, lambda: self._work.find_attempts(run)[-1].host != lost.host)

    def _choose(self, role: str) -> str:
        leader = eventually(self._deployment.leader, within=60, every=0.2, description="a controller leads")
        standby = next(name for name in CONTROLLERS if name != leader)
        return {"leader": leader, "standby": standby, "worker": self._chance.choice(WORKERS)}.get(role, role)

    def _require_takeover(self, old: str) -> None:
        self._require("takeover", TAKEOVER, lambda: self._deployment.leader() not in (None, old))

    def _require_handover(self, name: str) -> None:
        """Give new runs to a worker without the blob store, and require that each reaches an agent all the same."""
        client = self._deployment.client
        workers = {worker["name"]: worker["id"] for worker in client.workers()}
        peers = [workers[each] for each in WORKERS if each != name]
        for peer in peers:
            client.cordon(peer)
        eventually(
            lambda: sum(bool(each["cordoned"]) for each in client.workers()) == len(peers), within=START, every=0.2
        )
        runs = [self._work.submit(session) for session in self._probes]
        taken = "SELECT FROM runs WHERE session_id = ANY(%s) AND ended_at IS NULL AND attempt > 0"

        def has_met_outage() -> bool:
            return bool(self._deployment.sql(taken, self._probes)) or any(each["pressure"] for each in client.workers())

        eventually(has_met_outage, within=START, every=0.2)
        for peer in peers:
            client.uncordon(peer)
        self._require("handover", START, lambda: all(map(self._work.find_attempts, runs)))

    def _require_starts(self) -> None:
        """Require that a new run of each idle session reaches an agent."""
        runs = [self._work.submit(session) for session in self._probes]
        self._require("starts", START, lambda: all(map(self._work.find_attempts, runs)))

    def _require(self, promise: str, seconds: float, holds: Callable[[], object]) -> None:
        began = time.monotonic()
        try:
            eventually(holds, within=seconds / PATIENCE, every=0.2, description=promise)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self._deployment.describe_unfinished()}") from error
        self._notes.append(f"{promise} after {time.monotonic() - began:.0f} s")

    def _await_idle(self, sessions: list[str]) -> None:
        """Wait until the sessions have no unfinished run and no warm agent."""
        query = (
            "SELECT FROM runs WHERE session_id = ANY(%s) AND ended_at IS NULL "
            "UNION ALL SELECT FROM session_owners WHERE session_id = ANY(%s)"
        )
        eventually(
            lambda: not self._deployment.sql(query, sessions, sessions), within=180, every=0.5, description="idle"
        )

    def _check(self) -> None:
        deployment = self._deployment
        violations = list(find_violations(self._work.read(), self._work.submitted))
        unfinished = deployment.sql("SELECT id, status, error_code FROM runs WHERE status <> 'completed'")
        violations += [f"not completed: {row}" for row in unfinished]
        violations += [f"{name} ended by itself" for name in deployment.list_crashed()]
        assert not violations, "\n".join(violations)
        self._require("PostgreSQL drops dead clients", 60 + 2 * SLACK, lambda: not deployment.list_dead_connections())
