"""When OAH posts a comment or asks for a review, and when it gives up on a forge that refuses."""

from dataclasses import replace

import pytest

from oah.core.model.forges.review import ReviewDraft
from oah.features.watches.model import Note
from oah.features.watches.rules.decision import REFUSAL_PATIENCE, decide, gives_up, note_refusal
from oah.features.watches.rules.requests import mark, read_own_key
from oah.features.watches.rules.view import STATUS_KEY, Post, RequestReview, digest, respond
from tests.support.samples.watch_views import BUSY, NOW, SECOND, comment, own, record, settle, view

FIRST, NEXT = Note("first", "One", ReviewDraft("h1", "One", "", ()), "d1"), Note("next", "Two")
OUTBOX = {"outbox": (FIRST, NEXT)}


def test_oldest_comment_is_posted_with_its_marker_and_place():
    assert decide(own(thread=OUTBOX)) == Post("first", mark("first", "One"), FIRST.review, "d1")


def test_comment_leaves_the_outbox_once_the_forge_shows_it():
    state = own([comment(mark("first", "One"), by_token=True)], OUTBOX)
    assert decide(state) == record(state, outbox=(NEXT,))


def test_refused_comment_does_not_hold_up_the_others():
    assert decide(own(thread=OUTBOX, refused=frozenset({"first"}))).key == "next"
    assert decide(own(thread={"reports": True}, refused=frozenset({STATUS_KEY}))) is None


def test_status_is_posted_only_for_an_active_thread():
    post = decide(own(thread={"reports": True}))
    assert post.key == read_own_key(comment(post.text, by_token=True)) == STATUS_KEY
    assert decide(view(thread={"reports": True})) is None


@pytest.mark.parametrize("thread", [OUTBOX, {"reports": True}])
def test_claim_holds_back_comments_until_it_expires(thread):
    assert decide(own(thread=thread | {"posting_until": NOW + SECOND})) is None
    assert isinstance(decide(own(thread=thread | {"posting_until": NOW})), Post)


def test_expired_claim_is_cleared():
    state = own(thread={"posting_until": NOW})
    assert decide(state) == record(state, posting_until=None)


@pytest.mark.parametrize(
    ("refused_since", "is_locked", "drops"),
    [
        (None, False, False),
        (None, True, True),
        (NOW - REFUSAL_PATIENCE + SECOND, False, False),
        (NOW - REFUSAL_PATIENCE, False, True),
    ],
)
def test_refused_comment_is_dropped_after_a_day_or_on_a_locked_item(refused_since, is_locked, drops):
    state = own(thread=OUTBOX | {"refused_since": refused_since}, item={"is_locked": is_locked})
    changes = {"outbox": (NEXT,), "dropped_comments": True} if drops else {}
    assert gives_up(state) == drops
    assert note_refusal(state, "first") == replace(state.thread, refused_since=refused_since or NOW, **changes)


def test_status_that_was_given_up_is_tried_again_when_it_changes():
    state = own(thread={"reports": True}, item={"is_locked": True})
    state = replace(state, thread=note_refusal(state, STATUS_KEY))
    assert settle(state)[0] is None
    assert settle(replace(state, session=BUSY))[0].key == STATUS_KEY


@pytest.mark.parametrize(
    ("refused", "posting_until", "is_over"), [((), None, True), (("first",), None, False), ((), NOW + SECOND, False)]
)
def test_patience_starts_again_after_a_poll_without_a_refusal(refused, posting_until, is_over):
    state = own(thread={"refused_since": NOW, "posting_until": posting_until}, refused=frozenset(refused))
    assert decide(state) == (record(state, refused_since=None) if is_over else None)


@pytest.mark.parametrize(("login", "ended", "asks"), [("bob", None, True), ("ann", None, False), ("bob", "x", False)])
def test_requester_is_asked_once_to_review_an_open_pull_request_of_another_author(login, ended, asks):
    state = own(thread={"reviewer": login, "ended": ended, "created": False})
    done = record(state, reviewer=None)
    assert decide(state) == (RequestReview(login, done.thread) if asks else done)


def test_responses_to_different_events_have_different_keys():
    thread = respond(respond(view().thread, ("a",), "No").thread, ("b",), "No").thread
    assert (thread.active, thread.handled, len({each.key for each in thread.outbox})) == (True, ("a", "b"), 2)


def test_keys_stay_the_same_across_releases():
    """Stored threads and posted markers hold them, so a change would repeat runs and comments."""
    assert digest("h1", "caf\udce9", 7) == "deede7f29bb1e620646aca7a"
    assert respond(view().thread, ("a",), "No").thread.outbox[0].key == f"declined-{digest('a')}"
