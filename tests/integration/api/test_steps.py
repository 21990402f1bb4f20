"""Test steps, progress, input and questions over HTTP, and the scope and lifetime of run keys."""

import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import timedelta

import httpx
import pytest

from oah.core.model.ids import RunId, WorkerId
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.model.runs.run import RunStatus
from oah.core.policy.access.allowance import HeldRequest
from oah.ports.store.fleet.commands import CommandKind, InputDelivery
from oah.ports.store.protocol import RunFence, StartedRun
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from oah.services.access.run_keys import run_key
from tests.support import eventually
from tests.support.harnesses.api import WORKER, Deployment, fill_allowance

pytestmark = pytest.mark.expensive


class Agent:
    """HTTP client authenticated with an attempt's run key."""

    def __init__(self, api: Deployment, started: StartedRun) -> None:
        self.run, self.fence = started.run, api.fence(started)
        headers = {"authorization": f"Bearer {run_key(self.fence)}"}
        self.http = httpx.Client(base_url=api.url, headers=headers, timeout=20)

    def say(self, word: str, **body: object) -> httpx.Response:
        return self.http.post(f"/v1/runs/{self.run.id}/{word}", json=body)


@pytest.fixture
def agent(api: Deployment) -> Iterator[Agent]:
    with api.http() as http:
        session = http.post("/v1/sessions", json={"agent": "shell"}).json()["id"]
        http.post(f"/v1/sessions/{session}/runs", json={"input": "x", "step_timeout_seconds": 60})
    made = Agent(api, api.start(session))
    yield made
    made.http.close()


@pytest.mark.journey
def test_agent_reports_steps(api: Deployment, agent: Agent) -> None:
    begun = agent.say("steps", name="bash", kind="tool", data={"command": "make"})
    assert begun.status_code == 201, begun.text
    assert (begun.json()["number"], begun.json()["state"], begun.json()["ended_at"]) == (1, "started", None)
    assert begun.json()["deadline"] is not None, "the run's step_timeout"
    ended = agent.say("steps", state="finished", number=1, failed=True, data={"exit_code": 2})
    assert (ended.json()["state"], ended.json()["outcome"]) == ("finished", "failed")
    at_once = agent.say("steps", state="finished", name="noted", kind="model")
    assert (at_once.json()["number"], at_once.json()["state"], at_once.json()["kind"]) == (2, "finished", "model")
    agent.say("steps", name="left open")
    with api.http("reader") as reader:
        shown = reader.get(f"/v1/runs/{agent.run.id}/steps").json()["items"]
    assert [(one["name"], one["state"]) for one in shown] == [
        ("bash", "finished"),
        ("noted", "finished"),
        ("left open", "started"),
    ]
    assert shown[0]["started_at"] <= shown[0]["ended_at"]
    api.store.attempts.release([agent.fence])
    with api.http("reader") as reader:
        assert reader.get(f"/v1/runs/{agent.run.id}/steps").json()["items"][-1]["state"] == "abandoned"


@pytest.mark.parametrize(
    ("word", "body"),
    [
        ("steps", {"name": "x", "kind": "wait"}),
        ("steps", {"name": "x", "kind": "system"}),
        ("steps", {}),
        ("steps", {"name": " "}),
        ("steps", {"name": "x", "number": 1}),
        ("steps", {"name": "x", "timeout_seconds": 0}),
        ("steps", {"name": "x" * 300}),
        ("progress", {"percent": 101}),
        ("progress", {"percent": float("1e400")}),
        ("progress", {"text": "a\0b"}),
        ("wait", {}),
        ("wait", {"reason": ""}),
        ("wait", {"reason": "x", "timeout_seconds": -1}),
        ("wait", {"reason": "x", "typo": 1}),
    ],
)
def test_invalid_agent_report_is_rejected(agent: Agent, word: str, body: dict[str, object]) -> None:
    if body.get("percent") == float("inf"):
        answer = agent.http.post(
            f"/v1/runs/{agent.run.id}/{word}",
            content='{"percent": 1e400}',
            headers={"content-type": "application/json"},
        )
    else:
        answer = agent.say(word, **body)
    assert answer.status_code in (400, 413, 422), answer.text
    assert "code" in answer.json()


def test_secret_is_masked_in_everything_that_an_agent_reports(api: Deployment) -> None:
    client, secret = api.client(), "a-dummy-password-91"
    client.set_secret("DB", secret)
    session = client.create_session("shell", env={"DB": {"secret": "DB"}})["id"]
    run = client.submit(session, "x")["id"]
    agent = Agent(api, api.start(session))
    with agent.http:
        agent.say("steps", name=f"use {secret}", data={"command": [secret]}).raise_for_status()
        agent.say("steps", state="finished", number=1, data={"output": secret}).raise_for_status()
        agent.say("progress", text=f"sent {secret}").raise_for_status()
        agent.say("wait", reason=f"is {secret} right?").raise_for_status()
    shown = str([client.run(run), client.steps(run), api.store.events.list_events(session, after=0, limit=100)])
    assert secret not in shown and all(f"{word} *" in shown for word in ("use", "sent", "is"))


def test_progress_and_waiting(api: Deployment, agent: Agent) -> None:
    reported = agent.say("progress", text="half way", percent=50)
    assert reported.status_code == 202 and reported.json()["event"] > 0
    assert agent.say("progress").json()["event"] is None
    waiting = agent.say("wait", reason="may I?")
    assert (waiting.status_code, waiting.json()["status"]) == (202, "waiting_tool")
    with api.http("reader") as reader:
        shown = reader.get(f"/v1/runs/{agent.run.id}").json()
        assert (shown["status"], shown["wait_reason"]["code"]) == ("waiting_tool", "waiting_input")
        assert shown["wait_reason"]["asked"] == "may I?" and shown["wait_reason"]["since"]
    assert agent.say("resume").json()["status"] == "running"
    events = api.store.events.list_events(agent.run.session_id, after=0, limit=100)
    assert [one.type for one in events][-3:] == ["run.progress", "run.waiting_tool", "run.resumed"]
    assert events[-3].data == {"text": "half way", "percent": 50.0}
    assert (events[-2].data["reason"], events[-1].data["by"]) == ("may I?", "agent")


def test_api_key_with_run_scope_can_report_steps(api: Deployment, agent: Agent) -> None:
    with api.http("runner") as runner, api.http("reader") as reader:
        path = f"/v1/runs/{agent.run.id}/steps"
        assert runner.post(path, json={"name": "x"}).status_code == 201
        assert reader.post(path, json={"name": "x"}).status_code == 403


@pytest.mark.release
def test_run_key_is_rejected_on_other_routes(api: Deployment, agent: Agent) -> None:
    with api.http() as http:
        document = http.get("/openapi.json").json()
        other = http.post(f"/v1/sessions/{agent.run.session_id}/runs", json={"input": "y"}).json()["id"]
    refused = []
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            if not path.startswith("/v1") or operation.get("x-oah-run-key"):
                continue
            names = {"run_id": agent.run.id, "session_id": agent.run.session_id}
            filled = re.sub(r"\{(\w+)\}", lambda found, names=names: str(names.get(found[1], "default")), path)
            answer = agent.http.request(method, filled, json={} if "requestBody" in operation else None)
            assert answer.status_code == 403, (method, path, answer.text)
            refused.append(path)
    assert len(refused) > 30
    for word in ("steps", "progress", "wait"):
        body = {"name": "x"} if word == "steps" else {"reason": "x"} if word == "wait" else {}
        assert agent.http.post(f"/v1/runs/{other}/{word}", json=body).status_code == 404


@pytest.mark.parametrize("end", ["settle", "release", "cancelled"])
def test_run_key_expires_with_attempt(api: Deployment, agent: Agent, end: str) -> None:
    assert agent.say("progress").status_code == 202
    if end == "settle":
        api.store.attempts.settle([settlement(agent.fence)])
    else:
        if end == "cancelled":
            api.store.runs.cancel(agent.run.id, None, by="somebody")
            assert agent.say("progress").status_code == 202
        api.store.attempts.release([agent.fence])
    for word, body in (("progress", {}), ("steps", {"name": "x"}), ("wait", {"reason": "x"}), ("resume", {})):
        answer = agent.http.post(f"/v1/runs/{agent.run.id}/{word}", json=body)
        assert (answer.status_code, answer.json()["code"]) == (401, "unauthorized"), word
    if end == "release":
        again = Agent(api, api.start(agent.run.session_id))
        assert again.say("progress").status_code == 202
        assert agent.say("progress").status_code == 401, "the next attempt has another key"
        again.http.close()


def settlement(fence: RunFence):
    from oah.core.model.runs.run import Outcome
    from oah.ports.store.protocol import Settlement

    return Settlement(fence, Outcome(RunStatus.COMPLETED))


def test_forged_run_key_is_rejected(api: Deployment, agent: Agent) -> None:
    good = run_key(agent.fence)
    run, attempt, mac = agent.run.id, agent.fence.attempt, good.rpartition(".")[2]
    for bad in (
        good[:-1] + ("0" if good[-1] != "0" else "1"),
        f"oahr.{run}.{attempt + 1}.{mac}",
        f"oahr.{run}.{attempt}.",
        f"oahr.{run}.{agent.fence.token}",
        f"oahr.nonesuch.1.{mac}",
        "oahr.",
        "oahr.....",
        "oahr." + "x" * 300,
        f"oahr.{run}.{attempt}.{agent.fence.token}",
    ):
        answer = httpx.post(
            f"{api.url}/v1/runs/{run}/progress", json={}, headers={"authorization": f"Bearer {bad}"}, timeout=20
        )
        assert answer.status_code == 401, bad


# Input


class Owner:
    """Thread that handles input commands as the run's worker would."""

    def __init__(self, api: Deployment, agent: Agent, delivery: InputDelivery) -> None:
        self.taken: list[tuple[CommandKind, str]] = []
        self._thread = threading.Thread(target=self._serve, args=(api, agent, delivery), daemon=True)

    def __enter__(self) -> Owner:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._thread.join(20)

    def _serve(self, api: Deployment, agent: Agent, delivery: InputDelivery) -> None:
        commands = eventually(lambda: api.store.commands.take_commands(WorkerId(WORKER)))
        for command in commands:
            self.taken.append((command.kind, str(command.data["text"])))
            inside = RunCaller(RunId(agent.run.id), fence=agent.fence, by=command.by)
            api.store.steps.resume_run(inside)
            api.store.steps.complete_input_command(inside, command.id, delivery, resumed=True)


def send_input(api: Deployment, agent: Agent, text: str = "yes") -> httpx.Response:
    with api.http("runner") as http:
        return http.post(f"/v1/runs/{agent.run.id}/input", json={"input": text})


@pytest.mark.parametrize("delivery", [InputDelivery.DELIVERED, InputDelivery.UNVERIFIED])
def test_delivered_input_resumes_run(api: Deployment, agent: Agent, delivery: InputDelivery) -> None:
    agent.say("wait", reason="may I?")
    with Owner(api, agent, delivery) as owner:
        answer = send_input(api, agent)
    assert answer.status_code == 202, answer.text
    assert (answer.json()["delivery"], answer.json()["status"]) == (delivery, "running")
    assert owner.taken == [(CommandKind.INPUT, "yes")]
    event = api.store.events.list_events(agent.run.session_id, after=0, limit=100)[-1]
    assert event.type == "run.resumed" and event.data["by"].startswith("key:")


@pytest.mark.parametrize(
    ("delivery", "code"), [(InputDelivery.MISSED, "run_not_waiting"), (InputDelivery.UNSUPPORTED, "input_unsupported")]
)
def test_input_that_was_not_typed_leaves_the_run_waiting(
    api: Deployment, agent: Agent, delivery: InputDelivery, code: str
) -> None:
    agent.say("wait", reason="may I?")
    with Owner(api, agent, delivery):
        answer = send_input(api, agent)
    assert (answer.status_code, answer.json()["code"]) == (409, code)
    assert api.store.runs.get_run(agent.run.id, None).status is RunStatus.WAITING_TOOL
    [step] = api.store.runs.list_steps(agent.run.id)
    assert (step.name, step.ended_at) == ("may I?", None)


def test_concurrent_inputs_are_limited(api: Deployment, agent: Agent) -> None:
    agent.say("wait", reason="may I?")
    with ExitStack() as others:
        for workspace_id in (None, "default"):
            fill_allowance(others, api, HeldRequest.WORKER_CALL, workspace_id=workspace_id)
        answer = send_input(api, agent)
    assert (answer.status_code, answer.headers["retry-after"]) == (429, "2")
    assert api.store.commands.take_commands(WorkerId(WORKER)) == []


def test_input_for_a_run_that_does_not_wait_is_a_conflict(api: Deployment, agent: Agent) -> None:
    for _ in range(2):
        answer = send_input(api, agent)
        assert (answer.status_code, answer.json()["code"]) == (409, "run_not_waiting")
        api.store.attempts.release([agent.fence])
    assert api.store.commands.take_commands(WorkerId(WORKER)) == []


@pytest.mark.parametrize("text", ["a\x03b", "\x1b[A", " ", "x" * 5_000])
def test_invalid_input_text_is_rejected(api: Deployment, agent: Agent, text: str) -> None:
    agent.say("wait", reason="may I?")
    assert send_input(api, agent, text).status_code in (400, 413, 422)
    assert api.store.commands.take_commands(WorkerId(WORKER)) == []


def test_input_to_unresponsive_worker_returns_503(
    api: Deployment, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oah.services.runs.steer.DELIVERY_TIMEOUT", timedelta(seconds=0.3))
    agent.say("wait", reason="may I?")
    answer = send_input(api, agent)
    assert (answer.status_code, answer.json()["code"]) == (503, "worker_silent")
    assert api.store.commands.take_commands(WorkerId(WORKER)) == []
    assert api.store.runs.get_run(agent.run.id, None).status is RunStatus.WAITING_TOOL


# Agent questions


QUESTION = Question(
    name="permission",
    kind=DialogKind.PERMISSION,
    text="Bash: rm -r build\nDo you want to proceed?",
    choices=(Choice("1", "Yes"), Choice("2", "No")),
)


@pytest.fixture
def waiting_agent(api: Deployment, agent: Agent) -> Agent:
    """Provide an agent that waits on a question without using a slot."""
    [reply] = api.store.questions.record_questions(
        [NewQuestion(agent.fence, "k", "permission: rm", QUESTION.to_dict(), timedelta(hours=1))]
    )
    assert reply.number == 1
    return agent


def test_run_shows_pending_question(api: Deployment, waiting_agent: Agent) -> None:
    with api.http("runner") as http:
        run = http.get(f"/v1/runs/{waiting_agent.run.id}").json()
        question = run["question"]
        assert (question["number"], question["kind"], question["answered"]) == (1, "permission", False)
        assert question["choices"] == [{"key": "1", "words": "Yes"}, {"key": "2", "words": "No"}]
        assert question["text"] == QUESTION.text and question["deadline"] is not None
        assert run["wait_reason"]["asked"] == "permission: rm"
        send_input(api, waiting_agent, "Yes")
        run = http.get(f"/v1/runs/{waiting_agent.run.id}").json()
        assert run["question"]["answered"] and run["question"]["deadline"] is None
        assert "answered" in run["wait_reason"]["message"]
        api.store.questions.resume_answered(WorkerId(WORKER), [(waiting_agent.fence, 1)])
        assert http.get(f"/v1/runs/{waiting_agent.run.id}").json()["question"] is None


def test_answer_is_accepted_only_once(api: Deployment, waiting_agent: Agent) -> None:
    answer = send_input(api, waiting_agent, "no")
    assert answer.status_code == 202, answer.text
    assert (answer.json()["delivery"], answer.json()["question"], answer.json()["status"]) == (
        "accepted",
        1,
        "waiting_tool",
    )
    assert api.store.steps.get_open_waits([waiting_agent.run.id])[waiting_agent.run.id].data["answer"]["text"] == "2"
    again = send_input(api, waiting_agent, "yes")
    assert (again.status_code, again.json()["code"]) == (409, "already_answered")
    assert api.store.commands.take_commands(WorkerId(WORKER)) == []


def test_invalid_answer_is_rejected_with_choices(api: Deployment, waiting_agent: Agent) -> None:
    answer = send_input(api, waiting_agent, "perhaps")
    assert (answer.status_code, answer.json()["code"]) == (400, "answer_unfit")
    assert answer.json()["hint"] == "1 (Yes); 2 (No)"
    assert api.store.runs.get_run(waiting_agent.run.id, None).status is RunStatus.WAITING_TOOL
    with api.http("runner") as http:
        other = http.post(f"/v1/runs/{waiting_agent.run.id}/input", json={"input": "yes", "question": 7})
        assert (other.status_code, other.json()["code"]) == (409, "question_over")
    for word in ("resume",):
        refused = waiting_agent.http.post(f"/v1/runs/{waiting_agent.run.id}/{word}", json={})
        assert (refused.status_code, refused.json()["code"]) == (409, "question_open")


def test_answer_without_open_question_is_a_conflict(api: Deployment, agent: Agent) -> None:
    agent.say("wait", reason="may I?")
    with api.http("runner") as http:
        answer = http.post(f"/v1/runs/{agent.run.id}/input", json={"input": "yes", "question": 1})
    assert (answer.status_code, answer.json()["code"]) == (409, "question_over")


def test_the_agent_cannot_answer_its_own_question(api: Deployment, waiting_agent: Agent) -> None:
    answer = waiting_agent.http.post(f"/v1/runs/{waiting_agent.run.id}/input", json={"input": "yes"})
    assert answer.status_code == 403


def test_workspace_answer_rules_can_be_set_and_cleared(api: Deployment) -> None:
    rule = {"action": "allow", "kinds": ["permission"], "matches": "^ls "}
    with api.http("admin") as http:
        kept = http.patch("/v1/workspaces/default", json={"answers": [rule]})
        assert kept.status_code == 200, kept.text
        assert kept.json()["answers"] == [rule]
        assert http.get("/v1/workspaces/default").json()["answers"] == [rule]
        gone = http.patch("/v1/workspaces/default", json={"answers": None})
        assert gone.json()["answers"] == []
