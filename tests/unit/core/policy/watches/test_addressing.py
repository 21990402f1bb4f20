"""Which comments mention OAH, which issues a text names, and what a forge's webhook is about."""

import json

import pytest

from oah.core.model.forge import ItemKind, ItemRef
from oah.core.policy.watches.deliveries import Delivery, parse_delivery
from oah.core.policy.watches.passages import Passage
from oah.core.policy.watches.references import list_references
from oah.core.policy.watches.requests import read_answer, read_command
from tests.support.watch_views import ISSUE, PULL, comment


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("@oah-bot fix it", "prompt"),
        ("Could you look, @OAH-bot?", "prompt"),
        ("@oah-bot stop", "stop"),
        ("@oah-bot[bot] review", "review"),
        ("@bob review this with @oah-bot", "prompt"),
        ("@bob stop", None),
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
