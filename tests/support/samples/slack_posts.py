"""One post of each kind that the Slack bridge writes."""

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.errors import InvalidRequest
from oah.slack.rules import posts
from oah.slack.rules.wording import Ahead

CONSOLE = "https://oah.example"
ORIGIN = {"channel": "C1", "thread": "1.0", "user": "U1", "ts": "1.0"}
RUN = {"id": "run_1", "session_id": "ses_1", "status": "queued", "attempt": 1, "warnings": [], "metadata": {}}
RUN |= dict.fromkeys(("started_at", "ended_at", "cancel_requested_at", "wait_reason", "parent_run_id"))
RUN |= dict.fromkeys(("error", "recovery", "publication", "session_diff"))
ENDED = RUN | {"status": "completed", "started_at": "2027-01-04T09:00:00Z", "ended_at": "2027-01-04T10:00:00Z"}


def write_reply(output="", *, steps=(), cost=None, **fields):
    """Return the posts of a run whose result has the same fields."""
    run = ENDED | fields
    return posts.write_reply(run, run | {"output": output}, steps, cost, CONSOLE)


def list_samples():
    choices = (Choice("1", "Yes"), Choice("2", "No"))
    asked = [
        posts.write_question(RUN, 1, Question(name="q", kind=kind, text=text, choices=choices, free=free), CONSOLE)
        for kind, text, free in [(DialogKind.PERMISSION, "ls", False), (DialogKind.QUESTION, "x" * 4_000, True)]
    ]
    waiting = RUN | {"metadata": {"slack": ORIGIN | {"left_out": ["large.bin"]}}}
    return [
        posts.write_status(waiting, (), CONSOLE, ahead=Ahead.ASKING),
        posts.write_status(ENDED, (), CONSOLE),
        *posts.write_explanation(RUN, 1, ["I need to **migrate**."], CONSOLE),
        *asked,
        *(posts.remove_buttons(each, "Answered.") for each in asked),
        *write_reply("**Done**", cost=1.5, metadata={"slack": ORIGIN}),
        *write_reply("word " * 3_000),
        *write_reply(),
        *write_reply(status="failed", error={"code": "agent_error", "message": "x" * 5_000}, warnings=["a"]),
        posts.write_refusal("1.000001", InvalidRequest("refused", hint="why"), is_busy=True),
    ]
