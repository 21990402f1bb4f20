"""Decide on `/oah stop` and `/oah retry`.

A command takes effect through an *order*, which is saved in the same write that marks the comment as handled. An order
names its run, so a leader that repeats it after a crash cannot affect a later run.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from oah.features.watches.model import Order, Thread, Unfinished
from oah.features.watches.rules import texts
from oah.features.watches.rules.requests import Request
from oah.features.watches.rules.view import Action, Execute, Record, ThreadView, respond


def execute_order(view: ThreadView) -> Action | None:
    """Carry out the oldest order."""
    orders = view.thread.orders
    return Execute(orders[0], replace(view.thread, orders=orders[1:])) if orders else None


def stop(view: ThreadView) -> Action | None:
    """Cancel the runs, and the requests from before the last `/oah stop`."""
    requests = view.requests
    stops = [each for each in requests if each.command == "stop"]
    if not stops:
        return None
    last = stops[-1]
    waiting = [each for each in requests[: requests.index(last)] if each not in stops]
    runs = (*(view.session.open_runs if view.thread.is_live else ()), *view.reviewer.open_runs)
    stopped_at = last.created_at
    if view.thread.stopped_at is not None:  # The time identifies a stop, and a forge counts whole seconds.
        stopped_at = max(stopped_at, view.thread.stopped_at + timedelta(microseconds=1))
    thread = _cancel_requests(view.thread, waiting, stopped_at)
    thread = replace(thread, orders=tuple(Order(run_id=each, by=last.author.login) for each in runs))
    text = texts.STOPPED if runs or waiting else texts.NOTHING_TO_STOP
    if view.trigger is not None and not view.item.ref.is_issue:
        text += f"\n\n{texts.REVIEWS_STOPPED}"
    return respond(thread, tuple(each.key for each in stops), text, "stopped")


def follow_stop(view: ThreadView) -> Action | None:
    """Apply a stop on an issue to its pull request too, and the other way round."""
    known = view.thread.stopped_at
    stopped_at = view.sibling.stopped_at if view.sibling else None
    if stopped_at is None or not view.thread.is_live or (known is not None and known >= stopped_at):
        return None
    waiting = [each for each in view.requests if each.created_at <= stopped_at and each.command != "stop"]
    return Record(_cancel_requests(view.thread, waiting, stopped_at))


def repeat(view: ThreadView) -> Action | None:
    """Make the causes of an unfinished run due again.

    `/oah retry` asks for that. So does any request for work after a run that failed before its agent started.
    """
    thread = view.thread
    unfinished = thread.unfinished
    if unfinished is None or thread.run_id is not None:
        return None
    commands = {each.command for each in view.requests} - {"review"}
    if "retry" not in commands and not (commands and unfinished.state == "undelivered"):
        return None
    handled = tuple(each for each in thread.handled if each not in unfinished.causes)
    return Record(replace(thread, handled=handled, unfinished=None))


def _cancel_requests(thread: Thread, waiting: Sequence[Request], stopped_at: datetime) -> Thread:
    earlier = thread.unfinished.causes if thread.unfinished else ()
    causes = (*earlier, *(each.key for each in waiting if not each.is_answer))
    return replace(
        thread,
        handled=(*thread.handled, *(each.key for each in waiting)),
        unfinished=Unfinished(causes, "stopped") if causes else None,
        stopped_at=stopped_at,
    )
