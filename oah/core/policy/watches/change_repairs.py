"""Decide how a watch continues a pull request that a change has opened, and when it waits for a preview."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from oah.core.model.changes.change import UNAPPROVED
from oah.core.model.runs.run import RunClass
from oah.core.policy.changes.requests import tighten
from oah.core.policy.watches.requests import Request, has_explicit
from oah.core.policy.watches.view import Record, Submit, ThreadView


def is_halted(view: ThreadView, requests: Sequence[Request]) -> bool:
    """Return whether a preview, or the change that opened this pull request, forbids a run now.

    A writer's explicit command is allowed, unless it would publish a preview: work that no person has asked to publish.
    """
    rules = view.session.change
    if rules is None:
        return view.session.has_preview
    if has_explicit(requests):
        return rules.preview == "same_session"
    return rules.is_halted or rules.preview is not None


def report_wait(view: ThreadView) -> Record | None:
    """Turn on a pull request's status comment if a preview blocks a writer's request.

    Outside a change, whose table reports it, a failed check counts too.
    """
    rules = view.session.change
    has_failure = any(each.state == "failed" for each in view.checks)
    is_blocked = bool(view.requests) and (view.session.has_preview if rules is None else rules.preview is not None)
    is_waiting = view.thread.is_live and (is_blocked or (has_failure and view.session.has_preview))
    return Record(replace(view.thread, reports=True)) if is_waiting and not view.thread.reports else None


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
