"""Tests for rolling restarts: batching, health checks, registry outages and aborts."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.core.model.fleet.rollout import Rollout, RolloutRules, RolloutState, Stage
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.ids import WorkerId
from oah.core.policy.fleet import rollout as policy
from tests.support.examples import examples

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)
RULES = RolloutRules(
    drain=DrainOptions(timedelta(seconds=30)), settle=timedelta(seconds=5), health=timedelta(seconds=60)
)


def report(name: str, life: int = 1, **more: object) -> WorkerReport:
    """Build a report for the given incarnation of a worker."""
    made = WorkerReport(
        id=WorkerId(f"{name}.{life}"),
        name=name,
        host="h",
        pid=life,
        pool="default",
        profiles=("shell",),
        state=WorkerState.IDLE,
        slots=4,
        busy=0,
        parked=0,
        cordoned=False,
        draining=False,
        version=f"{life}.0",
        started_at=BEGIN - timedelta(hours=1) + timedelta(minutes=life),
    )
    return replace(made, **more)  # type: ignore[arg-type]


@dataclass
class RolloutSimulation:
    """Manually stepped rollout over simulated workers."""

    alive: dict[str, WorkerReport]
    rules: RolloutRules = RULES
    now: datetime = BEGIN
    rollout: Rollout = field(init=False)
    notifications: list[tuple[str, str]] = field(default_factory=list)

    def __post_init__(self) -> None:
        members = policy.build_members(self.alive.values())
        self.rollout = Rollout("ro", "default", self.rules, members, "ops", BEGIN, BEGIN)

    def after(self, seconds: float = 1) -> list[Stage]:
        """Advance the rollout once and return each member's stage."""
        self.now += timedelta(seconds=seconds)
        step = policy.advance(self.rollout, list(self.alive.values()), self.now)
        self._note(step)
        return self.stages

    def _note(self, step: policy.RolloutStep) -> None:
        self.rollout = step.rollout
        for verb, ids in (("uncordon", step.uncordon), ("cordon", step.cordon), ("drain", step.drain)):
            self.notifications += [(verb, each) for each in ids]
        for each in step.drain:
            if each in self.alive:
                self.alive[each] = replace(self.alive[each], draining=True, cordoned=True)

    @property
    def stages(self) -> list[Stage]:
        return [member.stage for member in self.rollout.members]

    def gone(self, name: str, life: int = 1) -> None:
        del self.alive[f"{name}.{life}"]

    def born(self, name: str, life: int = 2, **more: object) -> None:
        made = report(name, life, **more)
        self.alive[made.id] = made


def make_simulation(*names: str, **rules: object) -> RolloutSimulation:
    return RolloutSimulation({f"{name}.1": report(name) for name in names}, replace(RULES, **rules))  # type: ignore[arg-type]


def test_next_worker_drains_after_successor_settles() -> None:
    w = make_simulation("a", "b")
    assert w.after() == [Stage.DRAINING, Stage.PENDING]
    assert w.after(20) == [Stage.DRAINING, Stage.PENDING]
    w.gone("a")
    assert w.after() == [Stage.STARTING, Stage.PENDING]
    w.born("a", state=WorkerState.STARTING)
    assert w.after() == [Stage.STARTING, Stage.PENDING]
    w.born("a")
    assert w.after() == [Stage.SETTLING, Stage.PENDING]
    assert w.after(4) == [Stage.SETTLING, Stage.PENDING]
    assert w.after() == [Stage.DONE, Stage.DRAINING]
    w.gone("b")
    w.born("b")
    assert w.after() == [Stage.DONE, Stage.SETTLING]
    assert w.rollout.state is RolloutState.RUNNING
    assert w.after(5) == [Stage.DONE, Stage.DONE]
    assert w.rollout.state is RolloutState.COMPLETED and w.rollout.ended_at == w.now
    assert [(m.version, m.successor, m.successor_version) for m in w.rollout.members] == [
        ("1.0", "a.2", "2.0"),
        ("1.0", "b.2", "2.0"),
    ]
    assert w.notifications == [("drain", "a.1"), ("drain", "b.1")]


def test_next_batch_waits_for_slowest_member() -> None:
    w = make_simulation("a", "b", "c", batch=2)
    assert w.after() == [Stage.DRAINING, Stage.DRAINING, Stage.PENDING]
    w.gone("a")
    w.born("a")
    w.after()
    assert w.after(5) == [Stage.DONE, Stage.DRAINING, Stage.PENDING]
    assert w.after(1) == [Stage.DONE, Stage.DRAINING, Stage.PENDING]


def test_stale_predecessor_report_does_not_hide_successor() -> None:
    """A killed worker's report stays in the registry for one lease period."""
    w = make_simulation("a")
    w.after()
    w.born("a")
    assert w.after() == [Stage.SETTLING]


def test_briefly_empty_registry_does_not_end_rollout() -> None:
    w = make_simulation("a", "b")
    w.after()
    kept = dict(w.alive)
    w.alive.clear()
    assert w.after() == [Stage.STARTING, Stage.PENDING]
    w.alive.update(kept)
    assert w.after() == [Stage.DRAINING, Stage.PENDING]
    assert w.rollout.members[0].gone_at is None and w.rollout.state is RolloutState.RUNNING


@pytest.mark.parametrize(
    ("more", "why"),
    [
        ({"profiles": (), "withdrawn": {"shell": "no program"}}, "it does not serve shell (no program)"),
        ({"cordoned": True}, "it is not accepting runs"),
        ({"state": WorkerState.STARTING}, "it is starting"),
        ({"version": "1.9"}, "its version is 1.9, not 2.0"),
        (None, "no replacement worker was started"),
    ],
)
def test_unhealthy_successor_fails_rollout_and_releases_batch(more: dict[str, object] | None, why: str) -> None:
    w = make_simulation("a", "b", "c", batch=2, version="2.0")
    w.after()
    w.gone("a")
    if more is not None:
        w.born("a", **more)
    assert w.after() == [Stage.STARTING, Stage.DRAINING, Stage.PENDING]
    assert w.rollout.members[0].reason == (None if more is None else why)
    assert w.after(59) == [Stage.STARTING, Stage.DRAINING, Stage.PENDING]
    assert w.after() == [Stage.FAILED, Stage.RELEASED, Stage.PENDING]
    assert w.rollout.state is RolloutState.FAILED
    assert w.rollout.error == f"a on h: no replacement became healthy in time: {why}"
    assert w.notifications[-1] == ("uncordon", "b.1")


def test_crash_looping_successor_fails_rollout() -> None:
    w = make_simulation("a")
    w.after()
    w.gone("a")
    for life in range(2, 30):
        w.born("a", life)
        w.after(2)
        w.gone("a", life)
        w.after(1)
        if not w.rollout.state.is_active:
            break
    assert w.rollout.state is RolloutState.FAILED and w.now < BEGIN + timedelta(seconds=70)


def test_crash_loop_is_detected_despite_stale_reports() -> None:
    """Each successor restarts while its previous report is still in the registry."""
    w = make_simulation("a", "b", settle=timedelta(seconds=10))
    w.after()
    w.gone("a")
    for life in range(2, 30):
        w.born("a", life)
        w.after(6)
        if not w.rollout.state.is_active:
            break
    assert w.rollout.error == "a on h: replacement workers keep exiting"
    assert w.now < BEGIN + timedelta(seconds=80) and w.stages == [Stage.FAILED, Stage.PENDING]


@pytest.mark.parametrize("begun", [1, 100])
def test_briefly_missing_successor_is_tolerated(begun: float) -> None:
    """This must hold even when the settle period is longer than the health timeout."""
    w = make_simulation("a", settle=timedelta(seconds=120))
    w.after()
    w.gone("a")
    w.born("a")
    w.after()
    assert w.after(begun) == [Stage.SETTLING]
    kept, w.alive = w.alive, {}
    assert (w.after(), w.after(30)) == ([Stage.STARTING], [Stage.STARTING])
    w.alive = kept
    assert (w.after(), w.after(119), w.after()) == ([Stage.SETTLING], [Stage.SETTLING], [Stage.DONE])
    gone = make_simulation("a")
    gone.after()
    gone.gone("a")
    gone.born("a")
    gone.after()
    gone.gone("a", 2)
    gone.after()
    assert gone.after(60) == [Stage.FAILED]


def test_separate_registry_gaps_do_not_skip_pending_worker() -> None:
    w = make_simulation("a", "b")
    kept, w.alive = w.alive, {}
    assert w.after() == [Stage.PENDING, Stage.PENDING]
    w.alive = kept
    assert w.after() == [Stage.DRAINING, Stage.PENDING]
    w.gone("a")
    w.born("a")
    w.after(60)
    w.gone("b")
    assert w.after(5) == [Stage.DONE, Stage.PENDING]
    w.alive["b.1"] = report("b")
    assert w.after() == [Stage.DONE, Stage.DRAINING]


def test_stuck_drain_fails_rollout_unless_unbounded() -> None:
    w = make_simulation("a")
    w.after()
    limit = 30 + policy.EXIT_GRACE.total_seconds()
    assert w.after(limit - 1) == [Stage.DRAINING]
    assert w.after() == [Stage.FAILED] and w.rollout.error == "a on h: the worker did not exit after its drain deadline"
    assert w.rollout.state is RolloutState.FAILED
    patient = make_simulation("a", drain=DrainOptions(timedelta(seconds=30), AtDeadline.WAIT))
    patient.after()
    assert patient.after(1_000_000) == [Stage.DRAINING]


def test_lost_drain_command_is_resent() -> None:
    w = make_simulation("a")
    w.after()
    w.alive["a.1"] = report("a")  # the worker never received the drain
    for _ in range(12):
        w.alive["a.1"] = report("a")
        w.after()
    assert w.notifications == [("drain", "a.1")] * 3


KEPT = Cordon(host="h", name="a", pool="default", worker_id=WorkerId("a.1"), by="op", at=BEGIN)


@pytest.mark.parametrize("before", [None, KEPT], ids=["meanwhile", "before"])
def test_operator_cordoned_successor_counts_as_healthy(before: Cordon | None) -> None:
    """A persistent cordon survives restarts."""
    w = make_simulation("a")
    w.alive["a.1"] = report("a", cordoned=before is not None, cordon=before)
    w.__post_init__()
    w.after()
    w.gone("a")
    w.born("a", cordoned=True, cordon=KEPT)
    assert w.after() == [Stage.SETTLING]
    assert w.after(5) == [Stage.DONE]
    assert w.notifications == [("drain", "a.1")]


@pytest.mark.parametrize(("kept", "again"), [(None, ("a.1",)), (KEPT, ())])
def test_transient_cordon_survives_abort_but_not_restart(kept: Cordon | None, again: tuple[str, ...]) -> None:
    w = make_simulation("a")
    w.alive["a.1"] = report("a", cordoned=True, cordon=kept)
    w.__post_init__()
    w.after()
    step = policy.end(w.rollout, RolloutState.ABORTED, "by ops", list(w.alive.values()), w.now)
    assert (step.uncordon, step.cordon) == (("a.1",), again)
    w.gone("a")
    w.born("a")
    w.after()
    assert w.after(5) == [Stage.DONE]
    assert w.notifications == [("drain", "a.1")]


def test_embedded_draining_and_missing_workers_are_skipped() -> None:
    w = make_simulation("a", "b", "c", "d")
    w.alive["a.1"] = report("a", embedded=True)
    w.__post_init__()
    w.alive["b.1"] = replace(w.alive["b.1"], draining=True, cordoned=True)
    w.gone("c")
    assert w.after() == [Stage.SKIPPED, Stage.PENDING, Stage.PENDING, Stage.DRAINING]
    w.gone("d")
    w.born("d")
    w.after()
    assert w.after(5) == [Stage.SKIPPED, Stage.SKIPPED, Stage.PENDING, Stage.DONE]
    assert w.after(59)[2] is Stage.SKIPPED
    assert w.rollout.state is RolloutState.COMPLETED
    assert w.notifications == [("drain", "d.1")]
    assert {m.name: m.reason for m in w.rollout.members if m.reason} == {
        "a": "the worker is embedded in an API process, which a drain does not restart",
        "b": "the worker is already being drained",
        "c": "the worker has exited",
    }


def test_recently_cancelled_drain_does_not_skip_worker() -> None:
    """After an aborted rollout, the registry shows the drain until the worker's next report."""
    w = make_simulation("a")
    w.alive["a.1"] = replace(w.alive["a.1"], draining=True, cordoned=True)
    assert (w.after(), w.after(4)) == ([Stage.PENDING], [Stage.PENDING])
    w.alive["a.1"] = report("a")
    assert w.after() == [Stage.DRAINING]


def test_already_restarted_worker_is_not_drained() -> None:
    w = make_simulation("a", "b")
    w.gone("b")
    w.born("b")
    w.after()
    w.gone("a")
    w.born("a")
    w.after()
    assert w.after(5) == [Stage.DONE, Stage.SETTLING]
    assert w.notifications == [("drain", "a.1")]


def test_abort_uncordons_workers_still_serving() -> None:
    w = make_simulation("a", "b", "c", batch=2)
    w.after()
    w.alive["b.1"] = replace(w.alive["b.1"], state=WorkerState.STOPPING)
    step = policy.end(w.rollout, RolloutState.ABORTED, "by ops", list(w.alive.values()), w.now)
    assert [m.stage for m in step.rollout.members] == [Stage.RELEASED, Stage.DRAINING, Stage.PENDING]
    assert step.uncordon == ("a.1",) and step.cordon == ()
    assert (step.rollout.state, step.rollout.error) == (RolloutState.ABORTED, "by ops")


EVENTS = st.lists(st.tuples(st.sampled_from("abcd"), st.sampled_from(["end", "start", "blip", "crash"])), max_size=40)


@given(EVENTS, st.integers(1, 4))
@examples(60)
def test_concurrent_drains_never_exceed_batch_size(events: Sequence[tuple[str, str]], batch: int) -> None:
    w = make_simulation("a", "b", "c", "d", batch=batch)
    lives = dict.fromkeys("abcd", 1)
    for name, event in events:
        current = f"{name}.{lives[name]}"
        if event == "start" and current not in w.alive:
            lives[name] += 1
            w.born(name, lives[name])
        elif event == "crash" or (event == "end" and current in w.alive and w.alive[current].draining):
            w.alive.pop(current, None)
        kept = w.alive
        if event == "blip":
            w.alive = {}
        w.after()
        w.alive = kept
        under_way = [stage for stage in w.stages if stage.in_progress]
        assert len(under_way) <= batch
        drained = [each for verb, each in w.notifications if verb == "drain"]
        assert all(each.endswith(".1") for each in drained), "a successor is never drained"
        if not w.rollout.state.is_active:
            return


def test_members_are_sorted_by_name_and_then_by_host() -> None:
    members = policy.build_members([report("b", host="1"), report("a", 2, host="3"), report("a", 3, host="2")])
    assert [(each.name, each.host, each.reason) for each in members] == [
        ("a", "2", None),
        ("a", "3", None),
        ("b", "1", None),
    ]


@pytest.mark.parametrize(
    ("state", "cordoned"), [({}, False), ({"cordoned": True}, True), ({"cordoned": True, "draining": True}, False)]
)
def test_cordon_of_a_drain_is_not_the_members_own(state: dict[str, bool], cordoned: bool) -> None:
    assert policy.build_members([report("a", **state)])[0].cordoned is cordoned


def test_only_the_first_step_announces_the_rollout() -> None:
    w = RolloutSimulation({each.id: each for each in (report("a"), report("b"), report("c", embedded=True))})
    alive = list(w.alive.values())
    assert policy.advance(w.rollout, alive, BEGIN).announce == ("a.1", "b.1")
    assert policy.advance(replace(w.rollout, revision=1), alive, BEGIN).announce == ()


def test_worker_awaits_its_restart_until_a_successor_serves() -> None:
    w = make_simulation("a", "b")
    w.after()
    w.gone("a")
    w.born("a")
    w.after()
    assert [policy.awaits_restart(w.rollout, WorkerId(each)) for each in ("a.1", "a.2", "b.1")] == [False, False, True]


def test_each_stage_records_when_it_began() -> None:
    w = make_simulation("a", "b", "c")
    w.after()
    assert (w.rollout.members[0].since, w.rollout.members[0].told_at) == (w.now, w.now)
    w.gone("a")
    w.after()
    assert (w.stages[0], w.rollout.members[0].since) == (Stage.STARTING, w.now)
    w.born("a")
    w.after()
    w.after(5)
    assert (w.stages[0], w.rollout.members[0].since) == (Stage.DONE, w.now)
    later = w.now + timedelta(seconds=1)
    ended = policy.end(w.rollout, RolloutState.FAILED, "stopped", list(w.alive.values()), later).rollout
    assert (ended.ended_at, ended.members[1].stage, ended.members[1].since) == (later, Stage.RELEASED, later)


def test_worker_that_was_restarted_by_other_means_must_become_healthy_in_time() -> None:
    w = make_simulation("a")
    w.gone("a")
    w.born("a", state=WorkerState.STARTING)
    assert w.after() == [Stage.STARTING]
    [member] = w.rollout.members
    assert (member.since, member.successor, member.successor_version) == (w.now, "a.2", "2.0")
    assert w.after(59) == [Stage.STARTING]
    assert w.after() == [Stage.FAILED]
    assert (w.rollout.ended_at, w.rollout.members[0].since) == (w.now, w.now)


def test_problem_of_a_successor_is_cleared_when_it_is_healthy() -> None:
    w = make_simulation("a")
    w.gone("a")
    w.born("a", state=WorkerState.STARTING)
    w.after()
    w.born("a")
    assert (w.after(), w.rollout.members[0].reason) == ([Stage.SETTLING], None)


def test_drain_without_a_deadline_fails_after_the_assumed_one() -> None:
    w = make_simulation("a", drain=DrainOptions())
    w.after()
    assert w.after((policy.ASSUMED_DRAIN_DEADLINE + policy.EXIT_GRACE).total_seconds() - 1) == [Stage.DRAINING]
    assert w.after() == [Stage.FAILED]


def test_cordon_from_after_the_start_of_the_rollout_outlasts_an_abort() -> None:
    w = make_simulation("a")
    w.born("a", 1, cordoned=True)
    w.after()
    assert policy.end(w.rollout, RolloutState.FAILED, "stopped", list(w.alive.values()), w.now).cordon == ("a.1",)
