"""Test what a real worker stores and exports about a run. As root, its agents run under another user."""

import json
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from oah.cli.supervisor.stack import free_port
from oah.testing.fleet import Fleet
from tests.support.plugins.warm import warm
from tests.support.waiting import eventually

UID, GID = (65534, 65534) if os.getuid() == 0 else (os.getuid(), os.getgid())

# A shell script, because another user may be unable to run this Python.
ACP_PROGRAM = r"""
send() { printf '{"jsonrpc":"2.0",%s}\n' "$1"; }
update() { send '"method":"session/update","params":{"sessionId":"s","update":{"sessionUpdate":'"$1"'}}'; }
turns=0
while read -r line; do
  result='{"protocolVersion":1,"sessionId":"s"}'
  case $line in *session/prompt*)
    turns=$((turns + 1))
    update '"agent_message_chunk","content":{"type":"text","text":"'"$(touch ~/written && id -u)"'"}'
    update '"usage_update","used":1,"size":9,"cost":{"currency":"USD","amount":'$((turns * 2))'}'
    result='{"stopReason":"end_turn","usage":{"inputTokens":70,"outputTokens":5,"cachedReadTokens":30}}'
  esac
  send "$(echo "$line" | grep -o '"id": *[0-9]*'),\"result\":$result"
done
"""


@pytest.fixture(scope="module")
def worker_port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def fleet(worker_port: int) -> Iterator[Fleet]:
    with tempfile.TemporaryDirectory(prefix="oah-", ignore_cleanup_errors=True) as name:
        os.chmod(name, 0o711)
        profiles = Path(name, "d", "agents.d")
        profiles.mkdir(parents=True)
        for profile in ("plain", "metered"):
            (profiles / f"{profile}.toml").write_text(f'kind = "acp"\nargv = {json.dumps(["sh", "-c", ACP_PROGRAM])}')
        env = {
            "OAH_WORKER__AGENT_UID": str(UID),
            "OAH_WORKER__AGENT_GID": str(GID),
            "OAH_WORKER__PORT": str(worker_port),
        }
        with Fleet(profiles.parent, workers=1, lease_seconds=30, env=env, ready_within=90, starter=warm()) as started:
            yield started


def complete(fleet: Fleet, session: str, text: str) -> str:
    run = fleet.client.wait(fleet.client.submit(session, text)["id"], timeout=90)
    assert run["status"] == "completed", run["error"]
    return run["id"]


@pytest.mark.system
def test_acp_program_runs_as_the_agent_user(fleet: Fleet) -> None:
    run = complete(fleet, fleet.client.create_session("plain")["id"], "who are you?")
    assert fleet.client.output(run) == str(UID)


def test_usage_metrics_add_up_the_runs(fleet: Fleet, worker_port: int) -> None:
    session = fleet.client.create_session("metered")["id"]
    for text in ("one", "two"):
        complete(fleet, session, text)

    def added_up():
        families = text_string_to_metric_families(httpx.get(f"http://127.0.0.1:{worker_port}/metrics", timeout=60).text)
        assert {
            sample.labels.get("kind", "cost"): sample.value
            for family in families
            for sample in family.samples
            if sample.name in ("oah_tokens_total", "oah_cost_usd_total") and sample.labels["agent"] == "metered"
        } == {"input": 140, "output": 10, "cached": 60, "cost": 4}
        return True

    eventually(added_up, every=0.1)


@pytest.mark.parametrize("agent", ["shell", "exec"])
def test_env_does_not_reveal_the_run_key(fleet: Fleet, agent: str) -> None:
    run = complete(fleet, fleet.client.create_session(agent)["id"], "env")
    assert f"OAH_RUN_KEY=oahr.{run}.1.{'*' * 64}\n" in fleet.client.output(run)
