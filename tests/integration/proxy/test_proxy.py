"""Test the worker's proxy with a real store, between an HTTP client and a scripted provider."""

import base64
import gzip
import json
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import httpx
import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.proxy import exchange, response_body, server
from oah.adapters.sql.outcome_spool import SqliteOutcomeSpool
from oah.adapters.sql.store import open_store
from oah.adapters.system.cipher import AesCipher
from oah.adapters.system.ids import SystemIds
from oah.adapters.system.secrets import WorkerSecrets
from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.budget import Budget, BudgetPeriod
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.errors import AgentError, Unavailable
from oah.ports.agent import TurnResult, TurnStatus
from oah.ports.store.protocol import Settlement
from oah.services.access.secrets import WorkspaceSecrets
from oah.services.monitoring.wait_reasons import get_wait_reasons
from oah.worker.state.provider_requests import Route, deliver_spooled_usage
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver
from tests.support.mocks.cloud import EVENT_STREAM, encode_chunk, encode_frame
from tests.support.mocks.provider import ProxyWorker, Reply, scripted_provider

pytestmark = pytest.mark.expensive

KEY = "sk-dummy-Zq81mVx07LbT4cRw"
BOUND = {"KEY": {"secret": "bound"}}
EVENTS = {"content-type": "text/event-stream"}
START = b'data: {"message": {"model": "gpt-5", "usage": {"input_tokens": 7, "output_tokens": 1}}}\n\n'
CREATED = b'data: {"type": "response.created", "response": {"error": null}}\n\n'
LIMITED = b'data: {"response": {"error": {"code": "rate_limit_exceeded", "message": "Try again in %b."}}}\n\n'
DONE = TurnResult(status=TurnStatus.COMPLETED)


class WarmAgent:
    """Stands for an agent that outlives its run."""


@pytest.fixture
def site(sqlite_url, tmp_path, monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    with ExitStack() as stack:
        telemetry = PrometheusTelemetry(process="worker", version="0")
        store = stack.enter_context(closing(open_store(sqlite_url, telemetry=telemetry)))
        provider, driver = stack.enter_context(scripted_provider()), StoreDriver(store, sqlite_url)
        secrets = WorkspaceSecrets(store.secrets, AesCipher("k" * 32, tmp_path), WorkerSecrets())
        secrets.put("default", "bound", KEY, by="test", origin=provider.url)
        worker, other = (
            stack.enter_context(closing(ProxyWorker(store, secrets, SystemIds(), telemetry=telemetry)))
            for _ in range(2)
        )
        sessions = set()

        def begin(session="s1", env=BOUND, *, on=worker, agent="noop", warm=None, parent=None, **options):
            if session not in sessions:
                sessions.add(driver.session(session, lane=Lane("default", agent)))
            driver.submit(session, options=options, parent_run_id=parent)
            return on.begin(driver.start(session), env, warm)

        def usage(attempt):
            return driver.run(attempt.run).report.usage

        def wait_reason(attempt):
            return get_wait_reasons(store.wait_reasons, store.steps, None, [driver.run(attempt.run)]).get(attempt.run)

        yield SimpleNamespace(**locals())


def finish(attempt, result=DONE, *, cancelled=False):
    return attempt.assignment.requests.complete_turn(result, cancelled=cancelled)


def connect(attempt):
    return socket.create_connection(("127.0.0.1", httpx.URL(attempt.env["OAH_PROXY_URL"]).port), timeout=60)


def send_raw(attempt, request):
    with connect(attempt) as connection:
        connection.sendall(request)
        return int(connection.makefile("rb").readline().split()[1])


# --- keys ---


def test_provider_gets_the_key_and_the_agent_a_placeholder(site):
    attempt = site.begin()
    headers = {"authorization": f"Bearer {attempt.env['KEY']}", "host": "other.invalid", "x-note": attempt.env["KEY"]}
    assert attempt.ask(content=b"x" * 300_000, params={"beta": "true"}, headers=headers).json()["model"] == "gpt-5"
    [got] = site.provider.requests
    assert (got.path, got.body) == ("/v1/messages?beta=true", b"x" * 300_000)
    assert (got.headers["x-api-key"], got.headers["authorization"]) == (KEY, f"Bearer {KEY}")
    assert (f"http://{got.headers['host']}", got.headers["x-note"]) == (site.provider.url, attempt.env["KEY"])
    assert KEY not in repr(attempt.env)
    assert attempt.env["KEY"] not in attempt.assignment.mask.text(attempt.env["KEY"])


@pytest.mark.parametrize(("kind", "has_links"), [("text/html", True), ("application/octet-stream", False)])
def test_registry_gets_the_key_in_basic_authentication_and_its_links_lead_through_the_proxy(site, kind, has_links):
    attempt, origin = site.begin(), site.provider.url
    proxy, sent = attempt.env["OAH_PROXY_URL"], base64.b64encode(f"me:{KEY}".encode()).decode()
    page = f"{origin}/a.whl {origin}1/b {sent}".encode()
    site.provider.replies.append(Reply(body=[page[:9], page[9:]], headers={"content-type": kind}))
    text = site.worker.http.get(f"{proxy}/simple/a/", auth=("me", attempt.env["KEY"])).text
    assert site.provider.requests[0].headers["authorization"] == f"Basic {sent}"
    assert text.startswith(f"{proxy if has_links else origin}/a.whl {origin}1/b ****")
    assert site.worker.http.get(proxy, auth=("me", "guess")).status_code == 401


def test_session_without_a_bound_secret_or_a_limit_starts_no_proxy(site):
    site.secrets.put("default", "plain", KEY, by="test")
    assert site.begin(env={"KEY": {"secret": "plain"}}).env == {"KEY": KEY}
    assert site.worker.proxies == []


def test_rotation_and_deletion_apply_to_the_next_request(site):
    attempt = site.begin()
    site.secrets.put("default", "bound", "the-second-key", by="test")
    attempt.ask()
    site.store.secrets.delete_secret("default", "bound", by="test")
    assert attempt.ask().status_code == 401
    assert [each.headers["x-api-key"] for each in site.provider.requests] == ["the-second-key"]
    assert finish(attempt).error_code == "secret_missing"
    with pytest.raises(AgentError) as missing:
        site.begin("s2")
    assert "--origin" in missing.value.hint


def test_warm_agent_keeps_its_placeholder_and_each_run_its_usage(site):
    first = site.begin(env={"KEY": KEY, "BASE": site.provider.url}, max_tokens=100)
    first.ask()
    site.driver.settle(first.started)
    second = site.begin(env={"KEY": "rotated-key", "BASE": site.provider.url}, warm=WarmAgent())
    assert second.env == first.env
    first.ask(), first.ask()
    assert site.provider.requests[-1].headers["x-api-key"] == "rotated-key"
    eventually(lambda: [site.usage(each).total_tokens for each in (first, second)] == [15, 30])


def test_conversation_with_the_users_own_settings_neither_leaves_nor_enters_the_proxy(site):
    def begin(session, on, **options):
        site.driver.submit(session, options=options)
        started = site.driver.start(session)
        started = replace(started, session=replace(started.session, session_ref="conversation"))
        return on.begin(started, {"KEY": KEY, "BASE": site.provider.url}, links_settings=True)

    for session, options in (("limited", {"max_tokens": 100}), ("direct", {})):
        first = begin(site.driver.session(session, lane=Lane("default", "noop")), site.worker, **options)
        assert (first.env["KEY"] == KEY) == (session == "direct")
        site.store.usage.record_usage(first.assignment.fence, Usage(input_tokens=1))
        site.driver.settle(first.started)
    assert begin("limited", site.other).env["KEY"] != KEY
    with pytest.raises(AgentError, match="cannot move to the proxy"):
        begin("direct", site.other, max_tokens=100)


def test_placeholder_works_only_for_its_session_on_its_worker(site):
    attempt, neighbour, elsewhere = site.begin(), site.begin("s2"), site.begin("s3", on=site.other)
    for headers in ({"x-api-key": elsewhere.env["KEY"]}, {"x-api-key": KEY}, {"api-key": neighbour.env["KEY"]}):
        assert attempt.ask(headers=headers).status_code == 401
    site.worker.table.drop("s1", attempt.assignment.fence.token)
    assert attempt.ask().status_code == 401
    assert site.provider.requests == []


def test_session_cannot_redirect_the_key(site):
    with scripted_provider() as second:
        with pytest.raises(AgentError) as refused:
            site.begin("s2", {**BOUND, "BASE": second.url})
        assert refused.value.code == "origin_mismatch"
        attempt, address = site.begin(), second.url.removeprefix("http://")
        site.provider.replies.append(Reply(307, headers={"location": second.url}))
        assert attempt.ask().status_code == 307
        rest = f"HTTP/1.1\r\nhost: {address}\r\nx-api-key: {attempt.env['KEY']}\r\n\r\n"
        lines = (f"GET {second.url}/", f"CONNECT {address}", f"GET //{address}/", f"GET /@{address}")
        assert [send_raw(attempt, f"{line} {rest}".encode()) for line in lines] == [400, 400, 200, 200]
        assert (second.requests, len(site.provider.requests)) == ([], 3)


@pytest.mark.parametrize(
    ("key", "status", "is_hidden"), [("placeholder", 200, False), ("placeholder", 401, True), (KEY, 200, True)]
)
def test_dummy_key_is_hidden_only_in_errors(site, key, status, is_hidden):
    site.secrets.put("default", "bound", key, by="test")
    site.provider.replies.append(Reply(status, [f"<input {key}>".encode()]))
    assert site.begin().ask().text == f"<input {'*' * len(key) if is_hidden else key}>"


def test_key_that_the_provider_repeats_is_masked(site):
    site.provider.replies.append(Reply(401, [b"bad " + KEY[:9].encode(), KEY[9:].encode() + b" s"], {"x-key": KEY}))
    response = site.begin().ask()
    assert (response.text, response.headers["x-key"]) == (f"bad {'*' * len(KEY)} s", "*" * len(KEY))


def test_script_reaches_the_origin_of_any_bound_secret(site):
    attempt = site.begin(env={"TOKEN": {"secret": "bound"}, "https_proxy": site.provider.url}, agent="shell")
    site.worker.http.get(f"{attempt.env['OAH_PROXY_URL']}/user", headers={"authorization": attempt.env["TOKEN"]})
    assert [(each.path, each.headers["authorization"]) for each in site.provider.requests] == [("/user", KEY)]
    assert (attempt.assignment.proxy_url, attempt.env["NO_PROXY"]) == (None, "127.0.0.1")


def test_requests_follow_the_workers_own_proxy_and_share_no_cookies(site, monkeypatch):
    with scripted_provider() as company:
        monkeypatch.setenv("HTTP_PROXY", company.url)
        company.replies.append(Reply(headers={"set-cookie": "who=first"}))
        site.begin().ask()
        site.worker.http.cookies.clear()
        site.begin("s2").ask()
    assert [(each.path, each.headers["cookie"]) for each in company.requests] == [
        (f"{site.provider.url}/v1/messages", None)
    ] * 2


def test_proxy_trusts_the_certificates_in_a_variable_that_a_profile_names(site, certificate, monkeypatch):
    monkeypatch.setenv("CODEX_CA_CERTIFICATE", str(certificate[0]))
    site.other.profiles = [load_profiles()["codex-acp"]]
    with scripted_provider(certificate) as gateway:
        site.secrets.put("default", "bound", KEY, by="test", origin=gateway.url)
        assert [each.ask().status_code for each in (site.begin(), site.begin("s2", on=site.other))] == [502, 200]


# --- streams and bounds ---


def test_slow_stream_arrives_in_parts_and_delays_no_other_session(site):
    attempt, gate = site.begin(), threading.Event()
    site.provider.replies.append(Reply(body=[START, gate], headers=EVENTS, complete=False))
    with site.worker.http.stream(
        "POST", attempt.assignment.proxy_url, headers={"x-api-key": attempt.env["KEY"]}
    ) as got:
        lines = got.iter_lines()
        assert next(lines).startswith("data:")
        assert site.begin("s2").ask().status_code == 200
        eventually(lambda: site.usage(attempt).total_tokens == 8)
        gate.set()
        with pytest.raises(httpx.RemoteProtocolError):
            list(lines)


def test_unreachable_provider_is_a_retryable_error(site):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        site.secrets.put("default", "bound", KEY, by="test", origin=f"http://127.0.0.1:{unused.getsockname()[1]}")
        response = site.begin().ask()
    assert (response.status_code, response.headers["x-should-retry"]) == (502, "true")


@pytest.mark.journey
def test_compressed_response_is_metered_in_bounded_parts(site, monkeypatch):
    sizes, feed, body = [], exchange.KeyFilter.feed, START + b":" * 2_000_000
    monkeypatch.setattr(exchange.KeyFilter, "feed", lambda self, data: sizes.append(len(data)) or feed(self, data))
    for encoding in ("gzip", "gzip, gzip"):
        site.provider.replies.append(Reply(body=[gzip.compress(body)], headers={"content-encoding": encoding}))
    attempt = site.begin()
    assert (attempt.ask().content == body, attempt.ask().status_code) == (True, 502)
    assert (max(sizes), attempt.assignment.requests.total.total_tokens) == (exchange.CHUNK_BYTES, 8)


def test_burst_of_connections_is_served(site):
    attempt = site.begin()
    with ExitStack() as stack:
        first, *_, last = [stack.enter_context(connect(attempt)) for _ in range(200)]
        for connection in (last, first):
            connection.sendall(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            assert connection.recv(12) == b"HTTP/1.1 401"


def test_sizes_and_connections_are_bounded(site, monkeypatch):
    monkeypatch.setattr(exchange, "MAX_REQUEST_BYTES", 1_000)
    monkeypatch.setattr(server, "MAX_SESSION_REQUESTS", 1)
    monkeypatch.setattr(server, "MAX_REQUESTS", 3)
    monkeypatch.setattr(server, "SPARE_CONNECTIONS", 2)
    attempt, gate = site.begin(), threading.Event()
    assert site.begin("s2").ask(content=b"x" * 1_001).status_code == 413
    assert send_raw(attempt, b"GET / HTTP/1.1\r\nx: " + b"x" * 70_000) == 431
    assert send_raw(attempt, b"not http\r\n\r\n") == 400
    site.provider.replies.append(Reply(body=[gate]))
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        slow = pool.submit(attempt.ask)
        eventually(lambda: site.provider.requests)
        idle = [stack.enter_context(connect(attempt)) for _ in range(5)]
        assert idle[0].recv(1) == b""
        assert (attempt.ask().status_code, site.begin("s3").ask().status_code) == (503, 200)
        gate.set()
        assert slow.result().status_code == 200


# --- usage and limits ---


def test_metered_usage_replaces_the_programs_tokens(site):
    attempt = site.begin()
    attempt.ask(), attempt.ask()
    site.worker.http.get(attempt.assignment.proxy_url, headers={"x-api-key": attempt.env["KEY"]})
    first = finish(attempt, replace(DONE, usage=Usage(input_tokens=10, output_tokens=5))).usage
    assert (first.input_tokens, first.output_tokens, first.cost_usd) == (20, 10, pytest.approx(0.000125))
    attempt.ask()
    second = finish(attempt, replace(DONE, usage=Usage(cost_usd=0.5))).usage
    assert (second.total_tokens, second.cost_usd) == (15, pytest.approx(0.5 - first.cost_usd))


def test_end_of_a_turn_waits_only_for_model_requests(site, monkeypatch):
    attempt, gate, ready = site.begin(env={**BOUND, "TOKEN": {"secret": "bound"}}), threading.Event(), []
    monkeypatch.setattr(attempt.assignment.requests._changed, "wait_for", lambda done, seconds: ready.append(done()))
    site.provider.replies.extend([Reply(body=[gate])] * 2)
    with ExitStack() as stack:
        stack.callback(gate.set)
        for name in ("TOKEN", "KEY"):
            headers = {"authorization": attempt.env[name]}
            stack.enter_context(site.worker.http.stream("GET", attempt.env["OAH_PROXY_URL"], headers=headers))
            finish(attempt)
    assert ready == [True, False]


def answer_as(model, **headers):
    body = json.dumps({"model": model, "usage": {"input_tokens": 10, "output_tokens": 5}}).encode()
    return Reply(body=[body], headers={"content-type": "application/json", **headers})


@pytest.mark.parametrize(("model", "cost"), [("gpt-5", 0.0000625), ("team-default", 0.5)])
def test_programs_estimate_counts_only_for_an_unlisted_model(site, model, cost):
    """Without the estimate, a cost budget would never stop the runs of a gateway's alias."""
    site.provider.replies.append(answer_as(model))
    attempt = site.begin()
    attempt.ask()
    estimate = Usage(input_tokens=10, output_tokens=5, cost_usd=0.5)
    assert finish(attempt, replace(DONE, usage=estimate)).usage.cost_usd == cost


def test_usage_is_counted_by_model_during_the_turn(site):
    site.provider.replies.extend([answer_as("free"), *[answer_as("paid", **{"x-litellm-response-cost": "0.25"})] * 2])
    attempt = site.begin()
    for _ in range(3):
        attempt.ask()
    labels = {"workspace": "default", "agent": "noop"}
    eventually(lambda: site.telemetry.value("oah_model_cost_usd_total", model="paid", **labels) == 0.5)
    assert site.telemetry.value("oah_model_tokens_total", model="free", kind="input", **labels) == 10
    assert site.telemetry.value("oah_cost_usd_total", agent="noop") == 0.5
    assert (site.usage(attempt).cost_usd, site.usage(attempt).unpriced_tokens) == (0.5, 15)


@pytest.mark.journey
def test_cost_at_the_end_of_a_stream_makes_an_alias_fit_for_a_cost_limit(site):
    events = [START.replace(b"gpt-5", b"alias"), b'data: {"usage": {"output_tokens": 3, "cost": 1}}\n\n']
    site.provider.replies.extend([Reply(body=events, headers=EVENTS)] * 2)
    attempt = site.begin(max_cost_usd=2)
    assert [attempt.ask().status_code for _ in range(3)] == [200, 200, 429]
    assert (finish(attempt).error_code, site.usage(attempt).unpriced_tokens) == ("usage_limit", None)


def test_cost_that_the_program_reports_late_counts_once(site):
    first = site.begin()
    first.ask(), first.ask()
    price = finish(first, replace(DONE, usage=Usage(cost_usd=0.0000625))).usage.cost_usd / 2
    site.driver.settle(first.started)
    second = site.begin(warm=WarmAgent())
    second.ask()
    assert finish(second, replace(DONE, usage=Usage(cost_usd=2 * price))).usage.cost_usd == pytest.approx(price)


def test_usage_counts_once_across_checkpoints_and_workers(site):
    def checkpoint(attempt, responses):
        logged = Usage(input_tokens=10 * responses, output_tokens=5 * responses)
        assert site.store.conversations.record_checkpoint(attempt.assignment.fence, None, logged)

    first = site.begin(max_tokens=75)
    first.ask(), first.ask(), first.ask()
    checkpoint(first, 2)  # The program's log lacks the request for a title.
    eventually(lambda: site.usage(first).total_tokens == 45)
    site.store.attempts.release([first.assignment.fence])
    second = site.other.begin(site.driver.start("s1"), BOUND)
    for responses in (1, 2):
        assert second.ask().status_code == 200
        checkpoint(second, responses)
    assert second.ask().status_code == 429
    report = RunReport(usage=finish(second, replace(DONE, usage=Usage(input_tokens=20, output_tokens=10))).usage)
    site.store.attempts.settle([Settlement(second.assignment.fence, Outcome(RunStatus.FAILED, report=report))])
    session, [workspace] = (
        site.store.sessions.get_session("s1", None),
        site.store.usage.usage_by_agent("default").values(),
    )
    for usage in (site.usage(first), session.usage, workspace):
        assert (usage.total_tokens, usage.cost_usd) == (75, pytest.approx(5 * 0.0000625))


def test_limited_run_warns_if_the_proxy_saw_no_usage(site):
    result = finish(site.begin(max_tokens=5), replace(DONE, usage=Usage(input_tokens=9)))
    assert (result.usage.input_tokens, "no limit could stop" in result.warnings[0]) == (9, True)


@pytest.mark.parametrize("limit", [{"max_tokens": 20}, {"max_cost_usd": 0.0001}])
def test_limit_stops_a_loop_within_one_response(site, limit):
    attempt = site.begin(env={"KEY": KEY, "BASE": f"{site.provider.url}/gateway/"}, **limit)
    assert [attempt.ask().status_code for _ in range(4)] == [200, 200, 429, 429]
    assert [each.path for each in site.provider.requests] == ["/gateway/messages"] * 2
    assert (site.usage(attempt).total_tokens, finish(attempt).error_code) == (30, "usage_limit")
    assert finish(attempt, cancelled=True).error_code is None


def test_limit_covers_children_on_other_workers(site):
    parent = site.begin(max_tokens=20)
    script = site.begin("s2", {}, agent="shell", parent=parent.run)
    child = site.begin("s3", {"KEY": KEY, "BASE": site.provider.url}, on=site.other, parent=script.run)
    assert [child.ask().status_code for _ in range(3)] == [200, 200, 429]
    assert parent.run in finish(child).error_message
    assert parent.ask().status_code == 429
    for session, agent, code in (("s4", "noop", "usage_limit"), ("s5", "pi", "limit_unenforceable")):
        with pytest.raises(AgentError) as refused:
            site.begin(session, agent=agent, parent=parent.run)
        assert refused.value.code == code


def test_only_a_budget_that_opts_in_stops_an_active_run(site):
    attempt, budget = site.begin(), Budget(BudgetPeriod.MONTH, max_tokens=10)
    site.store.usage.set_budget("default", budget, by="test")
    assert [attempt.ask().status_code for _ in range(2)] == [200, 200]
    eventually(lambda: site.usage(attempt).total_tokens == 30)
    site.store.usage.set_budget("default", replace(budget, stop_active_runs=True), by="test")
    assert (attempt.ask().status_code, finish(attempt).error_code) == (429, "budget_exhausted")


def test_run_that_only_publishes_starts_after_a_limit_but_reaches_no_model(site):
    parent = site.begin(max_tokens=10)
    assert [parent.ask().status_code for _ in range(2)] == [200, 429]
    attempt = site.begin("s2", parent=parent.run, publish={"skip_agent": True})
    assert (attempt.ask().status_code, len(site.provider.requests)) == (429, 1)


def test_cost_limit_alone_stops_a_model_without_a_price(site):
    unpriced = json.dumps({"model": "house-model", "usage": {"input_tokens": 1, "output_tokens": 1}}).encode()
    site.provider.replies.extend([Reply(body=[unpriced])] * 3)
    alone, both = site.begin(max_cost_usd=2), site.begin("s2", max_cost_usd=2, max_tokens=100)
    assert [each.ask().status_code for each in (alone, alone, both, both)] == [200, 429, 200, 200]
    assert (finish(alone).error_code, site.usage(alone).cost_usd) == ("limit_unenforceable", None)
    assert "house-model" in finish(both).warnings[0]


def test_database_outage_holds_only_limited_runs_and_loses_no_usage(site, monkeypatch):
    free, limited, failures = site.begin(), site.begin("s2", max_tokens=100), []

    def fail(*arguments):
        failures.append(arguments[0])
        raise Unavailable("no database")

    monkeypatch.setattr(server, "_SAVE_RETRY_SECONDS", 0.05)
    with ThreadPoolExecutor() as pool:
        with monkeypatch.context() as outage:
            for method in ("list_limits", "record_usage"):
                outage.setattr(site.store.usage, method, fail)
            held = pool.submit(limited.ask)
            assert free.ask().status_code == 200
            eventually(lambda: {limited.run, free.assignment.fence} <= set(failures))
            assert len(site.provider.requests) == 1
        assert held.result().status_code == 200
    eventually(lambda: site.usage(free).total_tokens == site.usage(limited).total_tokens == 15)


def test_usage_of_a_worker_that_dies_in_a_database_outage_is_stored_at_its_next_start(site, monkeypatch, tmp_path):
    def fail(*arguments):
        raise Unavailable("no database")

    run = site.begin()
    assert run.ask().status_code == 200
    eventually(lambda: site.usage(run).total_tokens == 15)
    record_usage = site.store.usage.record_usage
    monkeypatch.setattr(site.store.usage, "record_usage", fail)
    assert run.ask().status_code == 200
    spooled = eventually(site.worker.context.outcomes.read_usage)

    with closing(SqliteOutcomeSpool(tmp_path / "history.db")) as disk:
        for _ in range(2):
            disk.save_usage(run.assignment.fence, spooled[run.assignment.fence])
            deliver_spooled_usage(disk, SimpleNamespace(record_usage=record_usage))
            assert (site.usage(run).total_tokens, disk.read_usage()) == (30, {})
    monkeypatch.undo()
    eventually(lambda: not site.worker.context.outcomes.read_usage())


# --- rate limits ---


def test_rate_limited_request_is_sent_again(site):
    site.provider.replies.extend([Reply(429, [b"slow down"], {"retry-after-ms": "10"})] * 2)
    assert site.begin().ask(content=b"prompt").status_code == 200
    assert [each.body for each in site.provider.requests] == [b"prompt"] * 3


def test_rate_limit_holds_the_key_on_all_workers_until_it_is_rotated(site, monkeypatch):
    monkeypatch.setattr("oah.worker.state.provider_requests._POLL", timedelta(seconds=0.05))
    site.provider.replies.append(Reply(429, [b"slow down"], {"retry-after": "600"}))
    site.secrets.put("default", "spare", "another-key", by="test", origin=site.provider.url)
    count, workers, responses = 20 if os.environ.get("OAH_TEST_FULL") else 2, (site.worker, site.other), []
    attempts = [site.begin(f"held-{number}", on=workers[number % 2]) for number in range(count)]
    with ThreadPoolExecutor(count) as pool:
        for attempt in attempts:
            responses.append(pool.submit(attempt.ask))
            assert eventually(lambda attempt=attempt: site.wait_reason(attempt)).code == "provider_rate_limit"
        assert len(site.provider.requests) == 1
        assert site.begin("s3", {"KEY": {"secret": "spare"}}).ask().status_code == 200
        site.secrets.put("default", "bound", "the-second-key", by="test")
        assert [each.result().status_code for each in responses] == [200] * count
    assert [site.wait_reason(each) for each in attempts] == [None] * count
    assert [finish(each).status for each in attempts] == [TurnStatus.COMPLETED] * count


def test_held_request_is_dropped_when_its_agent_leaves(site):
    site.provider.replies.append(Reply(429, [b"slow down"], {"retry-after": "600"}))
    attempt = site.begin()
    with connect(attempt) as connection:
        connection.sendall(f"POST / HTTP/1.1\r\nhost: x\r\nx-api-key: {attempt.env['KEY']}\r\n\r\n".encode())
        eventually(attempt.assignment.requests.is_held)
    eventually(lambda: not site.worker.proxies[0]._requests)


def test_exhausted_quota_reaches_the_agent(site):
    site.provider.replies.append(Reply(429, [b'{"error": {"code": "insufficient_quota"}}']))
    response = site.begin().ask()
    assert (response.status_code, response.json()["error"]["code"]) == (429, "insufficient_quota")


@pytest.mark.journey
def test_rate_limit_holds_only_its_model_and_shows_the_providers_message(site):
    error = json.dumps({"error": {"message": f"{KEY}\0is too fast"}}).encode()
    site.provider.replies.append(Reply(429, [error], {"retry-after": "600"}))
    attempt = site.begin()
    with connect(attempt) as held:
        head = f"POST / HTTP/1.1\r\nhost: x\r\nx-api-key: {attempt.env['KEY']}\r\ncontent-length: 13\r\n\r\n"
        held.sendall(head.encode() + b'{"model":"a"}')
        eventually(lambda: site.wait_reason(attempt))
        assert attempt.ask(json={"model": "b"}).status_code == 200
        eventually(lambda: site.usage(attempt))
        assert site.wait_reason(attempt).message.endswith(f"rate limit: {'*' * len(KEY)} is too fast")


def test_refusal_at_the_start_of_a_stream_is_waited_out(site):
    refusal = LIMITED % b"10ms"
    site.provider.replies.extend([Reply(body=[CREATED, refusal[:30], refusal[30:]], headers=EVENTS)] * 2)
    site.provider.replies.append(Reply(body=[CREATED, START], headers=EVENTS))
    assert site.begin().ask().content == CREATED + START
    origin = site.provider.url
    assert site.telemetry.value("oah_provider_responses_total", origin=origin, outcome="provider_rate_limit") == 2
    assert site.telemetry.value("oah_provider_latency_seconds_count", origin=origin) == 3
    eventually(lambda: site.telemetry.value("oah_provider_responses_total", origin=origin, outcome="ok") == 1)


def test_refusal_after_output_reaches_the_agent_and_holds_its_retry(site):
    stream = START + LIMITED % b"600s"
    site.provider.replies.append(Reply(body=[stream], headers=EVENTS))
    attempt = site.begin()
    assert attempt.ask().content == stream
    retry = attempt.assignment.requests.open({"": Route(site.provider.url, KEY)})
    eventually(lambda: site.store.usage.find_key_throttle(retry.digest) > timedelta(minutes=5))


def test_opening_events_are_passed_on_while_the_model_thinks(site, monkeypatch):
    monkeypatch.setattr(response_body, "PEEK_SECONDS", 0.05)
    attempt, gate = site.begin(), threading.Event()
    site.provider.replies.append(Reply(body=[CREATED, gate, START], headers=EVENTS))
    with site.worker.http.stream(
        "POST", attempt.assignment.proxy_url, headers={"x-api-key": attempt.env["KEY"]}
    ) as got:
        gate.set()
        assert got.read() == CREATED + START


@pytest.mark.parametrize(
    ("status", "message"), [(429, "Exceeded budget for deployment"), (400, "Budget has been exceeded!"), (402, "Pay")]
)
def test_exhausted_budget_fails_the_turn_with_the_gateways_message(site, status, message):
    site.provider.replies.extend([Reply(status, [json.dumps({"error": {"message": message}}).encode()])] * 2)
    attempt = site.begin()
    attempt.ask()
    assert finish(attempt).error_code is None  # The program did without that request.
    assert attempt.ask().headers["x-should-retry"] == "false"
    result = finish(attempt, TurnResult(status=TurnStatus.FAILED, error_code="provider_rate_limit"))
    assert (result.error_code, result.error_message) == ("provider_quota", message)


def invoke_bedrock(site, attempt, *streams):
    """Send one request. The provider answers each try with the next stream, in small parts."""
    for stream in streams:
        parts = [stream[start : start + 50] for start in range(0, len(stream), 50)]
        site.provider.replies.append(Reply(body=parts, headers={"content-type": EVENT_STREAM}))
    path = "/model/eu.anthropic.claude-sonnet-4-5-20250929-v1%3A0/invoke-with-response-stream"
    headers = {"authorization": f"Bearer {attempt.env['KEY']}"}
    return site.worker.http.post(attempt.assignment.proxy_url + path, headers=headers, json={"tool": {"model": "a"}})


@pytest.mark.parametrize(
    "stream",
    [
        encode_chunk({"message": {"model": "claude-sonnet-4-5", "usage": {"input_tokens": 1000, "output_tokens": 1}}})
        + encode_chunk({"usage": {"output_tokens": 100}}),
        encode_frame({":event-type": "metadata"}, {"usage": {"inputTokens": 1000, "outputTokens": 100}}),
    ],
    ids=["invoke", "converse"],
)
def test_bedrock_stream_is_held_passed_on_unchanged_and_priced_by_region(site, stream):
    attempt = site.begin(max_tokens=1000)
    throttled = encode_frame({":exception-type": "throttlingException"}, {"message": "Try again in 10ms."})
    assert invoke_bedrock(site, attempt, throttled, stream).content == stream
    assert invoke_bedrock(site, attempt).status_code == 429
    usage = finish(attempt).usage
    assert (usage.total_tokens, usage.cost_usd) == (1100, pytest.approx(1.1 * (0.003 + 0.0015)))


def test_damaged_bedrock_stream_is_not_passed_on_unmetered(site):
    assert invoke_bedrock(site, site.begin(), b"not an event stream").status_code == 502


@pytest.mark.parametrize(
    ("end", "limit", "code"),
    [
        (b"data: [DONE]\n\n", {"max_tokens": 99}, "limit_unenforceable"),
        (b'data: {"type": "response.completed", "response": {}}\n\n', {"max_tokens": 99}, "limit_unenforceable"),
        (b"\n", {"max_tokens": 99}, None),
        (b"data: [DONE]\n\n", {}, None),
    ],
)
def test_limit_is_refused_after_a_complete_stream_without_usage(site, end, limit, code):
    attempt = site.begin(**limit)
    site.provider.replies.append(Reply(body=[CREATED, end], headers=EVENTS))
    assert [attempt.ask().status_code for _ in range(2)] == [200, 429 if code else 200]
    assert finish(attempt).error_code == code


def test_limit_is_refused_if_own_settings_may_name_another_address(site):
    with pytest.raises(AgentError, match="the settings in CONFIG"):
        site.begin(env={"KEY": "k", "CONFIG": "/c"}, max_tokens=99)
