"""Scrape real OAH processes with Prometheus, and evaluate the shipped alerts and dashboards."""

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Callable
from pathlib import Path

import httpx
import nats
import pytest
import yaml

from oah.adapters.prometheus.metrics import METRICS, Kind, gauge
from oah.bus import Caller
from oah.cli.supervisor.stack import free_port
from oah.errors import OahError
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import acp_agent
from tests.support.checks.metric_names import STANDARD
from tests.support.dashboards.reader import DASHBOARDS, interpolate, list_panels, read_stats, save_dashboards
from tests.support.harnesses.bus import open_engine, send
from tests.support.servers.prometheus import Prometheus, promtool, run_prometheus

USAGE = {"inputTokens": 10, "outputTokens": 5, "totalTokens": 15}
BILLED_PROMPT = [
    ["update", {"sessionUpdate": "tool_call", "toolCallId": "t", "title": "build", "status": "completed"}],
    ["update", {"sessionUpdate": "usage_update", "used": 15, "size": 99, "cost": {"amount": 0.25, "currency": "USD"}}],
    ["say", "done"],
    ["respond", {"result": {"stopReason": "end_turn", "usage": USAGE}}],
]


def wait_for(probe: Callable[[], object]) -> None:
    eventually(probe, within=30, every=0.5)


def dashboard_queries(deployment: str, select=lambda panel: True) -> set[str]:
    targets = (target for panel in filter(select, list_panels()) for target in panel["targets"])
    return {interpolate(target["expr"], deployment=deployment) for target in targets}


async def send_over_nats(fleet: Fleet) -> None:
    async with await nats.connect(fleet.nats_url, token=fleet.key, connect_timeout=60) as connection:
        created = await connection.request("$mq9.AI.MAILBOX.CREATE", b'{"ttl": 3600}', timeout=60)
        await connection.request(f"$mq9.AI.MAILBOX.MSG.{json.loads(created.data)['mail_id']}", b"hello", timeout=60)


def run_healthy_workload(fleet: Fleet) -> None:
    """Complete one run, cancel a queued run, leave one delayed, and send a message."""
    client = fleet.client
    session = client.create_session("coder")["id"]
    assert client.wait(client.submit(session, json.dumps(BILLED_PROMPT)), timeout=120)["status"] == "completed"
    client.cancel(client.submit(session, "never", delay=3000))
    client.submit(session, "later", delay=3000)
    asyncio.run(send_over_nats(fleet))


def request_over_the_bus(fleet: Fleet, directory: Path, prometheus: Prometheus) -> None:
    """Complete one request and leave another open, then wait until the bus dashboard shows them."""
    with open_engine(f"sqlite:///{directory}/app.db") as engine:
        caller = Caller(engine, f"unix://{fleet.data_dir}/redis/redis.sock", key=fleet.key)
        caller.create_tables()
        with caller:
            assert caller.wait(send(caller, engine).id, 120).status == "completed"
            send(caller, engine, "sleep 600", capability="shell")
            for metric in ("oah_bus_open_requests", "oah_bus_received_total", "oah_bus_sent_total"):
                [query] = (each for each in dashboard_queries("local") if metric in each)
                eventually(lambda query=query: any(prometheus.values(query)), within=30, every=0.5, description=query)


def generate_series():
    """Yield a positive series for every declared combination of labels."""
    examples = {"route": "/v1/runs"}
    special = {"up": "0+0x3", "oah_duty_delay_seconds": "99+0x3", "oah_retention_overdue_seconds": "9999+0x3"}
    others = [*(gauge(name, "") for name in STANDARD), gauge("ALERTS", "", alertstate={"firing"})]
    for metric in (*METRICS, *others):
        choices = [
            [f'{name}="{value}",' for value in values or (examples.get(name, "example"),)]
            for name, values in metric.labels.items()
        ]
        if metric.name == "oah_build_info":  # One target has one kind of process.
            choices = [['process="api",']]
        parts = [("", "")]
        if metric.kind is Kind.HISTOGRAM:
            parts = [("_sum", ""), ("_count", ""), ("_bucket", 'le="1",'), ("_bucket", 'le="+Inf",')]
        for (suffix, bucket), *labels in itertools.product(parts, *choices):
            yield {
                "series": f'{metric.name}{suffix}{{{bucket}{"".join(labels)}oah_deployment="local"}}',
                "values": special.get(metric.name, "1+1x3"),
            }


def test_every_dashboard_query_shows_its_events_when_they_occur(tmp_path: Path) -> None:
    found = [{"labels": "{}", "value": 1}]
    checks = [
        {"expr": f"group(({query}) > 0)", "eval_time": "3m", "exp_samples": found}
        for query in dashboard_queries("local")
    ]
    test = {"interval": "1m", "input_series": list(generate_series()), "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"tests": [test]}))
    assert "SUCCESS" in promtool("test", "rules", tmp_path / "test.yml")


def run_faulty_workload(fleet: Fleet) -> None:
    """Cause the events whose series do not exist on a healthy system."""
    client = fleet.client
    client.wait(client.submit(client.create_session("exec"), "false"), timeout=120)
    sessions = [client.create_session("noop")["id"] for _ in range(12)]
    client.cordon_pool("default")
    for session in sessions:
        client.submit(session, "hello")
    client.close_session(sessions[0])
    with pytest.raises(OahError, match="clos"):
        client.submit(sessions[0], "too late")
    with pytest.raises(OahError):
        client.send_message("no.such.mailbox", "hello")
    client.requeue_many(filter={"status": "cancelled"})


def wait_for_no_alerts(prometheus: Prometheus) -> None:
    """Wait for a rule evaluation that starts after this call and leaves no alert pending."""
    evaluations = set()

    def silent() -> bool:
        [group] = prometheus.get("rules")["groups"]
        evaluations.add(group["lastEvaluation"])
        assert {rule["health"] for rule in group["rules"]} == {"ok"}
        assert prometheus.alerts() == set()
        return len(evaluations) > 2 and prometheus.values("min(up)") == [1]

    wait_for(silent)


@pytest.mark.timeout(600)
def test_alerts_and_dashboards_follow_a_real_deployment(start_fleet, short_tmp: Path, tmp_path: Path) -> None:
    profiles = short_tmp / "d" / "agents.d"
    profiles.mkdir(parents=True)
    argv = json.dumps([sys.executable, "-I", acp_agent.__file__])
    (profiles / "coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
    ports = {name: free_port() for name in ("OAH_WORKER__PORT", "OAH_CONTROLLER__PORT", "OAH_GATEWAY__PROBE_PORT")}
    env = {name: str(port) for name, port in ports.items()} | {"OAH_BUS__IN_CONTROLLER": "true"}
    fleet = start_fleet(workers=1, gateway=True, lease_seconds=30, env=env, ready_within=120)
    began = time.time()
    targets = [fleet.plan.port, *ports.values()]

    with run_prometheus(tmp_path, targets) as prometheus:
        wait_for(lambda: prometheus.values("sum(up)") == [len(targets)])
        for name in ("oah_streams_open", "oah_mail_readers", "oah_gateway_subscriptions"):
            wait_for(lambda name=name: prometheus.values(name) == [0])

        for count in (1, 2):  # A rate needs two different samples.
            run_healthy_workload(fleet)
            for query, expected in {
                'sum(oah_runs_settled_total{status="completed"})': count,
                'sum(oah_runs_settled_total{status="cancelled"})': count,
                "sum(oah_cost_usd_total)": count * 0.25,
                "sum(oah_model_cost_usd_total)": count * 0.25,
                "oah_deferred_runs": count,
            }.items():
                eventually(
                    lambda q=query, n=expected: prometheus.values(q) == [n], within=30, every=0.5, description=query
                )
        wait_for_no_alerts(prometheus)

        wait_for(lambda: prometheus.values("oah_pool_wait_seconds"))
        wait_for(lambda: prometheus.values("oah_finished_runs_total"))
        for port in targets:
            page = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=60, trust_env=False).text
            assert promtool("check", "metrics", stdin=page) == ""

        request_over_the_bus(fleet, tmp_path, prometheus)
        save_dashboards(prometheus, tmp_path / "healthy", began)
        run_faulty_workload(fleet)
        wait_for(lambda: "OahLaneWithoutWorker" in prometheus.alerts())
        absent = ("oah_provider_", "oah_sql_connections", "oah_scale_")  # This fleet has none of these.
        levels = dashboard_queries("local", lambda panel: "noValue" not in panel["fieldConfig"]["defaults"])
        empty = {query for query in levels if not any(name in query for name in absent)}
        empty.add(interpolate(DASHBOARDS["overview"]["annotations"]["list"][0]["expr"]))

        def every_query_has_data() -> bool:
            empty.difference_update([query for query in empty if prometheus.values(query)])
            assert not empty, "\n".join(empty)
            return True

        eventually(every_query_has_data, within=30, every=0.5)
        assert not [query for query in dashboard_queries("other") if any(prometheus.values(query))]
        save_dashboards(prometheus, tmp_path / "incident", began)

        fleet.kill("controller")
        wait_for(lambda: "OahNoLeader" in prometheus.alerts())
        wait_for(lambda: "OahTargetDown" not in prometheus.alerts())
        for dashboard in ("overview", "queues"):
            stats = read_stats(prometheus, dashboard)
            assert stats == dict.fromkeys(stats) | {"Leader": 0}
        save_dashboards(prometheus, tmp_path / "no-leader", began)
