"""Decide how a watch continues a pull request that a change has opened."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from oah.core.model.runs.run import RunClass
from oah.core.policy.changes.requests import tighten
from oah.core.policy.watches.requests import Request, has_explicit
from oah.core.policy.watches.view import Submit, View


def is_halted(view: View, requests: Sequence[Request]) -> bool:
    """Return whether the change was stopped, and no writer has given a command."""
    rules = view.session.change
    return rules is not None and rules.is_halted and not has_explicit(requests)


def apply_rules(view: View, action: Submit) -> Submit:
    """Give a run the change's rules. A script would execute the prompt, so the watch's agent takes over."""
    rules = view.session.change
    if rules is None or not rules.is_script:
        return replace(action, change=rules)
    thread = replace(action.thread, session_id=None, created=True)
    return replace(action, thread=thread, continues=view.item.ref.number, change=rules)


def build_run_fields(action: Submit, watch_limits: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that replace the watch's own: the lower of each limit, and the change's class."""
    if action.change is None:
        return {}
    return {**tighten(action.change.limits, watch_limits), "class": RunClass.BACKGROUND}
