"""Test schedules over HTTP and the CLI."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from tests.support.harnesses.api import Deployment

RUN = {"input": "tick"}


def test_schedule_lifecycle(api: Deployment) -> None:
    with api.http("runner") as http:
        session = http.post("/v1/sessions", json={"agent": "shell"}).json()["id"]
        body = {"name": "nightly", "cron": "30 2 * * *", "timezone": "Europe/Berlin", "session_id": session, "run": RUN}
        answer = http.post("/v1/schedules", json=body)
        made = answer.json()
        assert (answer.status_code, answer.headers["location"]) == (201, f"/v1/schedules/{made['id']}")
        assert made["run"] == {"input": "tick", "class": "background"}
        assert (made["overlap"], made["session_id"], made["session"], made["paused"]) == ("skip", session, None, False)
        assert http.get("/v1/schedules/nightly").json() == made
        assert http.get("/v1/schedules").json()["items"] == [made]
        assert http.post("/v1/schedules", json=body).json()["code"] == "name_taken"
        paused = http.patch("/v1/schedules/nightly", json={"paused": True}).json()
        assert (paused["paused"], paused["next_at"]) == (True, None)
        assert http.patch("/v1/schedules/nightly", json={"paused": False}).json()["next_at"] == made["next_at"]
        own = http.patch("/v1/schedules/nightly", json={"session": {"agent": "shell"}}).json()
        assert (own["session_id"], own["session"], own["run"]) == (None, {"agent": "shell"}, made["run"])
        fired = http.post("/v1/schedules/nightly/trigger")
        assert fired.status_code == 202
        run = http.get(f"/v1/runs/{fired.json()['run_id']}").json()
        assert (run["class"], run["status"]) == ("background", "queued") and run["session_id"] != session
        assert [each["outcome"] for each in http.get("/v1/schedules/nightly/firings").json()["items"]] == ["triggered"]
        assert http.delete("/v1/schedules/nightly").status_code == 200
        assert http.get("/v1/schedules/nightly").status_code == 404
    with api.http("operator") as http:
        actions = [row["action"] for row in http.get("/v1/audit").json()["items"]]
        assert {f"schedule.{action}" for action in ("created", "changed", "triggered", "deleted")} <= set(actions)


def test_repeated_trigger_starts_one_run_and_the_history_has_its_status(api: Deployment) -> None:
    with api.http("runner") as http:
        http.post("/v1/schedules", json={"name": "s", "cron": "@yearly", "session": {"agent": "shell"}, "run": RUN})
        keys = ("first", "first", "second")
        runs = [http.post("/v1/schedules/s/trigger", headers={"Idempotency-Key": key}).json()["run_id"] for key in keys]
        assert runs[0] == runs[1] != runs[2]
        assert len(http.get("/v1/sessions").json()["items"]) == 2
        http.post(f"/v1/runs/{runs[0]}/cancel")
        history = http.get("/v1/schedules/s/firings").json()["items"]
        assert {each["run_id"]: each["run_status"] for each in history} == {runs[0]: "cancelled", runs[2]: "queued"}


@pytest.mark.parametrize(
    ("change", "status", "code"),
    [
        ({"cron": "61 * * * *"}, 400, "invalid_cron"),
        ({"cron": "0 0 31 2 *"}, 400, "invalid_cron"),
        ({"timezone": "Mars"}, 400, "unknown_timezone"),
        ({"name": "No Name"}, 400, "invalid_request"),
        ({"run": {"input": " "}}, 400, "empty_input"),
        ({"run": {"input": "x", "delay_seconds": 3}}, 422, "invalid_request"),
        ({"run": {"input": "x", "priority": 101}}, 400, "invalid_request"),
        ({"session": {"agent": "nobody"}}, 400, "unknown_agent"),
        ({"session": {"agent": "shell", "env": {"A": 5}}}, 422, "invalid_request"),
        ({"session": None}, 400, "invalid_request"),
        ({"session_id": "ses_none"}, 400, "invalid_request"),
        ({"session_id": "ses_none", "session": None}, 404, "not_found"),
        ({"overlap": "both"}, 422, "invalid_request"),
        ({"every": "day"}, 422, "invalid_request"),
    ],
)
def test_invalid_schedule_is_rejected(api: Deployment, change: dict, status: int, code: str) -> None:
    body = {"name": "n", "cron": "* * * * *", "session": {"agent": "shell"}, "run": RUN, **change}
    with api.http("runner") as http:
        answer = http.post("/v1/schedules", json=body)
        assert (answer.status_code, answer.json()["code"]) == (status, code), answer.text
        assert http.get("/v1/schedules").json()["items"] == []


def test_schedule_for_closed_session_is_rejected(api: Deployment) -> None:
    with api.http("runner") as http:
        session = http.post("/v1/sessions", json={"agent": "shell"}).json()["id"]
        http.delete(f"/v1/sessions/{session}")
        answer = http.post("/v1/schedules", json={"name": "n", "cron": "@daily", "session_id": session, "run": RUN})
        assert (answer.status_code, answer.json()["code"]) == (409, "session_closed")


def test_cli_manages_schedules(api: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_API_URL", api.url)
    monkeypatch.setenv("OAH_API_KEY", api.secrets["runner"])

    def call(*words: str, code: int = 0) -> str:
        result = CliRunner().invoke(oah, ["schedule", *words])
        assert result.exit_code == code, (result.output, result.exception)
        return result.output

    assert "fires next at" in call("create", "nightly", "@daily", "report", "--agent", "shell", "--overlap", "queue")
    assert "new shell" in call("list")
    call("create", "nightly", "@daily", "x", "--agent", "shell", code=4)
    assert "not a valid cron expression" in call("create", "other", "nonsense", "x", "--agent", "shell", code=2)
    call("create", "other", "@daily", "x", code=2)
    assert "other is paused" in call(
        "create", "other", "@daily", "x", "--agent", "shell", "--priority", "7", "--paused"
    )
    assert json.loads(call("show", "other", "--json"))["run"]["priority"] == 7
    changed = json.loads(call("update", "nightly", "--input", "other words", "--cron", "@hourly", "--json"))
    assert (changed["run"], changed["cron"]) == ({"class": "background", "input": "other words"}, "@hourly")
    assert "is paused" in call("pause", "nightly")
    assert "fires next at" in call("resume", "nightly")
    run = call("trigger", "nightly").strip()
    assert run in call("firings", "nightly")
    assert len(call("preview", "0 */2 * * *", "--count", "2").splitlines()) == 3
    assert len(json.loads(call("preview", "0 */2 * * *", "--count", "2", "--json"))["times"]) == 2
    assert "is deleted" in call("delete", "nightly")
    call("show", "nightly", code=3)


def test_only_a_key_that_can_change_a_schedule_sees_its_values(api: Deployment) -> None:
    server = {"url": "https://crm.example.test", "headers": {"Authorization": "Bearer hunter2"}}
    session = {"agent": "shell", "env": {"DB_URL": "hunter2"}, "mcp_servers": {"crm": server}}
    api.client().create_schedule("daily", "@daily", run={"input": "true"}, session=session)
    assert api.client("runner").schedule("daily")["session"] == session
    for shown in (api.client("reader").schedule("daily"), *api.client("reader").schedules()):
        assert "hunter2" not in str(shown)
        assert shown["session"]["env"] == {"DB_URL": None}
        assert shown["session"]["mcp_servers"]["crm"]["headers"] == {"Authorization": "***"}


def test_cli_update_replaces_the_servers_and_the_schema_that_it_names(api: Deployment, tmp_path: Path) -> None:
    session = {"agent": "shell", "env": {"A": "1"}, "mcp_servers": {"payroll": {"command": "payroll"}}}
    run = {"input": "true", "output_schema": {"type": "object", "required": ["total"]}}
    api.client().create_schedule("daily", "@daily", run=run, session=session)
    (tmp_path / "servers.json").write_text('{"mcpServers": {"wiki": {"command": "wiki"}}}')
    (tmp_path / "schema.json").write_text('{"type": "object"}')
    options = [
        "--mcp-servers",
        f"{tmp_path}/servers.json",
        "--output-schema",
        f"{tmp_path}/schema.json",
        "--env",
        "B=2",
    ]
    words = ["--url", api.url, "schedule", "update", "daily", *options]
    result = CliRunner().invoke(oah, words, env={"OAH_API_KEY": api.secrets["runner"]})
    assert result.exit_code == 0, result.output
    stored = api.client().schedule("daily")
    assert (list(stored["session"]["mcp_servers"]), stored["session"]["env"]) == (["wiki"], {"A": "1", "B": "2"})
    assert stored["run"]["output_schema"] == {"type": "object"}
