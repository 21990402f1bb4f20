"""One post of each kind that the Slack bridge writes."""

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.policy.slack import posts
from oah.errors import InvalidRequest

CONSOLE = "https://oah.example"
RUN = {"id": "run_1", "session_id": "ses_1", "status": "queued", "warnings": []}
RUN |= dict.fromkeys(("ended_at", "wait_reason", "parent_run_id", "error", "recovery", "publication"))
ENDED = RUN | {"status": "completed", "ended_at": "2027-01-04T10:00:00Z"}


def list_samples():
    choices = (Choice("1", "Yes"), Choice("2", "No"))
    failed = ENDED | {"status": "failed", "error": {"code": "agent_error", "message": "x" * 5_000}, "warnings": ["a"]}
    asked = [
        posts.write_question(RUN, 1, Question(name="q", kind=kind, text=text, choices=choices, free=free), CONSOLE)
        for kind, text, free in [(DialogKind.PERMISSION, "ls", False), (DialogKind.QUESTION, "x" * 4_000, True)]
    ]
    return [
        posts.write_start(RUN, ["large.bin"], CONSOLE, is_behind_question=True),
        *asked,
        posts.Post(asked[0].text, posts.remove_buttons(asked[0].blocks, "Answered.")),
        posts.write_end(ENDED, "**Done**", 1.5, CONSOLE),
        posts.write_end(ENDED, "", None, CONSOLE),
        posts.write_end(failed, "", None, CONSOLE),
        posts.write_refusal("1.000001", InvalidRequest("refused", hint="why")),
    ]
