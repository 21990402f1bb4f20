"""Decide which branch an issue's session starts from and targets.

A writer's last `/oah base BRANCH` comes first, and then the issue's branch field. A session keeps its starting point,
so another base needs another session. Once there is a pull request, its base on the forge decides.
"""

from collections.abc import Sequence
from dataclasses import replace

from oah.features.watches.model import REBASED, Note
from oah.features.watches.rules import texts
from oah.features.watches.rules.requests import Request
from oah.features.watches.rules.view import Action, Record, ThreadView, digest, respond


def find_requested(requests: Sequence[Request]) -> str | None:
    """Return the branch of the last request that names one."""
    return next(filter(None, (each.base for each in reversed(requests))), None)


def choose(view: ThreadView, requests: Sequence[Request]) -> str | None:
    """Return the base for an issue's session, or None for the repository's own."""
    return find_requested(requests) or view.thread.base or view.item.base or None


def change(view: ThreadView) -> Action | None:
    """Handle a request for another base branch.

    An issue's idle session is ended, so that a new one starts from that branch. If a pull request already exists, its
    base applies and the request is refused.
    """
    thread, session = view.thread, view.session
    if thread.run_id is not None or (thread.is_live and session.busy) or not (requests := view.requests):
        return None
    has_pull_request = view.has_open_pull_request or (thread.is_live and session.pull_request_url is not None)
    if has_pull_request or not thread.ref.is_issue:
        current = session.base if thread.ref.is_issue else view.item.base
        refused = tuple(each.key for each in requests if each.base not in (None, current))
        return respond(thread, refused, texts.BASE_OF_PULL_REQUEST) if refused else None
    base = choose(view, requests)
    if base is None or base == session.base or not (thread.is_live and thread.created):
        return None
    note = Note(f"base-{digest(thread.session_id)}", texts.write_new_base(base, thread))
    return Record(replace(thread, ended=REBASED, outbox=(*thread.outbox, note)))
