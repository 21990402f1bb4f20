"""When a review that nobody has requested is due, starts and gives way."""

from dataclasses import replace

import pytest

from oah.core.model.providers.usage import UNKNOWN_USAGE
from oah.features.watches.model import AutomaticReview, Note, PastReviews, Review, ReviewTrigger
from oah.features.watches.rules import automatic_reviews
from oah.features.watches.rules.automatic_reviews import REST
from tests.support.samples.watch_views import BOT, BUSY, EVE, LIVE, NOW, PULL, SECOND, SINCE, commands, view

OPENED, PUSHED = ReviewTrigger("opened", SINCE), ReviewTrigger("pushed", SINCE)
LATER = SINCE + SECOND
RUNNING = {"review": Review("v", "h1"), "run_id": "r"}


def known(commit, state, at=NOW - REST):
    return {"automatic": AutomaticReview(commit, state, at, "main")}


@pytest.mark.parametrize(
    ("fields", "result"),
    [
        ({}, "due"),
        ({"trigger": OPENED}, "due"),
        ({"trigger": None}, "unchanged"),
        ({"item": {"is_draft": True}}, "unchanged"),
        ({"item": {"from_fork": True}}, "unchanged"),
        ({"item": {"author": BOT}}, "unchanged"),
        ({"item": {"state": "closed"}}, "unchanged"),
        ({"item": {"author": EVE}}, "done"),
        ({"trigger": replace(OPENED, since=LATER), "pushed_at": NOW}, "unchanged"),
        ({"trigger": replace(PUSHED, since=LATER), "pushed_at": LATER}, "due"),
        ({"trigger": replace(PUSHED, since=LATER), "pushed_at": SINCE}, "done"),
        ({"trigger": replace(PUSHED, since=NOW + SECOND)}, "unchanged"),
        ({"thread": known("h0", "done")}, "due"),
        ({"thread": known("h0", "done"), "trigger": OPENED}, "unchanged"),
        ({"thread": known("h1", "done")}, "unchanged"),
        ({"thread": known("h1", "due")}, "unchanged"),
        ({"thread": known("h0", "due"), "trigger": OPENED}, "due"),
        ({"thread": known("h1", "due"), "trigger": None}, "forgotten"),
        ({"thread": known("h1", "due"), "item": {"is_draft": True}}, "forgotten"),
        ({"thread": known("h1", "due") | {"stopped_at": NOW}}, "done"),
        ({"thread": {"stopped_at": NOW}}, "done"),
        ({"thread": {"past_reviews": PastReviews("v", "h1", UNKNOWN_USAGE, base="main")}}, "done"),
        ({"thread": {"past_reviews": PastReviews("v", "h1", UNKNOWN_USAGE, base="release")}}, "due"),
        ({"thread": RUNNING}, "unchanged"),
    ],
)
def test_head_commit_is_tracked(fields, result):
    action = automatic_reviews.track(view(PULL, **{"trigger": PUSHED, **fields}))
    expected = {"unchanged": "unchanged", "forgotten": None}.get(result, AutomaticReview("h1", result, NOW, "main"))
    assert (action.thread.automatic if action else "unchanged") == expected


@pytest.mark.parametrize(
    ("thread", "fields", "starts"),
    [
        ({}, {}, True),
        (known("h1", "due", NOW - REST + SECOND), {}, False),
        (known("h0", "due"), {}, False),
        (known("h1", "done"), {}, False),
        ({}, {"has_review_quota": False}, False),
        ({}, {"comments": commands("fix it")}, False),
        (LIVE, {"session": BUSY}, False),
        ({"run_id": "r"}, {}, False),
        ({"resolving": (7,)}, {}, False),
        ({"outbox": (Note("review-r", ""),)}, {}, False),
        ({"outbox": (Note("review-r", ""),)}, {"refused": frozenset({"review-r"})}, True),
    ],
)
def test_due_review_starts_once_its_commit_has_rested_and_nothing_else_is_to_do(thread, fields, starts):
    action = automatic_reviews.start(view(PULL, thread=known("h1", "due") | thread, trigger=PUSHED, **fields))
    assert (action is not None and action.is_automatic_review) == starts


@pytest.mark.parametrize(
    ("fields", "gives_way"),
    [
        ({}, False),
        ({"item": {"head": "h2"}}, True),
        ({"item": {"head": "h2"}, "trigger": OPENED}, False),
        ({"comments": commands("fix it")}, True),
        ({"comments": commands("review")}, True),
        ({"comments": commands("yes")}, False),
        ({"comments": commands("stop")}, False),
    ],
)
def test_running_review_gives_way_to_a_request_or_to_the_next_review(fields, gives_way):
    action = automatic_reviews.withdraw(
        view(PULL, thread=known("h1", "running") | RUNNING, **{"trigger": PUSHED, **fields})
    )
    assert (action is not None and action.thread.automatic.state == "withdrawn") == gives_way
