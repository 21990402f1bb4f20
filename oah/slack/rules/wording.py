"""The sentences that the bridge says. They name no ID or code, and give a next step to a person who has only Slack."""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Any

from oah.core import documents
from oah.core.model.runs.error_owners import get_fault
from oah.core.policy.repositories.withheld_work import WITHHOLD_STEP, Leftover
from oah.errors import OahError

_ADMIN = "whoever runs OAH"
HOW_TO_ANSWER = 'mention me with "answer" and your reply'
NOTHING_TO_STOP = "I'm not working on anything in this thread."
PERSON_REFUSED = "Sorry, I can't take requests from your account. Ask a teammate to mention me."
CHANNEL_UNKNOWN = f"I'm not set up for this channel. Ask {_ADMIN} to add it."
CHANNEL_REFUSED = f"I can't work in this channel. Please show this message to {_ADMIN}."
UNREACHABLE = "I can't reach OAH right now. If I don't reply, please send this again."
NOT_NEEDED = "No longer needed."

_MAX_STEP_CHARACTERS = 150
_GETTING_READY = "Getting ready…"
_BUSY = "All agents are busy. I'll start when I can."
_RETRYING = "I hit a temporary problem, and will try again by myself."
_STUCK = f"I can't start right now, but I've kept your request. If this lasts, tell {_ADMIN}."
_WAITS = {
    "dispatching": _GETTING_READY,
    "waiting_input": "Waiting for an answer to my question below.",
    "waiting_children": "Waiting for the agents that are helping me…",
    "budget_exhausted": f"The team's budget is used up. I'll start when it renews, or when {_ADMIN} raises it.",
    **dict.fromkeys(("no_free_slot", "pressure", "workspace_cap", "profile_cap", "global_cap"), _BUSY),
    **dict.fromkeys(("retry_backoff", "provider_rate_limit"), _RETRYING),
}
_PHASES = {
    "check": "Running the checks…",
    "hooks": "Publishing…",
    "publish": "Publishing…",
    WITHHOLD_STEP: "Finishing…",
}
_ENDS = {"completed": "Done.", "cancelled": "Stopped."}
_WITHHELD: Mapping[str, str] = {
    Leftover.DEFERRED: "I haven't published this yet, because I'm reading the next message first.",
    Leftover.STOPPED: (
        "The changes of an unfinished request are still unpublished. Mention me to finish, publish or undo them."
    ),
}
_FAILURES = {
    "check_failed": "The checks still fail, so I haven't published this. Mention me with a hint, or to try again.",
    "usage_limit": "I reached the spending limit for one request. Mention me to carry on.",
    "provider_quota": f"The model's quota is used up. Ask {_ADMIN} to raise it, then mention me to try again.",
    "run_timeout": "I ran out of time. Mention me to carry on.",
    "wait_timeout": "Nobody answered my question, so I stopped. Mention me to carry on.",
    "publish_conflict": "My changes conflict with newer commits. Mention me to resolve that.",
    "publish_contains_secret": "My changes may expose a secret, so I haven't published this. Mention me to fix that.",
}
_REFUSALS = {
    "person_budget_exhausted": f"Your budget is used up. Ask {_ADMIN} to raise it, or send this again when it renews.",
    "session_field_fixed": "This channel's settings have changed. Please ask again in a new thread.",
    "empty_input": "What would you like me to do? Write it after my name.",
}


class Ahead(Enum):
    """The state of the earlier request for which a later one waits."""

    WORKING = auto()
    ASKING = auto()
    QUEUED = auto()


def describe_state(run: documents.Run, steps: Sequence[documents.Step], *, ahead: Ahead = Ahead.WORKING) -> str:
    """Return the status of a request. It can contain the agent's words."""
    if run["status"] == "cancelled" and run["started_at"] is None:
        return "Cancelled."
    if run["ended_at"]:
        return _ENDS.get(run["status"], "I couldn't finish this.")
    if run["cancel_requested_at"]:
        return "Stopping…"
    if ahead is Ahead.ASKING:
        return f"I'll read this once my question above has an answer. Use its buttons, or {HOW_TO_ANSWER}."
    if (reason := run["wait_reason"]) is None:
        return _GETTING_READY if run["status"] == "queued" else _describe_progress(run, steps)
    return _describe_turn(run, ahead) if reason["code"] == "behind_run" else _WAITS.get(reason["code"], _STUCK)


def describe_end(result: documents.RunResult, steps: Sequence[documents.Step], *, has_started: bool) -> str | None:
    """Return what a person must know besides the agent's reply."""
    publication, diff = result["publication"], result["session_diff"]
    if result["status"] == "completed":
        withheld = (each["data"].get("input") for each in reversed(steps) if each["name"] == WITHHOLD_STEP)
        is_clean = diff is not None and not (diff["error"] or diff.get("unpushed_files"))
        return None if publication or is_clean else _WITHHELD.get(str(next(withheld, None)))
    if result["status"] != "cancelled":
        return _describe_failure(result["error"]["code"] if result["error"] else "")
    if publication and publication.get("files"):
        return "Stopped, but my changes were already pushed. Mention me to undo them."
    if diff and diff.get("unpushed_files"):
        return "Stopped. I haven't published this. Mention me to finish it or to undo it."
    return "Stopped. Mention me to carry on." if has_started else "Cancelled. Mention me if you change your mind."


def describe_refusal(error: OahError, *, is_busy: bool) -> str:
    """Return why a mention has started nothing. A refused correction does not hold a publication back."""
    reason = _REFUSALS.get(error.code, f"I can't take this request. Please show this message to {_ADMIN}.")
    return reason + (" The current task goes on without this message. To end it, press Stop above." if is_busy else "")


def _describe_turn(run: documents.Run, ahead: Ahead) -> str:
    if ahead is Ahead.QUEUED:
        return "I'll read this after the request above, which hasn't started yet. To skip that one, press its Cancel."
    promise = ", and publish nothing until then" if "publish" in run else ""
    return f"I'll read this when I finish the current task{promise}. To switch now, press Stop above."


def _describe_progress(run: documents.Run, steps: Sequence[documents.Step]) -> str:
    own = (each for each in reversed(steps) if each["attempt"] == run["attempt"] and each["kind"] in ("tool", "step"))
    if (last := next(own, None)) is None:
        return "Working on it…"
    if last["kind"] == "tool":
        return f"Working on it: {_describe_call(last)}"
    if last["name"] == "check" and last["outcome"]:
        return "Finishing…" if last["outcome"] == "completed" else "A check failed. I'm fixing that…"
    return _PHASES.get(last["name"], "Working on it…" if last["outcome"] else _GETTING_READY)


def _describe_call(step: documents.Step) -> str:
    """Return the agent's own description of a call, or its file's name. A command is never shown."""
    given: Mapping[str, Any] = step["data"]["input"] if isinstance(step["data"].get("input"), dict) else {}
    if isinstance(files := step["data"].get("files"), list) and files:
        text = f"editing {str(files[0]).rpartition('/')[2]}"
    elif "file_path" in given:
        text = f"{'reading' if len(given.keys() - {'offset', 'limit'}) == 1 else 'editing'} "
        text += str(given["file_path"]).rpartition("/")[2]
    else:
        text = str(given.get("description") or ("running a command" if "command" in given else "looking around"))
    return " ".join(text.split())[:_MAX_STEP_CHARACTERS]


def _describe_failure(code: str) -> str:
    fault = get_fault(code)
    if code in _FAILURES:
        return _FAILURES[code]
    if fault.is_credential:
        system = "repository" if code.startswith("repository") else "model"
        return f"My access to the {system} was refused. Ask {_ADMIN} to renew it, then mention me to try again."
    opening = "Something broke on my side." if fault.is_platform else "I couldn't finish this."
    return f"{opening} Mention me to try again. If it happens again, tell {_ADMIN}."
