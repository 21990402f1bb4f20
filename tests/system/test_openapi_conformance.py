"""Send seeded schemathesis requests to every operation, and compare the responses with the OpenAPI document.

The deployment has no worker and no job queue, so generated prompts are never run and no webhook is delivered.
"""

import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from oah.core.policy.isolation import egress
from oah.services.webhooks.endpoints import Limits
from tests.support import harnesses
from tests.support.agents.real_agents import install
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

EXAMPLES = 50 if os.environ.get("OAH_TEST_FULL") else 5


def create_objects(api):
    """Return an existing object for each path parameter, so that requests get past the 404."""
    client, worker = api.client(), api.report_worker()
    session = client.create_session("shell")
    run = client.submit(session, "true")
    api.work(session["id"])
    mailbox = client.create_mailbox("inbox")
    client.send_message(mailbox, b"\xff")
    webhook = client.create_webhook(api.url)
    objects = {
        "session_id": session,
        "run_id": run,
        "workspace": client.workspace("foreign"),
        "key": client.create_key("spare"),
        "job_id": client.requeue_many(filter={"session": session})["job"],
        "webhook_id": webhook,
        "delivery_id": client.test_webhook(webhook),
        "schedule_id": client.create_schedule("nightly", "0 3 * * *", session_id=session, run={"input": "true"}),
        "message_id": client.send_to_session(session, "hello"),
        "rollout_id": client.restart_pool("default"),
    }
    return {name: each["id"] for name, each in objects.items()} | {
        "address": "inbox",
        "seq": 1,
        "path": "notes.txt",
        "pool": "default",
        "worker_id": worker.id,
    }


@pytest.mark.timeout(1800)
def test_responses_match_the_document(postgres_url, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    command = [install("schemathesis") / "python", "-I", Path(harnesses.__file__).with_name("openapi_probe.py")]
    with (
        closing(FakeServer().broker()) as broker,
        deploy(postgres_url, broker, tmp_path, webhooks=Limits(egress.EgressRules(allow_private=True))) as api,
    ):
        task = {"url": api.url, "key": api.secrets["admin"], "existing": create_objects(api), "examples": EXAMPLES}
        result = json.loads(subprocess.check_output(command, input=json.dumps(task), text=True, cwd=tmp_path))
    assert not result["failures"], "\n".join(result["failures"])
    assert result["succeeded"] > result["operations"] / 2
