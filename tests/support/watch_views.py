"""Build the input of a decision about one issue or pull request."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from oah.core.model.forge import Comment, Item, ItemKind, ItemRef, Person
from oah.core.model.watch import Thread
from oah.core.policy.watches.view import View

SINCE = datetime(2026, 1, 1, tzinfo=UTC)
NOW = SINCE + timedelta(hours=1)
ANN, EVE, BOT = Person(1, "ann"), Person(2, "eve"), Person(3, "ci", is_bot=True)
ISSUE, PULL = ItemRef(ItemKind.ISSUE, 1), ItemRef(ItemKind.PULL_REQUEST, 2)


def comment(text, number=1, **fields):
    return Comment(**{"id": number, "author": ANN, "text": text, "created_at": NOW, "url": f"u#{number}", **fields})


def view(ref=ISSUE, comments=(), thread=None, item=None, **fields):
    known = {"state": "open", "title": "Fix it", "body": "It is broken", "author": ANN, "head": "h1", "base": "main"}
    found = Item(ref=ref, url="u", created_at=SINCE, updated_at=NOW, comments=tuple(comments), **known)
    fields = {"now": NOW, "since": SINCE, "writers": frozenset({ANN, BOT}), **fields}
    return View(thread=Thread(ref=ref, **thread or {}), item=replace(found, **item or {}), **fields)
