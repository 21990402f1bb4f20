"""Test fleet cancellation and busy-session policies against the agents' own logs."""

import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import RunId, SessionId
from oah.ports.store.protocol import AcceptedRun, NewRun, SubmitLimits
from oah.services.runs.cancel import cancel
from oah.services.runs.submit import commit, enqueue_accepted
from tests.support.harnesses.arena import FleetHarness, open_fleet_harness
from tests.support.harnesses.terminals import sleep_argument, sleeping_pids
from tests.support.plugins.ordering import FULL
from tests.support.servers.servers_sql import PostgresServer
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

RUNS, SESSIONS, USERS = 1_000 if FULL else 250, 24, 6
SEED = 20260101


@pytest.fixture(scope="module")
def opened(postgres_server: PostgresServer) -> Iterator[FleetHarness]:
    env = {"OAH_WORKER__HEARTBEAT_SECONDS": "1"}
    with open_fleet_harness(postgres_server, workers=2, slots=8, env=env) as arena:
        yield arena


@pytest.fixture
def arena(opened: FleetHarness) -> Iterator[FleetHarness]:
    """Provide the fleet and check its invariants afterwards."""
    yield opened
    assert not opened.unexplained()


def notes(path: Path) -> dict[str, list[str]]:
    """Return the `start` and `end` entries logged for each run."""
    found: dict[str, list[str]] = {}
    for line in path.read_text().splitlines() if path.exists() else ():
        run, word = line.split()
        found.setdefault(run, []).append(word)
    return found


def test_a_cancelled_run_was_never_executed_in_full(arena: FleetHarness) -> None:
    """Race workers by cancelling each run 0 to 20 ms after submit.

    Busy sessions ensure that some runs are still queued.
    """
    diary = arena.ledger.with_name("diary")
    text = f"echo $OAH_RUN_ID start >> {diary}; sleep {{}}; echo $OAH_RUN_ID end >> {diary}"
    sessions = [arena.session() for _ in range(SESSIONS)]
    busy = arena.submit(sessions[0], "sleep 200")
    arena.wait(lambda: arena.fleet.client.run(busy)["status"] == "running", busy, within=30, description="one is busy")
    answers: dict[str, str] = {}
    lock, pause = threading.Lock(), threading.Event()

    store, broker = open_store(arena.server.url(arena.database)), arena.redis.broker()
    epoch = store.recovery.current_epoch()
    assert epoch is not None

    def user(number: int) -> None:
        """Submit and cancel through the services, so that HTTP latency does not hide the race."""
        chance = random.Random(SEED + number)
        for n in range(number, RUNS, USERS):
            run_id = RunId(f"run_race_{n:04d}")
            new = NewRun(
                run_id, DEFAULT_WORKSPACE, SessionId(sessions[n % SESSIONS]), text.format(0.01 if n % 10 else 0.5)
            )
            accepted = commit(store.submissions, [new], SubmitLimits())
            enqueue_accepted(broker, store, epoch, [one for one in accepted if isinstance(one, AcceptedRun)])
            pause.wait(chance.uniform(0, 0.02))
            result = cancel(store, broker, epoch, run_id, None, by="race").result
            with lock:
                answers[run_id] = result.value

    begun = time.monotonic()
    with ThreadPoolExecutor(USERS) as pool:
        for each in [pool.submit(user, number) for number in range(USERS)]:
            each.result()
    arena.fleet.client.cancel(busy)
    rows = {row["id"]: row for row in arena.wait_done(*answers, within=60)}
    took, written = time.monotonic() - begun, notes(diary)
    store.close()
    broker.close()
    assert len(answers) == RUNS
    seen: dict[tuple[str, str], int] = {}
    for run, answer in answers.items():
        status, words = rows[run]["status"], written.get(run, [])
        seen[answer, status] = seen.get((answer, status), 0) + 1
        story = f"{run}: answered {answer}, ended {status}, wrote {words}\n{arena.story(run)}"
        assert len(words) == len(set(words)), f"executed twice: {story}"
        match answer:
            case "removed":
                assert status == "cancelled" and not words, story
            case "signalled":
                assert status in ("cancelled", "completed"), story
            case _:
                assert status == "completed", story
        assert status != "completed" or words == ["start", "end"], story
        if status == "cancelled" and "end" in words:
            # The agent was interrupted just before it reported completion.
            assert rows[run]["exit_code"] == 130, story
            seen["signalled", "at the end"] = seen.get(("signalled", "at the end"), 0) + 1
    ends = arena.sql(
        "SELECT run_id, count(*) FROM run_events WHERE type IN ('run.cancelled', 'run.completed', 'run.failed')"
        " AND run_id = ANY(%s) GROUP BY run_id HAVING count(*) <> 1",
        list(answers),
    )
    assert not ends
    assert {answer for answer, _ in seen} >= {"removed", "signalled"}, seen
    assert seen.get(("signalled", "at the end"), 0) <= RUNS / 50, seen
    print(f"{RUNS} cancels in {took:.1f} s: {seen}")


def test_cancel_kills_signal_trapping_tree_after_grace(arena: FleetHarness) -> None:
    session, sleep = arena.session(), f"sleep {sleep_argument(7801)}"
    fork_twice = f"(trap '' INT TERM HUP; setsid sh -c \"trap '' INT TERM HUP; {sleep} & {sleep}\" & )"
    run = arena.submit(session, f"trap '' INT TERM HUP; {fork_twice}; echo go; while :; do {sleep}; done")
    eventually(lambda: len(sleeping_pids(7801)) >= 3, within=30, description="the grandchildren live")
    begun = time.monotonic()
    client = arena.fleet.client
    assert client.cancel(run, grace=2.0)["result"] == client.cancel(run)["result"] == "signalled"
    [row] = arena.wait_done(run, within=60)
    took = time.monotonic() - begun
    assert row["status"] == "cancelled" and took >= 1.5, took
    assert sleeping_pids(7801) == []
    assert [event["type"] for event in arena.events(run)].count("run.cancelled") == 1
    assert client.cancel(run)["result"] == "too_late"
    [event] = arena.events(run, "run.cancelled")
    assert event["data"]["reason"] == "cancel" and event["data"]["by"]


def test_an_interrupt_ends_the_active_run_and_is_next(arena: FleetHarness) -> None:
    session, client = arena.session(), arena.fleet.client
    # A run is `running` before its input is typed, so set the state in an earlier run.
    known, live = arena.submit(session, "x=kept"), arena.submit(session, "sleep 60")
    arena.wait_done(known, within=30)
    eventually(lambda: arena.run(live)["status"] == "running", within=30, description="it runs")
    waiting = arena.submit(session, "echo second $x")
    urgent = client.submit(session, "echo first $x", on_busy="interrupt")["id"]
    ended = arena.wait_done(live, urgent, waiting, within=30)
    assert [row["status"] for row in ended] == ["cancelled", "completed", "completed"]
    assert ended[1]["ended_at"] < ended[2]["started_at"]
    assert ended[1]["result"].strip() == "first kept", "the agent was interrupted, not ended"


def test_rollback_discards_output_children_and_agent(arena: FleetHarness) -> None:
    session, other, client = arena.session(), arena.session(), arena.fleet.client
    live = arena.submit(session, "x=void; echo half; sleep 60")
    eventually(lambda: arena.run(live)["status"] == "running", within=30, description="it runs")
    child = arena.submit(other, "echo go; sleep 60", parent_run_id=live)
    eventually(lambda: arena.run(child)["status"] == "running", within=30, description="its child runs")
    again = client.submit(session, "echo again [$x]", on_busy="rollback")["id"]
    stopped, ended, gone = arena.wait_done(live, again, child, within=30)
    assert (stopped["status"], stopped["voided"], stopped["result"]) == ("cancelled", True, None)
    assert (gone["status"], gone["stop_reason"]) == ("cancelled", "parent")
    assert ended["result"].strip() == "again []"
    assert [a["agent"] for a in arena.attempts(again)] == ["fresh"]
    assert len(arena.events(live, "run.voided")) == 1


def test_children_are_cancelled_when_recovery_ends_parent(arena: FleetHarness) -> None:
    """Parent and child use different workers. The parent's worker dies during cancellation."""
    client = arena.fleet.client
    arena.only("worker-1")
    parent = arena.submit(arena.session(), "trap '' INT TERM; echo go; while :; do sleep 1; done")
    eventually(lambda: arena.run(parent)["status"] == "running", within=30, description="the parent runs")
    arena.only("worker-2")
    child = arena.submit(arena.session(), "echo go; sleep 60", parent_run_id=parent)
    eventually(lambda: arena.run(child)["status"] == "running", within=30, description="the child runs")
    # Simulate an API crash after marking only the parent.
    arena.sql(
        "UPDATE runs SET cancel_requested_at = now(), cancel_requested_by = 'me', stop_reason = 'cancel'"
        " WHERE id = %s RETURNING id",
        parent,
    )
    arena.fleet.kill("worker-1")
    parents, children = arena.wait_done(parent, child, within=40)
    assert (parents["status"], parents["recovery_attempts"]) == ("cancelled", 0)
    assert (children["status"], children["stop_reason"], children["cancel_requested_by"]) == (
        "cancelled",
        "parent",
        "me",
    )
    arena.fleet.restart("worker-1")
    arena.fleet.wait_workers()
    arena.only("worker-1", "worker-2")
    assert client.run(child)["error"] is None


def test_closing_session_stops_warm_agent(arena: FleetHarness) -> None:
    session, client = arena.session(), arena.fleet.client
    run = arena.submit(session, f"sleep {sleep_argument(7802)} & echo done")
    arena.wait_done(run, within=30)
    eventually(
        lambda: any(o["session_id"] == session and o["parked"] for o in arena.owners()), within=10, description="parked"
    )
    assert sleeping_pids(7802)
    client.close_session(session)
    eventually(lambda: not any(o["session_id"] == session for o in arena.owners()), within=10, description="freed")
    assert sleeping_pids(7802) == []
    # A busy session closes when its run ends, and its agent then stops.
    session = arena.session()
    run = arena.submit(session, f"sleep {sleep_argument(7803)} & echo go; sleep 60")
    eventually(lambda: sleeping_pids(7803), within=30, description="it works")
    assert client.close_session(session, cancel=True)["state"] == "closing"
    arena.wait_done(run, within=30)
    eventually(lambda: not any(o["session_id"] == session for o in arena.owners()), within=10, description="freed")
    assert sleeping_pids(7803) == [] and client.session(session)["state"] == "closed"


def test_closing_a_session_with_cancel_starts_no_queued_run(arena: FleetHarness) -> None:
    client, session = arena.fleet.client, arena.session()
    active = client.submit(session, "sleep 100")
    queued = [client.submit(session, "true") for _ in range(60)]
    eventually(lambda: client.run(active)["status"] == "running", within=60)
    client.close_session(session, cancel=True)
    eventually(lambda: client.session(session)["state"] == "closed", within=60)
    assert {(run["status"], run["attempt"]) for run in map(client.run, queued)} == {("cancelled", 0)}
