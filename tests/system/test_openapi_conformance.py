"""Send seeded schemathesis requests to every operation, and compare the responses with the OpenAPI document.

The deployment has no worker and no job queue, so generated prompts are never run and no webhook is delivered.
"""

import os
from contextlib import closing

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings

from oah.core.policy.isolation import egress
from oah.services.webhooks.endpoints import Limits
from tests.support.harnesses.api import deploy
from tests.support.servers.servers_redis import FakeServer

EXAMPLES = 50 if os.environ.get("OAH_TEST_FULL") else 5
CHECKS = ["status_code_conformance", "content_type_conformance", "response_schema_conformance"]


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
    import schemathesis  # Importing it is slow, and would otherwise delay the collection of every test.
    from schemathesis.core.failures import FailureGroup

    schemathesis.checks.load_all_checks()
    checks = [getattr(schemathesis.checks, name) for name in CHECKS]
    failures, succeeded = {}, set()

    def exercise(api, operation, existing):
        @seed(1)
        @settings(
            max_examples=EXAMPLES,
            database=None,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(operation.as_strategy())
        def send(case):
            case.path_parameters = {name: existing.get(name, value) for name, value in case.path_parameters.items()}
            for values in (case.body, case.query):
                if isinstance(values, dict):
                    values.update(
                        {name: value for name, value in (("url", api.url), ("wait_seconds", 0)) if name in values}
                    )
            response = case.call(headers={"Authorization": f"Bearer {api.secrets['admin']}"}, timeout=120)
            if response.status_code < 300:
                succeeded.add(operation.label)
            try:
                case.validate_response(response, checks=checks)  # 500 is not a declared status, so it fails too.
            except FailureGroup as error:
                failures[operation.label] = str(error)

        send()

    with (
        closing(FakeServer().broker()) as broker,
        deploy(postgres_url, broker, tmp_path, webhooks=Limits(egress.EgressRules(allow_private=True))) as api,
    ):
        existing = create_objects(api)
        schema = schemathesis.openapi.from_url(f"{api.url}/openapi.json", timeout=120)
        operations = [result.ok() for result in schema.get_all_operations()]
        for operation in sorted(operations, key=lambda each: (each.method.upper() == "DELETE", -len(each.path))):
            endless = "text/event-stream" in str(operation.definition.raw["responses"])
            if not endless:
                exercise(api, operation, existing)
        assert not failures, "\n".join(failures.values())
    assert len(succeeded) > len(operations) / 2
