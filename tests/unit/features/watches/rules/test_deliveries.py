"""Which comments mention OAH, which issues a text names, and what a forge's webhook is about."""

import json
from dataclasses import replace

import pytest

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.features.watches.model import Seen, Thread
from oah.features.watches.rules.deliveries import Delivery, list_named_items, needs_survey, parse_delivery
from oah.features.watches.rules.passages import Passage
from oah.features.watches.rules.references import list_references, split_address
from oah.features.watches.rules.requests import read_answer, read_command
from tests.support.samples.watch_views import ISSUE, PULL, comment


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("@oah-bot fix it", "prompt"),
        ("Could you look, @OAH-bot?", "prompt"),
        ("@oah-bot stop", "stop"),
        ("@oah-bot[bot] review", "review"),
        ("@bob review this with @oah-bot", "prompt"),
        ("@bob stop", None),
        ("Meet @ noon", None),
        ("@oah-bot2 and @oah-bot.x and @oah-bot/team", None),
        ("mail a@oah-bot", None),
        ("Write `hi @oah-bot` to ask", None),
        ("> @oah-bot fix it", None),
        ("<!-- @oah-bot -->", None),
    ],
)
def test_visible_mention_is_a_request_only_if_it_is_turned_on(text, command):
    assert (read_command(comment(text, addressee="oah-bot")), read_command(comment(text))) == (command, None)


def test_answer_can_follow_a_mention():
    assert read_answer(comment("@oah answer Swiss francs", addressee="oah")) == "Swiss francs"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("#3, Team/Shop#4 and https://git.test/team/shop/-/issues/5", [(3, ""), (4, ""), (5, "")]),
        ("(team/sub/protos#1) https://git.test/team/web/issues/2", [(1, "team/sub/protos"), (2, "team/web")]),
        ("https://other.test/team/protos/issues/1", [(1, "team/protos")]),
        ("https://third.test/team/protos/issues/1 https://git.test/a/b#1 `a/b#1` &#38;", []),
    ],
)
def test_references_name_their_repository(text, expected):
    passage = Passage(ref=ISSUE, key="description", origin="writer", heading="", source=text)
    granted = {"team/protos": "https://other.test/team/protos"}
    found = list_references([passage], "https://git.test/team/shop/-/issues/1", granted)
    assert list(found) == [ItemRef(ItemKind.ISSUE, *each) for each in expected]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"issue": {"number": 1, "pull_request": None}}, {"item": ISSUE}),
        ({"issue": {"number": 2, "pull_request": {"url": "u"}}}, {"item": PULL}),
        ({"pull_request": {"number": 2}, "review": {}}, {"item": PULL}),
        ({"object_kind": "merge_request", "object_attributes": {"iid": 2}}, {"item": PULL}),
        ({"object_kind": "note", "issue": {"iid": 1}}, {"item": ISSUE}),
        ({"object_kind": "pipeline", "object_attributes": {"iid": 9, "sha": "c"}}, {"commit": "c"}),
        ({"check_run": {"head_sha": "c"}}, {"commit": "c"}),
        ({"ref": "refs/heads/release/1", "after": "c"}, {"branch": "release/1"}),
        ({"issue": {"number": 2**70}, "pull_request": [], "object_kind": {}, "sha": 7}, {}),
    ],
)
def test_delivery_names_its_subject(fields, expected):
    assert parse_delivery(json.dumps({"project": {"id": 5}, **fields}).encode()) == Delivery(project="5", **expected)


@pytest.mark.parametrize("body", [b"", b"[]", b"payload=%7B", b"\xff", b"[" * 100_000], ids=range(5))
def test_unreadable_delivery_names_nothing(body):
    assert parse_delivery(body) == Delivery()


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({"repository": {"id": 1}}, Delivery(project="1")),
        ({"project_id": 2**53 - 1}, Delivery(project=str(2**53 - 1))),
        ({"project_id": 2**53, "project": {"id": 0}, "repository": {"id": True}}, Delivery()),
        ({"object_kind": "note", "merge_request": {"iid": 2}}, Delivery(item=PULL)),
        ({"ref": "refs/heads/new"}, Delivery()),
    ],
)
def test_delivery_needs_a_usable_number_and_a_push_needs_a_commit(document, expected):
    assert parse_delivery(json.dumps(document).encode()) == expected


SURVEYED = Thread(ref=PULL, session_id="s", own=True, seen=Seen(None, "h1", "main", None))


@pytest.mark.parametrize(
    ("delivery", "thread", "items", "surveys"),
    [
        (Delivery(item=ISSUE), SURVEYED, [ISSUE], False),
        (Delivery(commit="h1"), SURVEYED, [PULL], False),
        (Delivery(commit="h2"), SURVEYED, [], False),
        (Delivery(commit="h1"), replace(SURVEYED, own=False), [], False),
        (Delivery(branch="main"), SURVEYED, [], True),
        (Delivery(branch="other"), SURVEYED, [], False),
        (Delivery(branch="other"), replace(SURVEYED, seen=None), [], True),
        (Delivery(branch="main"), replace(SURVEYED, own=False), [], False),
        (Delivery(), SURVEYED, [], True),
    ],
)
def test_delivery_wakes_only_the_items_that_it_can_concern(delivery, thread, items, surveys):
    assert (list_named_items(delivery, [thread]), needs_survey(delivery, [thread])) == (items, surveys)


@pytest.mark.parametrize(
    ("url", "path"),
    [("https://git.test/team/shop/pull/1", "team/shop"), ("https://git.test/a/b/c/-/issues/1", "a/b/c")],
)
def test_address_is_split_into_origin_and_repository(url, path):
    assert split_address(url) == ("https://git.test", path)
