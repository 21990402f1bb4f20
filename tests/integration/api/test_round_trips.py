"""Bound the PostgreSQL and Redis round trips of a run."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest
from psycopg.pq import TransactionStatus

from oah.adapters.redis.connection import RedisConnection
from oah.adapters.sql.postgres.connections import BoundedConnection
from oah.adapters.sql.store import open_store
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, ReadyClass, RunError, RunStatus
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.ports.broker.types import ClaimRequest
from oah.ports.store.protocol import OutputChunk, Settlement, StartClaim
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.results import AgentStep
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.types import RetryPlan
from oah.services.dispatch.claim import ClaimSessions
from oah.services.dispatch.settle import SettledSession, SettleRuns
from oah.settings import AuthMode
from tests.support import eventually
from tests.support.harnesses.api import EPOCH, WORKER, deploy
from tests.support.harnesses.store_driver import StoreDriver, fence_of


@pytest.fixture
def api(postgres_url, valkey_server, tmp_path):
    """Authentication is off because the key cache expires with time."""
    valkey_server.reset()
    with closing(valkey_server.broker()) as broker, deploy(postgres_url, broker, tmp_path, auth=AuthMode.OFF) as api:
        yield api


def is_statement(connection, operation, *_):
    """Exclude the setup of a connection, and the waits that have no request of their own."""
    if operation.__name__ == "receive_early":
        return False
    idle = connection.pgconn.transaction_status == TransactionStatus.IDLE
    return connection.reused and not (idle and operation.__name__ == "_rollback_gen")


@contextmanager
def round_trips():
    """Count the round trips of requests and of this thread."""
    counts = Counter()

    def counted(method, kind, applies=lambda *_: True):
        def call(connection, *args, **kwargs):
            if not threading.current_thread().name.startswith("api-") and applies(connection, *args):
                counts[kind] += 1
            return method(connection, *args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BoundedConnection, "wait", counted(BoundedConnection.wait, "sql", is_statement))
        patch.setattr(RedisConnection, "execute", counted(RedisConnection.execute, "redis"))
        yield counts


def run_batch(api, sessions):
    """Take one run per session through each stage, and return the round trips by stage."""
    client, stages = api.client(), {}
    epochs, telemetry = SimpleNamespace(current=lambda: EPOCH), api.context.telemetry
    with round_trips() as stages["submit"]:
        if len(sessions) == 1:
            client.submit(sessions[0], "x")
        else:
            client.submit_many([{"session_id": session, "input": "x"} for session in sessions])
    eventually(lambda: sum(depth.sessions for depth in api.broker.queue_stats().ready) == len(sessions))

    order = ((Lane("default", "shell"), ReadyClass.INTERACTIVE),)
    request = ClaimRequest(WORKER, api.ids.nonce(), timedelta(minutes=5), 1, len(sessions), order)
    with round_trips() as stages["start"]:
        claims = ClaimSessions(api.broker, epochs, telemetry)(request).sessions
        started = api.store.attempts.start(WORKER, EPOCH, [StartClaim(c.session_id, c.token) for c in claims])

    settle = SettleRuns(api.store, api.broker, epochs, telemetry)
    with round_trips() as stages["settle"]:
        results = settle.commit([Settlement(api.fence(each), Outcome(RunStatus.COMPLETED)) for each in started])
        settle.place([SettledSession(c.session_id, c.token, r) for c, r in zip(claims, results, strict=True)])
    assert [result.status for result in results] == [RunStatus.COMPLETED] * len(sessions)
    return stages


def test_batch_costs_the_round_trips_of_one_run(api):
    client = api.client()
    sessions = [client.create_session("shell")["id"] for _ in range(32)]
    run_batch(api, sessions)  # Load the scripts and fill the caches.

    expected = {"submit": {"sql": 2}, "start": {"redis": 1, "sql": 2}, "settle": {"sql": 2, "redis": 1}}
    assert run_batch(api, sessions[:1]) == expected
    assert run_batch(api, sessions) == expected


def run_turns(driver, sessions):
    """Take an agent's turn in each session through a retry, and return the SQL round trips by stage."""
    store, stages = driver.store, {}
    usage = Usage(input_tokens=100, output_tokens=10, cost_usd=0.5)

    def measure(stage, call, *args, **kwargs):
        with round_trips() as counts:
            result = call(*args, **kwargs)
        stages[stage] = counts["sql"]
        return result

    def report_steps(call_id, outcome):
        return [AgentStep(fence, StepReport(call_id, StepKind.TOOL, "Bash", outcome)) for fence in fences]

    driver.send(*map(driver.new, sessions))
    fences = [fence_of(each) for each in driver.try_start(*map(driver.claim, sessions))]
    failure = Outcome(RunStatus.FAILED, error=RunError("agent_failed", ""), report=RunReport(usage=usage))
    retries = [Settlement(fence, failure, retry=RetryPlan(timedelta(0), 1)) for fence in fences]
    assert {each.status for each in measure("retry", store.attempts.settle, retries)} == {RunStatus.QUEUED}
    driver.behind.query("UPDATE sessions SET holds = '{}', held = 0")

    fences = [fence_of(each) for each in driver.try_start(*map(driver.claim, sessions))]
    measure("text", store.agent_steps.record, [OutputChunk(fence, "text") for fence in fences])
    measure("step start", store.agent_steps.record, report_steps("a", None))
    measure("step end", store.agent_steps.record, report_steps("a", StepOutcome.COMPLETED) + report_steps("b", None))
    measure("limits", store.usage.list_limits, fences[0].run_id, DEFAULT_WORKSPACE)
    measure("metered request", store.usage.record_usage, fences[0], Usage(input_tokens=1))
    measure("checkpoint", store.conversations.record_checkpoint, fences[0], None, Usage(input_tokens=2))
    measure("automatic answer", store.questions.record_auto_answer, fences[0], {})
    questions = [NewQuestion(fence, "key", "why", {}) for fence in fences]
    asked = measure("question", store.questions.record_questions, questions)
    waits = [(fence, each.number) for fence, each in zip(fences, asked, strict=True)]
    for fence, number in waits:
        store.questions.answer_question(RunCaller(fence.run_id, None), number, "yes")
    assert all(measure("resume", store.questions.resume_answered, "w.1", waits))
    assert measure("stream", store.events.list_events_since, dict.fromkeys(sessions, 0), limit=1_000)
    success = Outcome(RunStatus.COMPLETED, report=RunReport(usage=usage))
    results = measure("settle", store.attempts.settle, [Settlement(fence, success) for fence in fences])
    assert {each.status for each in results} == {RunStatus.COMPLETED}
    return stages


@pytest.mark.parametrize("has_budget", [False, True])
def test_turns_of_a_batch_cost_the_round_trips_of_one_turn(postgres_url, has_budget):
    with closing(open_store(postgres_url)) as store:
        driver = StoreDriver(store, postgres_url)
        sessions = [driver.session(f"s{n}") for n in range(8)]
        if has_budget:
            store.usage.set_budget(DEFAULT_WORKSPACE, Budget(BudgetPeriod.DAY, 10**9, None), by="test")
        with_usage = 4 if has_budget else 2  # A budget's row is locked, and then its usage is added up.
        expected = {
            **dict.fromkeys(("limits", "stream"), 1),
            **dict.fromkeys(("text", "step start", "step end", "automatic answer"), 2),
            **dict.fromkeys(("metered request", "checkpoint", "settle"), with_usage),
            "retry": with_usage + 4,
            "question": 6,
            "resume": 3,
        }
        assert run_turns(driver, sessions[:1]) == expected
        assert run_turns(driver, sessions) == expected
        assert store.usage.usage_by_agent(DEFAULT_WORKSPACE)["shell"].input_tokens == 9 * 2 * 100


def test_blocked_viewers_leave_the_connections_of_dispatch_free(postgres_url):
    waiting = "SELECT count(*) FROM pg_locks WHERE relation = 'run_events'::regclass AND NOT granted"
    with closing(open_store(postgres_url, dispatch_pool=1)) as store, ThreadPoolExecutor(4) as viewers:
        driver = StoreDriver(store, postgres_url)
        run = driver.submit(driver.session())
        with driver.behind.connect() as query:
            query("BEGIN")
            query("LOCK TABLE run_events")
            reads = [viewers.submit(driver.events) for _ in range(4)]
            eventually(lambda: query(waiting) == [(2,)])
            assert driver.run(run.id).status is RunStatus.QUEUED
        assert [read.result() for read in reads] == [["run.queued"]] * 4


def test_batch_looks_up_unknown_sessions_together(api, postgres_url):
    client = api.client()
    items = [{"session_id": api.ids.new("ses"), "input": "x"} for _ in range(8)]
    for item in items:  # The API caches the sessions that it creates itself.
        StoreDriver(api.store, postgres_url).session(item["session_id"])
    invalid = [{"session_id": name, "input": "x"} for name in ("a\0", ["a"], None)]
    with round_trips() as counts:
        entries = client.submit_many(items + invalid)

    assert counts == {"sql": 3 + 2}
    assert ["error" in entry for entry in entries] == [False] * 8 + [True] * 3
    assert api.store.stats.count_queued_runs() == 8


def test_wait_reads_a_finished_run_once(api):
    client = api.client()
    run = client.submit(client.create_session("shell"), "x")
    api.work(run["session_id"])
    with round_trips() as counts:
        assert client.wait(run)["status"] == "completed"
    assert counts == {"sql": 1}


def test_session_is_read_in_one_round_trip(api):
    session = api.client().create_session("shell")["id"]
    api.store.sessions.get_session(session, None)
    with round_trips() as counts:
        assert api.store.sessions.get_session(session, None).id == session
    assert counts == {"sql": 1}


def test_array_parameters_preserve_text(api):
    client = api.client()
    session = client.create_session("shell")
    inputs = ["NULL", '"', "\\", '\\"', "{a,b}", " padded\n", "%(id)s $1 %s", "'ünï😀'"]
    runs = client.submit_many([{"session_id": session, "input": text, "metadata": {"k": text}} for text in inputs])

    stored = [client.run(run) for run in runs]
    assert [(run["input"], run["metadata"]["k"]) for run in stored] == [(text, text) for text in inputs]


def test_item_with_an_unknown_session_does_not_use_up_its_key(api, postgres_url):
    driver = StoreDriver(api.store, postgres_url)
    driver.session("known")
    items = [("missing", "shared"), ("known", "shared"), ("missing", "own")]
    first = driver.send(*(driver.new(name, idempotency_key=key, request_hash=name) for name, key in items))
    again = driver.send(*(driver.new("known", idempotency_key=key, request_hash="known") for key in ("shared", "own")))

    assert (first[0].code, first[2].code) == ("not_found", "not_found")
    assert [result.replayed for result in again] == [True, False]
    assert again[0].run.id == first[1].run.id
