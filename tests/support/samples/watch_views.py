"""Build the input of a decision about one issue or pull request."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from oah.core.model.forges.forge import Check, Comment, Item, ItemKind, ItemRef, Labelling, Person
from oah.features.watches.model import SessionFacts, Thread
from oah.features.watches.rules.decision import decide
from oah.features.watches.rules.view import Record, ThreadView

SINCE = datetime(2026, 1, 1, tzinfo=UTC)
NOW = SINCE + timedelta(hours=1)
ANN, EVE, BOT = Person(1, "ann"), Person(2, "eve"), Person(3, "ci", is_bot=True)
ISSUE, PULL = ItemRef(ItemKind.ISSUE, 1), ItemRef(ItemKind.PULL_REQUEST, 2)
SECOND = timedelta(seconds=1)
IDLE, BUSY = SessionFacts(is_open=True), SessionFacts(is_open=True, busy=True)
RED = Check(name="tests", state="failed", finished_at=NOW)
LIVE = {"active": True, "session_id": "s", "created": True}
"""The fields of a thread that follows a session which watching has created."""


def comment(text, number=1, **fields):
    return Comment(**{"id": number, "author": ANN, "text": text, "created_at": NOW, "url": f"u#{number}", **fields})


def view(ref=ISSUE, comments=(), thread=None, item=None, **fields):
    known = {"state": "open", "title": "Fix it", "body": "It is broken", "author": ANN, "head": "h1"}
    known["base"] = "" if ref.is_issue else "main"
    found = Item(ref=ref, url="u", created_at=SINCE, updated_at=NOW, comments=tuple(comments), **known)
    fields = {"now": NOW, "since": SINCE, "writers": frozenset({ANN, BOT}), **fields}
    return ThreadView(thread=Thread(ref=ref, **thread or {}), item=replace(found, **item or {}), **fields)


def own(comments=(), thread=None, **fields):
    """Return the view of a pull request that OAH has opened."""
    return view(PULL, comments, {**LIVE, "own": True, **(thread or {})}, **{"session": IDLE, **fields})


def issue(comments=(), thread=None, **fields):
    """Return the view of an issue that has a session."""
    return view(ISSUE, comments, {**LIVE, **(thread or {})}, **{"session": IDLE, **fields})


def labelled(author=ANN, **fields):
    """Return the fields of an item that has OAH's label."""
    return {"has_label": True, "labelling": Labelling(id=9, author=author, created_at=NOW), **fields}


def commands(*texts):
    """Return one `/oah` comment per second, starting at `NOW`."""
    return [comment(f"/oah {text}", at + 1, created_at=NOW + at * SECOND) for at, text in enumerate(texts)]


def settle(state):
    """Apply the records, and return the first other action with the thread that it was decided for."""
    while isinstance(action := decide(state), Record):
        assert action.thread != state.thread
        state = replace(state, thread=action.thread)
    return action, state.thread


def record(state, **changes):
    """Return the action that saves the view's thread with these changes."""
    return Record(replace(state.thread, **changes))
