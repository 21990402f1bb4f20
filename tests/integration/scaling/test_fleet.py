"""Test that scale-down removes only idle or drained workers, across leader changes."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.core.model.fleet.rollout import Member, RolloutRules
from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.ids import WorkerId
from oah.core.policy.scaling.sizing import SizingRules
from oah.errors import Broken, Unavailable
from oah.ports.store.access.audit import AuditFilter
from oah.ports.store.fleet.scaling import ScaleOutcome
from oah.ports.telemetry import NullTelemetry
from oah.services.scaling.observation import NAME_MISMATCH
from tests.support.harnesses.scale_world import POOL, QUICK, ScaleWorld, Unit, bounds

pytestmark = pytest.mark.expensive


@pytest.fixture
def world(tmp_path: Path, sqlite_template: Path) -> Iterator[ScaleWorld]:
    world = ScaleWorld(Path(shutil.copy(sqlite_template, tmp_path)))
    yield world
    assert world.interrupted == []
    world.close()


def test_scale_down_removes_idle_then_drains_busy(world: ScaleWorld) -> None:
    world.have(busy=6, idle=4)
    leader = world.leader(bounds(0, 4))
    world.passes(leader, 2)
    assert world.target.writes == [], "workers are drained before they are removed"
    assert len(world.going()) == 6 and {"w7", "w8", "w9", "w10"} < world.going()
    world.passes(leader, 2)
    [(size, victims)] = world.target.writes
    assert (size, set(victims)) == (6, {"w7", "w8", "w9", "w10"})
    two = world.going()
    assert len(two) == 2
    world.passes(leader, 20)
    assert (world.target.size, world.going()) == (6, two)
    for name in sorted(two):
        world.units[name].busy = 0
        world.passes(leader, 3)
    assert world.target.size == 4 == sum(unit.busy for unit in world.units.values())
    assert not any(unit.commands for unit in world.units.values())
    [only] = world.decisions()
    assert (only.current, only.desired, only.outcome, only.reason) == (10, 4, ScaleOutcome.SCALED, "bounds")
    assert set(only.detail["removed"]) == {"w7", "w8", "w9", "w10", *two}
    assert (only.inputs["running"], only.inputs["maximum"]) == (6, 4)
    assert (only.inputs["oldest_wait_seconds"], only.inputs["wait_p95_seconds"]) == (0, None)


def test_returning_load_cancels_drains(world: ScaleWorld) -> None:
    world.have(busy=6, idle=0)
    shrinking, growing = bounds(0, 2), bounds(5, 100)
    world.passes(world.leader(shrinking), 2)
    four = world.going()
    assert len(four) == 4
    leader = world.leader(growing)
    world.passes(leader, 2)
    assert world.going() == set()
    assert world.target.writes == []
    assert all(world.units[name].commands == ["drain", "uncordon"] for name in four)
    assert [each.outcome for each in world.decisions()] == [ScaleOutcome.OVERTAKEN, ScaleOutcome.SCALED]
    world.ready = 3
    world.passes(leader, 1)
    assert world.target.writes == [(9, ())]


def test_partial_reversal_still_removes_idle_worker(world: ScaleWorld) -> None:
    world.have(busy=6)
    world.passes(world.leader(bounds(0, 2)), 2)
    world.units[sorted(world.going())[0]].busy = 0
    empty = sorted(world.going())[0]
    world.passes(world.leader(bounds(5, 5)), 1)
    assert world.going() == {empty}
    world.passes(world.leader(bounds(5, 5)), 1)
    leader = world.leader(bounds(5, 5))
    world.passes(leader, 3)
    assert (world.target.size, world.ended) == (5, [empty])


def test_next_leader_resumes_drain(world: ScaleWorld) -> None:
    world.have(busy=3, idle=1)
    one = world.leader(bounds(0, 1))
    world.passes(one, 1)
    before = world.going()
    two = world.leader(bounds(0, 1), "two")
    world.passes(two, 3)
    assert world.ended == ["w4"]
    for unit in world.units.values():
        unit.busy = 0 if unit.name in before else unit.busy
    world.passes(two, 3)
    assert world.target.size == 1
    assert [each.outcome for each in world.decisions()] == [ScaleOutcome.SCALED]
    assert sorted(world.ended) == sorted(before)


@pytest.mark.parametrize("at", ["add_decision", "update_decision", "resize"])
def test_scale_down_survives_leader_crash_at_any_call(
    world: ScaleWorld, at: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Crash at the nth call of each kind, increasing n until the pass completes."""

    class Died(BaseException):
        pass

    for number in range(1, 4):
        world.units.clear()
        world.ended.clear()
        world.have(busy=2, idle=3)
        left = [number]
        owner = world.target if at == "resize" else world.store.real.scaling

        def dies(*args: object, real: object = getattr(owner, at), left: list[int] = left, **more: object) -> object:
            answer = real(*args, **more)  # type: ignore[operator]
            left[0] -= 1
            if left[0] == 0:
                raise Died
            return answer

        with monkeypatch.context() as patch:
            patch.setattr(owner, at, dies, raising=False)
            doomed = world.leader(bounds(0, 2))
            for _ in range(6):
                try:
                    world.passes(doomed)
                except Died:
                    break
        world.passes(world.leader(bounds(0, 2), "next"), 8)
        assert (world.target.size, sorted(world.ended)) == (2, ["w3", "w4", "w5"]), (at, number)
        assert world.going() == set()
        assert not any(unit.cordoned for unit in world.units.values())
        assert world.decisions()[-1].outcome is ScaleOutcome.SCALED


def test_crash_during_reversal_leaves_no_cordon(world: ScaleWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.have(busy=4)
    world.passes(world.leader(bounds(0, 2)), 1)
    with monkeypatch.context() as patch:
        patch.setattr(world.store, "update_decision", lambda *a, **k: 1 / 0, raising=False)
        with pytest.raises(ZeroDivisionError):
            world.leader(bounds(4, 4))()
    assert world.decisions()[-1].outcome is ScaleOutcome.BEGUN
    world.passes(world.leader(bounds(4, 4), "next"), 2)
    assert not any(unit.cordoned for unit in world.units.values())
    assert world.decisions()[-1].outcome is ScaleOutcome.SCALED


def test_two_leaders_at_once_do_no_harm(world: ScaleWorld) -> None:
    world.have(busy=2, idle=4)
    one, two = world.leader(bounds(0, 2), "one"), world.leader(bounds(0, 2), "two")
    world.target.before_resize = lambda: None
    for _ in range(6):
        one()
        two()
        world.tick(2)
    assert (world.target.size, sorted(world.ended)) == (2, ["w3", "w4", "w5", "w6"])


def test_leader_rereads_after_decision_conflict(world: ScaleWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both leaders see no open decision, and the second writes first."""
    world.have(busy=0, idle=3)
    one, two = world.leader(bounds(0, 1), "one"), world.leader(bounds(0, 1), "two")
    read = world.store.scaling.get_open_decision
    with monkeypatch.context() as patch:

        def late(pool: str) -> object:
            found = read(pool)
            patch.undo()
            two()
            return found

        patch.setattr(world.store, "get_open_decision", late, raising=False)
        one()
    assert [each.holder for each in world.decisions()] == ["two"]
    world.tick(5)
    world.passes(one, 3)
    assert world.target.size == 1


def test_registry_loss_does_not_shrink_pool(world: ScaleWorld) -> None:
    world.have(busy=3, idle=3)
    leader = world.leader(QUICK)
    world.passes(leader, 1)
    for unit in world.units.values():
        unit.silent = True
    world.sure = False
    world.passes(leader, 40)
    assert (world.target.writes, world.decisions()) == ([], [])
    world.sure = True  # Even with trusted data, no worker is known to be idle.
    world.passes(leader, 8)
    assert world.target.writes == []
    for unit in world.units.values():
        unit.silent = False
    world.passes(leader, 8)
    assert world.target.size == 3


def test_rollout_blocks_scale_down(world: ScaleWorld) -> None:
    world.have(busy=1, idle=2)
    member = Member(name="w1", worker_id=WorkerId("w1.1"), host="h", version="1", profiles=())
    world.store.rollouts.create_rollout("ro_1", POOL, [member], RolloutRules(), by="me", reason=None)
    leader = world.leader(QUICK)
    world.passes(leader, 10)
    assert (world.target.writes, world.decisions()) == ([], [])
    world.ready = 4
    world.passes(leader, 2)
    assert world.target.size == 5
    assert world.decisions()[0].inputs["doubts"] == ["a rolling restart is under way"]


def test_stale_idle_report_does_not_remove_worker(world: ScaleWorld) -> None:
    """SQL has a run that the worker's report omits."""
    world.have(busy=3)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 1)
    for name in world.going():
        world.units[name].shown = 0
    world.passes(leader, 6)
    assert world.target.writes == []


def test_silent_busy_worker_is_kept(world: ScaleWorld) -> None:
    world.have(busy=3)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 1)
    for name in world.going():
        world.units[name].silent = True
    world.passes(leader, 20)
    assert world.target.writes == []
    for name in world.going():
        world.units[name].busy = 0
    world.passes(leader, 3)
    assert world.target.size == 1


def test_new_leader_keeps_already_silent_busy_worker(world: ScaleWorld) -> None:
    """The new leader has no report with the worker's ID, which changes on restart."""
    world.have(busy=2, idle=1)
    world.units["w1"].silent = True
    leader = world.leader(bounds(0, 1), "new")
    world.passes(leader, 30)
    assert world.ended == ["w3"]
    world.units["w1"].busy = 0
    world.passes(leader, 3)
    assert (world.target.size, world.ended) == (1, ["w3", "w1"])


def test_recently_silent_worker_is_kept(world: ScaleWorld) -> None:
    """The worker owns nothing, but may have missed the drain command."""
    world.have(busy=0, idle=2)
    leader = world.leader(bounds(1, 1))
    world.units["w1"].cordoned = True
    world.passes(leader, 1)
    assert world.going() == {"w1"}
    world.units["w1"].silent = True
    world.passes(leader, 6)
    assert world.target.writes == []
    world.passes(leader, 10)
    assert world.ended == ["w1"]


def test_restarted_worker_is_uncordoned_by_new_id(world: ScaleWorld) -> None:
    world.have(busy=2)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 2)
    [name] = world.going()
    world.restart(name)
    world.passes(leader, 1)
    assert world.units[name].cordoned
    world.units[name].busy = 1
    world.passes(world.leader(bounds(2, 2)), 2)
    assert not world.units[name].cordoned and world.going() == set()


def test_stale_leader_keeps_reinstated_workers(world: ScaleWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.have(busy=0, idle=3)
    old, new = world.leader(bounds(1, 1), "old"), world.leader(bounds(3, 3), "new")
    world.passes(old, 2)
    read = world.store.owners.list_owners_by_worker
    taken_back: list[bool] = []
    with monkeypatch.context() as patch:

        def late(ids: object) -> object:
            patch.undo()
            new()
            world.tick(0)
            taken_back.append(not world.going())
            return read(ids)

        patch.setattr(world.store, "list_owners_by_worker", late, raising=False)
        world.tick(5)
        old()
    assert taken_back == [True]
    assert world.target.writes == []
    assert world.going() == set() and len(world.units) == 3
    assert not any(unit.cordoned for unit in world.units.values())


def test_removal_waits_while_load_is_uncertain(world: ScaleWorld) -> None:
    world.have(busy=1, idle=2)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 1)
    world.sure = False
    world.passes(leader, 10)
    assert (len(world.going()), world.target.writes) == (2, [])
    world.sure = True
    world.passes(leader, 3)
    assert world.target.size == 1


def test_stuck_worker_does_not_block_other_removals(world: ScaleWorld) -> None:
    """A stuck worker stops reporting, ignores commands or never finishes."""
    world.have(busy=3, idle=3)
    world.units["w4"].deaf = True
    world.units["w5"].silent = True
    leader = world.leader(bounds(0, 2))
    world.passes(leader, 4)
    assert world.ended == ["w6"]
    world.passes(leader, 20)
    assert sorted(world.ended) == ["w5", "w6"]
    assert "w4" in world.going()


def test_idle_worker_replaces_long_draining_victim(world: ScaleWorld) -> None:
    world.have(busy=3)
    leader = world.leader(bounds(0, 2))
    world.passes(leader, 2)
    [long] = world.going()
    other = next(name for name in world.units if name != long)
    world.units[other].busy = 0
    world.passes(leader, 3)
    assert world.going() == {long}
    world.passes(leader, 12)
    assert (world.ended, world.going()) == ([other], set())
    assert [row.reason for row in world.decisions()] == ["bounds", "instead"]
    assert world.units[long].commands == ["drain", "uncordon"]


def test_victim_chosen_from_stale_report_is_replaced(world: ScaleWorld) -> None:
    """A second decision corrects a choice based on late reports without interrupting runs."""
    world.have(busy=6, idle=4)
    late = [name for name, unit in world.units.items() if unit.busy][:3]
    for name in late:
        world.units[name].shown, world.units[name].born = 0, world.clock.seconds
    leader = world.leader(bounds(1, 4))
    world.passes(leader)
    assert set(late) < world.going()
    for name in late:
        world.units[name].shown = None
    world.passes(leader, 12)
    assert [row.reason for row in world.decisions()] == ["bounds", "instead"]
    assert len(world.ended) == 4 and world.interrupted == []
    assert all(world.units[name].busy for name in world.going()) and len(world.going()) == 2


def test_restarted_victim_is_drained_again(world: ScaleWorld) -> None:
    world.have(busy=2)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 2)
    [name] = world.going()
    world.restart(name)
    world.units[name].busy = 1
    world.passes(leader, 2)
    assert world.units[name].cordoned
    world.units[name].busy = 0
    world.passes(leader, 3)
    assert world.ended == [name]


def test_operator_cordon_is_preferred_and_preserved(world: ScaleWorld) -> None:
    world.have(busy=2, idle=1)
    world.units["w1"].cordoned = True
    leader = world.leader(bounds(0, 2))
    world.passes(leader, 3)
    assert world.going() == {"w1"}
    world.passes(world.leader(bounds(3, 3)), 2)
    assert (world.going(), world.units["w1"].commands) == (set(), [])


def test_ordinal_target_removes_only_idle_workers(world: ScaleWorld) -> None:
    world.have(busy=6, idle=2)
    world.target.highest = True
    for name, busy in (("w1", 0), ("w2", 0), ("w7", 1), ("w8", 0)):
        world.units[name].busy = busy
    leader = world.leader(bounds(0, 4))
    world.passes(leader, 4)
    assert (world.ended, world.target.size) == (["w8"], 7)
    world.units["w5"].busy = 0
    world.passes(leader, 10)
    assert world.ended == ["w8"]
    for name in ("w6", "w7"):
        world.units[name].busy = 0
    world.passes(leader, 4)
    assert (world.target.size, set(world.ended)) == (4, {"w5", "w6", "w7", "w8"})


def test_unstarted_units_are_removed_first(world: ScaleWorld) -> None:
    world.have(busy=2, idle=2)
    world.target.size, world.target.quota = 6, 4
    world.passes(world.leader(bounds(5, 5)), 2)
    assert (world.target.writes, world.going()) == ([(5, ())], set())
    leader = world.leader(bounds(3, 3))
    world.passes(leader, 6)
    assert (world.target.size, len(world.ended), world.going()) == (3, 1, set())
    assert [size for size, _ in world.target.writes] == [5, 4, 3]


def test_missing_unit_cancels_drain(world: ScaleWorld) -> None:
    """Dropping the missing unit already gives the desired size."""
    world.have(busy=4)
    leader = world.leader(bounds(3, 3))
    world.passes(leader, 2)
    [name] = world.going()
    other = next(each for each in world.units if each != name)
    world.units.pop(other)  # Its machine is lost with no replacement.
    world.passes(leader, 10)
    assert (world.going(), world.target.size) == ({name}, 4)
    world.passes(leader, 6)
    assert (world.going(), world.target.size, world.ended) == (set(), 3, [])
    assert not world.units[name].cordoned


def test_unmanaged_worker_load_causes_no_scale_up(world: ScaleWorld) -> None:
    world.have(busy=1)
    world.others = [replace(world.units["w1"].report(slots=1), id=WorkerId("x.1"), name="x", busy=1)]
    world.passes(world.leader(QUICK), 6)
    assert (world.target.writes, world.decisions()) == ([], [])


def test_crashed_worker_is_not_counted_as_unmanaged(world: ScaleWorld) -> None:
    """SQL counts its run and the registry lists it until recovery."""
    world.have(busy=2)
    world.units["w2"].busy = 0
    world.others = [replace(world.units["w2"].report(slots=1), busy=1)]
    world.restart("w2")
    world.passes(world.leader(QUICK), 6)
    assert (world.target.writes, world.decisions()) == ([], [])


def test_scale_up_counts_starting_units(world: ScaleWorld) -> None:
    world.have(busy=1)
    world.ready = 4
    leader = world.leader(QUICK)
    world.passes(leader, 8)
    assert world.target.writes == [(5, ())]
    assert world.outcomes() == [(1, 5, ScaleOutcome.SCALED)]
    assert world.decisions()[0].inputs["pressures"]["saturation"] == 5


def test_pool_scales_from_and_to_zero(world: ScaleWorld) -> None:
    leader = world.leader(QUICK)
    world.passes(leader, 3)
    assert world.target.writes == []
    world.ready = 2
    world.passes(leader, 1)
    assert world.target.size == 2
    world.tick(60)
    world.ready = 0
    for unit in world.units.values():
        unit.busy = 1
    world.passes(leader, 10)
    assert world.target.size == 2
    for unit in world.units.values():
        unit.busy = 0
    world.passes(leader, 8)
    assert world.target.size == 0


def test_target_failure_is_recorded_once(world: ScaleWorld) -> None:
    world.have(busy=1)
    world.ready = 1
    leader = world.leader(QUICK)
    world.target.fails = Unavailable("away")
    for _ in range(3):
        with pytest.raises(Unavailable):
            leader()
        world.tick(5)
    world.target.fails = Broken("no such workload")
    assert leader() is None
    leader()
    assert [(each.outcome, each.detail["error"]) for each in world.decisions()] == [
        (ScaleOutcome.FAILED, "away"),
        (ScaleOutcome.FAILED, "no such workload"),
    ]
    world.target.fails = None
    world.passes(leader, 1)
    assert world.target.size == 2
    assert world.decisions()[-1].outcome is ScaleOutcome.SCALED


@pytest.mark.parametrize("holder", ["one", "two"], ids=["same leader", "next leader"])
def test_end_of_a_target_failure_is_recorded_without_a_resize(world: ScaleWorld, holder: str) -> None:
    world.have(busy=1)
    leader = world.leader(QUICK)
    world.passes(leader, 2)
    world.target.fails = Broken("no supervisor")
    world.passes(leader, 2)
    world.target.fails = None
    world.passes(leader if holder == "one" else world.leader(QUICK, holder), 4)
    assert world.outcomes() == [(1, 1, ScaleOutcome.FAILED), (1, 1, ScaleOutcome.SCALED)]


def test_rejected_resize_is_recorded_once_and_retried(world: ScaleWorld) -> None:
    world.have(busy=1)
    world.ready = 1
    leader = world.leader(QUICK)

    def refuse() -> None:
        raise Unavailable("quota")

    world.target.before_resize = refuse
    for _ in range(4):
        with pytest.raises(Unavailable):
            leader()
        world.tick(5)
    assert world.outcomes() == [(1, 2, ScaleOutcome.FAILED)]
    world.target.before_resize = lambda: None
    world.passes(leader, 1)
    assert world.outcomes() == [(1, 2, ScaleOutcome.FAILED), (1, 2, ScaleOutcome.SCALED)]
    assert world.target.size == 2


def test_desired_size_is_recorded_without_target(world: ScaleWorld) -> None:
    world.have(busy=2)
    leader = world.leader(QUICK, target=None)
    world.passes(leader, 3)
    assert world.decisions() == []
    world.ready = 3
    world.passes(leader, 5)
    assert [(each.desired, each.outcome, each.target) for each in world.decisions()] == [(5, ScaleOutcome.HELD, "none")]
    assert world.target.writes == []


def test_idle_pool_without_target_records_one_recommendation(world: ScaleWorld) -> None:
    world.have(busy=0, idle=2)
    world.passes(world.leader(replace(QUICK, minimum=1, down_cooldown=timedelta(seconds=15)), target=None), 12)
    assert [(each.desired, each.reason) for each in world.decisions()] == [(1, "scale_down")]


def test_idle_pool_without_target_exports_a_steady_desired_size(world: ScaleWorld) -> None:
    desired = []

    class Telemetry(NullTelemetry):
        def gauge(self, name: str, value: float, **labels: str) -> None:
            if (name, labels.get("what")) == ("oah_scale_units", "desired"):
                desired.append(value)

    world.have(busy=0, idle=2)
    rules = replace(QUICK, minimum=1, down_cooldown=timedelta(seconds=15))
    world.passes(world.leader(rules, target=None, telemetry=Telemetry()), 12)
    assert desired == [1] * 12


def test_external_resize_is_recorded_once(world: ScaleWorld) -> None:
    world.have(busy=2)
    world.ready = 1
    leader = world.leader(bounds(2, 9))
    world.passes(leader, 2)
    world.ready = 0
    world.end("w3")
    world.target.size = 2
    world.passes(leader, 4)
    assert [(row.current, row.desired, row.reason) for row in world.decisions()] == [
        (2, 3, "startup"),
        (3, 2, "outside"),
    ]
    world.passes(world.leader(bounds(2, 9), "next"), 3)
    assert len(world.decisions()) == 2
    assert world.decisions()[-1].outcome is ScaleOutcome.SCALED


def test_target_change_uncordons_previous_victims(world: ScaleWorld) -> None:
    """The target setting changes during a drain."""
    world.have(busy=3)
    world.units["w3"].cordoned = True
    world.passes(world.leader(bounds(0, 1)), 2)
    assert world.going() == {"w2", "w3"}
    leader = world.leader(bounds(0, 1), "next", target=None)
    world.passes(leader, 3)
    assert world.units["w2"].commands == ["drain"]
    world.passes(leader, 15)
    assert (world.units["w2"].commands, world.units["w3"].commands) == (["drain", "uncordon"], [])
    assert world.going() == set()
    assert world.decisions()[1].detail == {"why": "the scaling target changed from 'fake' to 'none'"}
    assert [each.outcome for each in world.decisions()] == [
        ScaleOutcome.OVERTAKEN,
        ScaleOutcome.HELD,
        ScaleOutcome.HELD,
    ]


def test_drain_command_includes_deadline(world: ScaleWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.have(busy=2)
    drain = DrainOptions(timedelta(seconds=90), AtDeadline.REQUEUE)
    world.passes(world.leader(bounds(0, 1), drain=drain), 1)
    [name] = world.going()
    assert world.units[name].drain_options == {"deadline_ms": 90_000, "then": "requeue", "stay": True}
    assert {row.action for row in world.store.audit_log.list_audit_entries(AuditFilter()).items} == {"worker.drain"}
    [row] = world.store.audit_log.list_audit_entries(AuditFilter()).items
    assert row.actor == "controller:one"


def test_unit_that_never_starts_is_removed(world: ScaleWorld) -> None:
    world.have(busy=1)
    world.start("w2", timedelta(days=1))
    world.target.size = 2
    leader = world.leader(bounds(2, 2))
    world.passes(leader, 1)
    world.ready = 9
    world.passes(world.leader(bounds(2, 9)), 2)
    assert world.decisions()[-1].inputs["starting"] == 1
    world.tick(120)
    world.passes(leader, 20)
    world.units["w1"].busy = 0
    world.ready = 0
    world.passes(world.leader(bounds(1, 1)), 40)
    assert "w2" in world.ended


def test_a_new_leader_keeps_the_cooldown_of_the_last(world: ScaleWorld) -> None:
    world.have(busy=2, idle=2)
    rules: SizingRules = replace(QUICK, down_cooldown=timedelta(seconds=60))
    world.ready = 2
    world.passes(world.leader(bounds(5, 5)), 1)
    world.ready = 0
    world.passes(world.leader(rules, "two"), 6)
    assert world.going() == set()
    world.passes(world.leader(rules, "three"), 14)
    assert world.target.size < 5 or world.going()


def other(name: str, busy: int) -> WorkerReport:
    report = Unit(name, begins=0, born=0, busy=busy).report(slots=8)
    return replace(report, host="elsewhere")


def test_load_of_other_workload_is_excluded(world: ScaleWorld) -> None:
    """The pool has two workloads, and only one is scaled."""
    world.have(busy=1, idle=1)
    world.others = [other("x1", 8), other("x2", 7)]
    leader = world.leader(QUICK)
    world.passes(leader, 6)
    assert (world.target.size, world.ended) == (1, ["w2"])
    world.ready = 2
    world.passes(leader, 2)
    assert world.target.size == 3


def test_mismatched_worker_names_block_removal(world: ScaleWorld) -> None:
    world.have(busy=2, idle=1)
    world.others = [other(f"node-{number}", unit.busy) for number, unit in enumerate(world.units.values())]
    for unit in world.units.values():
        unit.silent = True
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 40)
    assert (world.target.size, world.going()) == (3, set())
    world.ready = 9
    world.passes(world.leader(bounds(0, 9)), 2)
    assert world.decisions()[-1].inputs["doubts"] == [NAME_MISMATCH]


def test_host_bound_sessions_count_for_matching_target(world: ScaleWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.have(busy=1)
    world.bound = {"h": 3, "elsewhere": 9}
    leader = world.leader(QUICK)
    world.passes(leader, 3)
    assert world.target.size == 1
    read = world.target.read
    monkeypatch.setattr(world.target, "read", lambda: replace(read(), host="h"))
    world.passes(leader, 2)
    assert world.target.size == 4


def test_decision_with_unreadable_removals_does_not_block_its_pool(
    world: ScaleWorld, tmp_path: Path, sqlite_template: Path
) -> None:
    world.have(busy=1, idle=1)
    leader = world.leader(bounds(1, 1))
    world.passes(leader)
    with closing(sqlite3.connect(tmp_path / sqlite_template.name)) as database, database:
        assert database.execute("UPDATE scale_decisions SET going = '[1]' WHERE outcome = 'draining'").rowcount == 1
    world.passes(leader, 8)
    assert (world.target.size, len(world.ended)) == (1, 1)
