"""Fill a deployment with the records of earlier requests. Releases have these since 0.12.0."""

from typing import Any

from oah.adapters.mock_model import MockModel
from tests.compatibility.deployment import Api
from tests.compatibility.stored_environments import DIRECT_AGENT
from tests.support import eventually

REPEATED = {"headers": {"Idempotency-Key": "repeated-after-the-upgrade"}}
TRIGGER = "/v1/schedules/triggered/trigger"
MAILBOX = "renewed"
SECRET = "removed-before-the-upgrade"


def write_requests(api: Api, model: MockModel) -> dict[str, Any]:
    template = {"session": {"agent": "shell"}, "run": {"input": "true"}}
    api.create("/v1/schedules", name="triggered", cron="0 3 * * *", paused=True, **template)
    triggered = api.finish(api.call("POST", TRIGGER, **REPEATED)["run_id"])

    session = api.create("/v1/sessions", agent="shell")
    failed = api.finish(api.submit(session, "false", recovery={"strategy": "requeue_safe"}), "failed")
    restarted = api.finish(restart(api, failed), "failed")

    api.call("POST", "/v1/mailboxes", {"address": MAILBOX})
    api.call("POST", f"/v1/mailboxes/{MAILBOX}/messages", {"payload": "first"})
    api.call("DELETE", f"/v1/mailboxes/{MAILBOX}")

    paths = [f"/v1/runs/{failed}", f"/v1/runs/{restarted}", "/v1/schedules/triggered/firings"]
    paths.append(_write_steering(api, model))
    runs = {"triggered": triggered, "failed": failed, "restarted": restarted}
    return runs | {"former_secret": _write_former_secret(api), "paths": paths}


def restart(api: Api, run: str) -> str:
    return api.call("POST", f"/v1/runs/{run}/requeue", {"start": "original"}, **REPEATED)["id"]


def _write_steering(api: Api, model: MockModel) -> str:
    """Steer a turn, and return the path of the conversation that has the text."""
    env = {"ANTHROPIC_BASE_URL": {"secret": "MODEL_URL"}, "ANTHROPIC_API_KEY": "dummy"}
    session = api.create("/v1/sessions", agent=DIRECT_AGENT, env=env)
    model.hold("held-prompt")
    run = api.submit(session, "held-prompt")
    eventually(lambda: model.requests_containing("held-prompt"), within=60, every=0.2, description="a model call")
    api.submit(session, "steering-text", on_busy="steer")
    model.let_go()
    api.finish(run)
    path = f"/v1/runs?session={session}&sort=execution"
    assert api.call("GET", path)["items"][0]["steering"][0]["state"] == "read"
    return path


def _write_former_secret(api: Api) -> str:
    """Return a session that has written a secret to a file and no longer has that secret."""
    api.call("PUT", "/v1/secrets/FORMER", {"value": SECRET})
    session = api.create("/v1/sessions", agent="shell", env={"FORMER": {"secret": "FORMER"}})
    api.finish(api.submit(session, "echo $FORMER > secret"))
    api.call("PATCH", f"/v1/sessions/{session}", {"env": None})
    return session
