"""Fill a deployment with a keyed session, an open breaker and a lead that has applied part of a child's change.

The archives have these since 0.8.0, and a rewound key and a queued update since 0.9.0.
"""

import json
from contextlib import closing
from typing import Any

from oah.adapters.mock_model import MockModel, Response
from tests.compatibility import stored_work
from tests.compatibility.deployment import Api
from tests.compatibility.stored_environments import DIRECT_AGENT
from tests.support import eventually

SETTINGS = {"OAH_BREAKER_SECONDS": "1800"}
KEYED_SESSION = {"key": "ticket-7", "agent": "shell"}
REWOUND_SESSION = {"key": "ticket-8", "agent": "shell"}
UPDATED_SESSION = {"key": "ticket-9", "agent": "shell"}
_LEAD_PROMPT = "Lead the notes."
_WAIT = Response(tool="mcp__oah__wait")
_APPLY = Response(tool="mcp__oah__apply", arguments={"name": "notes"})
_LEAD = (
    Response(tool="Bash", arguments={"command": "git init -q"}),
    Response(tool="mcp__oah__delegate", arguments={"name": "notes", "task": "Write the first note."}),
    _WAIT,
    _APPLY,
    Response(tool="mcp__oah__delegate", arguments={"name": "notes", "task": "Write the second note."}),
    _WAIT,
    Response("The first note is applied."),
    _APPLY,  # The lead's next run starts here.
    Response("Both notes are applied."),
)
_CHILD = (
    Response(tool="Bash", arguments={"command": "echo first > notes"}),
    Response("The first note exists."),
    Response(tool="Bash", arguments={"command": "echo second >> notes"}),
    Response("The second note exists."),
)


class NotesModel(MockModel):
    """Plays the lead and its child. The number of earlier responses in a conversation selects the next one."""

    def next_planned(self, request):
        if not request.tools:
            return None
        messages = request.body["messages"]
        script = _LEAD if _LEAD_PROMPT in json.dumps(messages) else _CHILD
        return script[sum(each["role"] == "assistant" for each in messages)]


def write_keyed_session(api: Api) -> str:
    run = api.call("POST", "/v1/runs", {"session": KEYED_SESSION, "input": "echo first > ~/log"})
    api.finish(run["id"])
    return run["session_id"]


def write_rewound_key(api: Api) -> dict[str, str]:
    """Drop a key's failed second turn by a rewind, and complete a third. Return the runs and both sessions."""

    def say(text: str, status: str) -> str:
        return api.finish(api.create("/v1/runs", session=REWOUND_SESSION, input=text), status)

    first = say("echo first > log", "completed")
    dropped = say("echo dropped >> log; false", "failed")
    former = api.call("GET", f"/v1/runs/{first}")["session_id"]
    session = api.create(f"/v1/sessions/{former}/fork", rewind=True)
    third = say("echo third >> log", "completed")
    return {"former": former, "session": session, "first": first, "dropped": dropped, "third": third}


def write_queued_update(api: Api) -> list[str]:
    """Queue three runs while no worker is running. The second changes the session's settings."""
    sessions = [UPDATED_SESSION | {"update": True, "env": {"STAGE": stage}} for stage in ("one", "two")]
    return [api.create("/v1/runs", session=each, input="echo $STAGE") for each in (*sessions, UPDATED_SESSION)]


def write_breaker(api: Api) -> dict[str, str]:
    """Open a breaker with a rejected git token. Return the held run and its session, which is also paused."""
    api.call("PUT", "/v1/secrets/EXPIRED_TOKEN", {"value": "expired-token"})
    repository = {"url": f"{stored_work.ORIGIN}/bot/protos.git", "secret": "EXPIRED_TOKEN"}
    api.call("PUT", "/v1/repositories/held", repository)
    *failing, session = (api.create("/v1/sessions", agent="shell", repository="held") for _ in range(4))
    for each in failing:  # The run that opens the breaker may return to the queue.
        path = f"/v1/runs/{api.submit(each, 'true')}/attempts"
        eventually(lambda path=path: any(a["ended_at"] for a in api.call("GET", path)["items"]), within=60, every=0.2)
    # A lone run is tried at once, so the held run needs company.
    api.call("POST", "/v1/pools/default/cordon", {})
    eventually(lambda: all(each["cordoned"] for each in api.call("GET", "/v1/workers")["items"]), within=60, every=0.2)
    sessions = [session, *failing]
    runs = {api.submit(each, "cat version"): each for each in sessions}
    api.call("POST", "/v1/pools/default/uncordon", {})

    def find_held() -> str | None:
        reasons = {run: api.call("GET", f"/v1/runs/{run}")["wait_reason"] or {} for run in runs}
        return next((run for run, reason in reasons.items() if reason.get("code") == "circuit_open"), None)

    run = eventually(find_held, within=60, every=0.2, description="the breaker holds a run")
    for each in sessions:
        api.call("POST", f"/v1/sessions/{each}/pause")
    return {"session": runs[run], "run": run}


def write_lead(api: Api) -> dict[str, Any]:
    """Let a lead apply its child's first task, but not the second. Return both sessions."""
    with closing(NotesModel()) as model:
        api.call("PUT", "/v1/secrets/NOTES_MODEL_URL", {"value": model.url})
        env = {"ANTHROPIC_BASE_URL": {"secret": "NOTES_MODEL_URL"}, "ANTHROPIC_API_KEY": "dummy"}
        lead = api.create("/v1/sessions", agent=DIRECT_AGENT, env=env, permissions="all", delegate_to=[DIRECT_AGENT])
        run_lead(api, lead, _LEAD_PROMPT)
    assert api.call("GET", f"/v1/sessions/{lead}/files/notes") == "first\n"
    return {"session": lead, "child": api.call("GET", "/v1/sessions")["items"][0]["id"]}


def run_lead(api: Api, lead: str, prompt: str) -> str:
    run = api.submit(lead, prompt)
    eventually(lambda: api.call("GET", f"/v1/runs/{run}")["ended_at"], within=180, every=0.5)
    return api.output(run)
