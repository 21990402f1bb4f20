"""Decide how a watch continues a pull request that a change has opened, and when it waits for a hold."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from oah.core.model.changes.change import UNAPPROVED
from oah.core.model.runs.run import RunClass
from oah.core.policy.changes.limits import tighten
from oah.features.watches.rules import texts
from oah.features.watches.rules.requests import Request, has_explicit
from oah.features.watches.rules.view import Record, Submit, ThreadView, respond


def is_halted(view: ThreadView, requests: Sequence[Request]) -> bool:
    """Return whether a hold, or the change that opened this pull request, forbids a run now.

    A writer's explicit command is allowed, unless it would publish a preview: work that no person has asked to publish.
    """
    rules = view.session.change
    is_stopped = rules is not None and rules.is_halted and not has_explicit(requests)
    return is_stopped or _has_preview(view, requests) or _has_stopped_work(view, requests)


def report_wait(view: ThreadView) -> Record | None:
    """Reply once to each request that waits for a hold, and turn on the status comment.

    Outside a change, whose table reports it, a failed check turns that comment on too.
    """
    thread, session = view.thread, view.session
    if not thread.is_live or thread.run_id is not None or session.busy:
        return None
    requests = [each for each in view.requests if view.item.ref.is_issue or each.command != "review"]
    has_preview = _has_preview(view, requests)
    if not (has_preview or _has_stopped_work(view, requests)):
        return None
    if keys := tuple(key for each in requests if (key := f"waits:{each.key}") not in thread.handled):
        text = texts.write_preview_wait(view) if has_preview else texts.STOPPED_WORK_WAITS
        return respond(replace(thread, reports=True), keys, text, "waiting")
    has_failure = session.change is None and any(each.state == "failed" for each in view.checks)
    return Record(replace(thread, reports=True)) if has_failure and not thread.reports else None


def _has_preview(view: ThreadView, requests: Sequence[Request]) -> bool:
    rules = view.session.change
    if rules is None:
        return view.session.has_preview
    return rules.preview == "same_session" if has_explicit(requests) else rules.preview is not None


def _has_stopped_work(view: ThreadView, requests: Sequence[Request]) -> bool:
    return view.session.has_stopped_work and not has_explicit(requests)


def postpone_refused(view: ThreadView) -> Record | None:
    """Mark a run's requests as unhandled again if the worker refused the run because of a preview.

    The run that makes the preview can be queued just before the watch's run.
    """
    thread, result = view.thread, view.session.run
    if result is None or thread.unfinished is None or not result.error.startswith(UNAPPROVED):
        return None
    if not result.status.terminal or thread.unfinished.state == "stopped":
        return None
    handled = tuple(each for each in thread.handled if each not in thread.unfinished.causes)
    return Record(replace(thread, run_id=None, unfinished=None, handled=handled))


def apply_rules(view: ThreadView, action: Submit) -> Submit:
    """Add to a submit the rules of the change that opened the pull request.

    If the change runs a script, its session would execute the prompt as code. The run then gets a new session with the
    watch's agent.
    """
    rules = view.session.change
    if rules is None or not rules.is_script:
        return replace(action, change=rules)
    thread = replace(action.thread, session_id=None, created=True)
    return replace(action, thread=thread, continues=view.item.ref.number, change=rules)


def build_run_fields(action: Submit, watch_limits: Mapping[str, Any]) -> dict[str, Any]:
    """Return the run fields that override the watch's own for a pull request that a change has opened.

    Each limit is the lower of the change's and the watch's. The run's class is `background`.
    """
    if action.change is None:
        return {}
    return {**tighten(action.change.limits, watch_limits), "class": RunClass.BACKGROUND}
