"""`execute` outlasts an outage at each of its requests, and asks again for an answer that is not valid."""

import asyncio
import json
from dataclasses import dataclass, field

import httpx
import pytest

from oah import __version__
from oah.client import AsyncClient, Client, KeyedSession, ask_in_terminal
from oah.client.async_transport import AsyncTransport
from oah.client.transport import Transport
from oah.errors import InvalidRequest, Unavailable

QUESTION = {"number": 1, "text": "Write\x1b[2K?", "choices": [{"key": "yes", "words": "Allow"}]}
EVENTS = [
    ("run.output", {"text": "one "}),
    ("run.waiting_tool", {"question": QUESTION}),
    ("run.output", {"text": "two"}),
    ("run.completed", {}),
]
RELEASE = {"oah-version": __version__}
STEPS = ["sessions", "runs", "events", "run_1", "input", "result", "output", "ses_1"]
"""The last part of the path of each request."""


@dataclass
class Api:
    """An API with one run that asks one question. It fails `failures` times, from the first request for `step` on."""

    step: str = ""
    is_processed: bool = False
    failures: float = 0
    seen: list = field(default_factory=list)
    sessions: set = field(default_factory=set)
    runs: set = field(default_factory=set)
    answers: list = field(default_factory=list)
    pauses: list = field(default_factory=list)
    is_cancelled: bool = False

    def __call__(self, request):
        step = request.url.path.rpartition("/")[2]
        self.seen.append(step)
        if self.step not in self.seen or self.failures <= 0:
            return self.respond(step, request)
        self.failures -= 1
        if self.is_processed and self.seen.count(self.step) == 1:
            self.respond(step, request)
            raise httpx.ReadError("reset")
        raise httpx.ConnectError("refused")

    def respond(self, step, request):
        self.is_cancelled |= step == "cancel" or (request.url.params.get("cancel") == "true" and not self.answers)
        if step in ("sessions", "runs"):
            getattr(self, step).add(request.headers.get("idempotency-key") or object())
        if step == "events":
            return self.stream(int(request.headers.get("last-event-id", 0)))
        if step == "input":
            return self.answer(json.loads(request.content)["input"])
        if step == "output":
            return httpx.Response(200, text="one two", headers=RELEASE)
        run = {"status": "completed" if self.answers else "waiting_tool", "output": "one", "output_complete": False}
        question = None if self.answers else QUESTION | {"answered": False}
        name = "ses_1" if step == "sessions" else "run_1"
        document = {"id": name, "result": "signalled", "question": question, **run}
        return httpx.Response(200, json=document, headers=RELEASE)

    def stream(self, after):
        events = list(enumerate(EVENTS, start=1))[after : None if self.answers else 2]
        frames = (
            f"id: {n}\nevent: {kind}\ndata: {json.dumps({'type': kind, 'data': data})}\n\n"
            for n, (kind, data) in events
        )
        return httpx.Response(200, text="".join(frames))

    def answer(self, text):
        if self.answers or text != "yes":
            return httpx.Response(409 if self.answers else 400, json={"detail": "refused"})
        self.answers.append(text)
        return httpx.Response(200, json={})


@pytest.fixture(params=[Client, AsyncClient])
def execute(request, monkeypatch):
    def call(api, **options):
        for kind in (Transport, AsyncTransport):
            monkeypatch.setattr(kind, "sleep", lambda _, seconds: api.pauses.append(seconds))
        client = request.param("http://127.0.0.1:1", "dummy", transport=httpx.MockTransport(api))
        options = {"on_question": lambda _: "yes", **options}
        result = client.execute("Work.", **({} if "session" in options else {"agent": "coder"}), **options)
        return asyncio.run(result) if request.param is AsyncClient else result

    return call


def test_steps_are_all_requests_of_execute(execute):
    api = Api()
    execute(api)
    assert list(dict.fromkeys(api.seen)) == STEPS


@pytest.mark.parametrize("timeout", [None, 3600])
@pytest.mark.parametrize("is_processed", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("step", STEPS)
def test_cut_connection_loses_and_repeats_nothing(execute, step, is_processed, timeout):
    may_have_run = STEPS.index(step) + is_processed > STEPS.index("runs")
    api = Api(step, is_processed, failures=(500 if timeout else 20) if may_have_run else 3)
    text = []
    result = execute(api, on_text=text.append, timeout=timeout)
    assert (len(api.sessions), len(api.runs), api.answers, api.is_cancelled) == (1, 1, ["yes"], False)
    assert "".join(text) == result["output"] == "one two"


@pytest.mark.parametrize("step", STEPS[2:-1])
def test_lasting_outage_names_the_run_and_cancels_nothing(execute, step):
    api = Api(step, failures=float("inf"))
    with pytest.raises(Unavailable, match="run run_1: no answer") as caught:
        execute(api, session=KeyedSession("ticket-7"))
    assert caught.value.run_id == "run_1"
    assert sum(api.pauses) >= 90
    assert "cancel" not in api.seen


def test_closing_the_session_after_an_outage_cancels_nothing(execute):
    api = Api()

    def fail(_):
        raise Unavailable("no answer")

    with pytest.raises(Unavailable):
        execute(api, on_question=fail)
    assert (api.seen[-1], api.is_cancelled) == ("ses_1", False)


def test_timeout_during_an_outage_names_the_run(execute):
    with pytest.raises(TimeoutError, match=r"run run_1: .* nothing was cancelled"):
        execute(Api("events", failures=float("inf")), timeout=0)


def test_unusable_answer_is_asked_again(execute):
    api, answers = Api(), iter(["ok", "", "yes"])
    assert execute(api, on_question=lambda _: next(answers))["status"] == "completed"


def test_third_unusable_answer_cancels_the_run(execute):
    api = Api()
    with pytest.raises(InvalidRequest, match="run run_1"):
        execute(api, on_question=lambda _: "ok")
    assert (api.seen.count("input"), api.is_cancelled) == (3, True)


def test_terminal_shows_the_choices_and_no_control_character(monkeypatch):
    monkeypatch.setattr("builtins.input", lambda prompt: prompt)
    assert ask_in_terminal(QUESTION) == "Write\\x1b[2K?\n  yes: Allow\nYour answer: "
