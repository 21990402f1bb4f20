"""Test when recovered runs resume together, when they are kept apart, and which losses are not counted."""

import json
from datetime import timedelta
from functools import partial

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.recovery import lost_runs
from oah.core.policy.recovery.lost_runs import Strategy
from oah.ports.store.fleet.commands import CommandKind
from tests.model.world import World
from tests.support.harnesses.worlds import MakeWorld
from tests.support.samples.breakers import worker_value

RUNS = 4


@pytest.fixture
def world(make_world: MakeWorld) -> World:
    return make_world(strategy=Strategy.REQUEUE_RUNNING, max_attempts=3, sessions=0)


def submit(world: World, count: int = RUNS) -> list[RunId]:
    sessions = [SessionId(f"s{number}") for number in range(count)]
    for session in sessions:
        world.open_session(session)
    return [world.submit(session).run.id for session in sessions]


def start(world: World) -> int:
    """Let the worker take as many runs as it accepts, and return their number."""
    worker = world.workers["w1"]
    worker.claim(want=RUNS)
    worker.start()
    return len(worker.entries)


def attempts_used(world: World, run: RunId) -> int:
    return world.store.runs.get_run(run, None).recovery_attempts


def test_runs_resume_together_after_one_loss_and_apart_after_two(world: World) -> None:
    submit(world)
    for expected in (RUNS, RUNS, 1):
        assert start(world) == expected
        world.kill("w1", known_dead=True)
    world.check()


@pytest.mark.parametrize("order", [1, -1], ids=["fragile run first", "fragile run last"])
def test_loss_of_a_last_attempt_makes_all_runs_of_the_worker_suspects(world: World, order: int) -> None:
    """The leases expire in separate passes."""
    fragile, *_ = submit(world)
    world.sql.execute(f"UPDATE runs SET recovery_max_attempts = 1 WHERE id = '{fragile}'")
    assert start(world) == RUNS
    owners = world.store.owners.list_owners()
    world.kill("w1")
    for owner in owners[::order]:
        [result] = world.leaders[0].services.recover([owner], cause="worker_lost", by="leader")
        assert result.applied
    assert [world.store.runs.get_run(owner.run_id, None).recovery["suspect"] for owner in owners] == [True] * RUNS
    assert start(world) == 1


@pytest.mark.parametrize(
    ("steps", "used"),
    [
        ("shutdown", 0),
        ("drain take", 0),
        ("drain", 1),
        ("cordon take", 1),
        ("drain uncordon take", 1),
        ("drain uncordon drain take", 0),
        ("shutdown uncordon take", 0),
    ],
)
def test_loss_is_not_counted_while_the_worker_drains(world: World, steps: str, used: int) -> None:
    [run] = submit(world, 1)
    start(world)
    worker = world.workers["w1"].id
    world.store.recovery.record_shutdown(world.workers["w2"].id)
    for step in steps.split():
        if step == "shutdown":
            world.store.recovery.record_shutdown(worker)
        elif step == "take":
            world.store.commands.take_commands(worker)
        else:
            world.store.commands.send_worker_command(worker, CommandKind(step), by="operator")
    world.kill("w1", known_dead=True)
    assert (world.store.runs.get_run(run, None).status, attempts_used(world, run)) == (RunStatus.QUEUED, used)
    world.check()


def test_uncounted_losses_make_no_suspects_and_are_capped(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lost_runs, "MAX_UNCOUNTED_LOSSES", 2)
    run, _ = submit(world, 2)
    start(world)
    world.kill("w1", known_dead=True)
    for _ in range(3):
        assert (start(world), attempts_used(world, run)) == (2, 1)
        world.store.recovery.record_shutdown(world.workers["w1"].id)
        world.kill("w1", known_dead=True)
    assert (start(world), attempts_used(world, run)) == (1, 2)
    world.check()


def start_on_both(world):
    """Let two workers take half of the runs each, and return how many have started."""
    for worker in (world.workers["w1"], world.workers["w2"]):
        worker.claim(want=RUNS // 2)
        worker.start()
    return len(world.store.owners.list_owners())


def lose_both(world):
    """Recover the two workers' runs one worker after the other."""
    for name in ("w1", "w2"):
        world.kill(name, known_dead=True)


def count_suspects(world):
    return sum(run.is_suspect for run in world.store.suspects.list_unfinished_lost_runs())


def test_workers_that_are_lost_together_make_suspects_only_with_the_last_attempt(world):
    submit(world)
    for suspects in (0, 0, RUNS):
        assert start_on_both(world) == RUNS
        lose_both(world)
        world.lead(0, "review_suspects")
        assert count_suspects(world) == suspects
    assert start_on_both(world) == 2
    world.check()


def test_one_outage_spares_the_neighbours_of_a_run_with_one_attempt(world):
    submit(world)
    world.sql.execute("UPDATE runs SET recovery_max_attempts = 1")
    start_on_both(world)
    lose_both(world)
    assert count_suspects(world) == RUNS // 2, "the first recovery cannot know of the second"
    world.lead(0, "review_suspects")
    assert start_on_both(world) == RUNS


def test_suspects_that_an_earlier_release_stored_after_two_outages_resume(world):
    runs = submit(world)
    for _ in range(2):
        start_on_both(world)
        lose_both(world)
        world.lead(0, "review_suspects")
    for run in runs:
        record = world.store.runs.get_run(run, None).recovery
        history = [{name: value for name, value in each.items() if name != "seen_at"} for each in record["history"]]
        stored = json.dumps(record | {"suspect": True, "history": history})
        world.sql.execute(f"UPDATE runs SET recovery = '{stored}' WHERE id = '{run}'")
    assert count_suspects(world) == RUNS
    world.lead(0, "review_suspects")
    assert start_on_both(world) == RUNS


def test_operator_releases_the_suspects_of_a_pool_and_a_workspace(world):
    submit(world)
    for _ in range(2):
        start(world)
        world.kill("w1", known_dead=True)
    world.lead(0, "review_suspects")
    release = partial(world.store.suspects.release_suspects, by="operator")
    assert [release("shop", None), release(None, "gpu"), release("default", "default")] == [0, 0, RUNS]
    world.lead(0, "review_suspects")
    for expected in (RUNS, RUNS, 1):
        assert start(world) == expected
        world.kill("w1", known_dead=True)


@pytest.mark.parametrize("max_attempts", [1, 3])
def test_crash_after_a_release_quarantines_no_run(world, max_attempts):
    runs = submit(world)
    world.sql.execute(f"UPDATE runs SET recovery_max_attempts = {max_attempts}, recovery_attempts = {max_attempts - 1}")
    world.sql.execute("""UPDATE runs SET recovery = '{"suspect": false}'""")
    assert start(world) == RUNS
    world.kill("w1", known_dead=True)
    assert world.store.suspects.release_suspects(None, None, by="operator") == RUNS
    world.lead(0, "review_suspects")
    assert start(world) == RUNS
    world.kill("w1", known_dead=True)
    found = [world.store.runs.get_run(run, None) for run in runs]
    counts = {(run.status, run.recovery["attempts"], run.recovery["total"]["recovery_attempts"]) for run in found}
    assert counts == {(RunStatus.QUEUED, 1, max_attempts)}


@pytest.mark.parametrize(("is_draining", "suspects"), [(False, 0), (True, RUNS)])
def test_idle_worker_that_falls_silent_with_a_busy_one_shows_an_outage(world, is_draining, suspects):
    submit(world)
    for number in range(2):
        start(world)
        idle = worker_value(f"idle{number}")
        world.broker.heartbeat(idle, ttl=timedelta(minutes=1))
        if is_draining:
            world.store.recovery.record_shutdown(idle.id)
        world.kill("w1", known_dead=True)
        world.broker.expire_reports([idle.id])
        world.lead(0, "remove_departed_workers", "review_suspects")
    assert count_suspects(world) == suspects


def test_suspect_that_was_lost_again_is_not_cleared_by_an_older_verdict(world):
    submit(world, 1)
    for _ in range(3):
        seen = {run.id: run for run in world.store.suspects.list_unfinished_lost_runs()}
        start(world)
        world.kill("w1", known_dead=True)
    assert (world.store.suspects.clear_suspects(seen), count_suspects(world)) == ([], 1)
