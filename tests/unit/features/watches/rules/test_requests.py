"""Which events of an issue or a pull request are requests."""

from dataclasses import replace

import pytest

from oah.core.model.forges.forge import Labelling, Person, Revision
from oah.features.watches.rules import requests
from oah.features.watches.rules.requests import Request, mark
from tests.support.samples.watch_views import ANN, EVE, NOW, PULL, SECOND, SINCE, comment, labelled, own, view

BOB = Person(4, "Bob")
WRITERS = frozenset({ANN, BOB})
LITERAL = frozenset({"script"})


def line(text, number, author=ANN, **fields):
    return comment(text, number, author=author, **{"kind": "line", "discussion": "d1", **fields})


def test_candidates_of_all_kinds_are_listed_oldest_first():
    assignment = Labelling(id=8, author=BOB, created_at=NOW + SECOND)
    state = view(comments=[comment("/oah go")], item=labelled(EVE, assignment=assignment, body="/oah go"))
    assert requests.list_candidates(state.item, state.thread, SINCE) == [
        Request(key="description", author=ANN, created_at=SINCE, url="u"),
        Request(key="label:9", author=EVE, created_at=NOW, url="u"),
        Request(key="comment:1", author=ANN, created_at=NOW, url="u#1", comment=state.item.comments[0]),
        Request(key="assignment:8", author=BOB, created_at=NOW + SECOND, url="u"),
    ]


@pytest.mark.parametrize(
    ("comments", "numbers"),
    [
        ([comment("/oah go"), comment("Chat", 2)], [1]),
        ([line("/oah go", 1, review=5), line("This too", 2, review=5), line("Not this", 3, review=6)], [1, 2]),
        ([line("/oah review", 1, review=5), line("Chat", 2, review=5)], [1]),
        ([line("/oah go", 1, EVE, review=5), line("Chat", 2, review=5)], []),
        ([line("```\n/oah go\n```", 1, review=5), comment("/oah go", 2), comment("```\n/oah go\n```", 3)], [2]),
        ([line("/oah go", 1, is_resolved=True)], []),
    ],
)
def test_prompt_on_a_persons_pull_request_brings_only_its_own_review(comments, numbers):
    assert [each.comment.id for each in view(PULL, comments).requests] == numbers


def test_plain_comments_are_not_even_candidates():
    state = view(PULL, [line("Chat", 1, review=5), comment("Chat", 2), comment("/oah go", 3)])
    assert [each.key for each in requests.list_candidates(state.item, state.thread, SINCE)] == ["comment:3"]


@pytest.mark.parametrize(
    ("comments", "numbers"),
    [
        ([comment("Needs work", kind="review")], [1]),
        ([comment("```\n/oah go\n```")], []),
        ([line("<!-- hidden -->", 1)], []),
        ([line("<script></script>", 1, literal_tags=LITERAL)], [1]),
        ([line("Why?", 1), line("Because", 2, BOB)], [1]),
        ([line("Why?", 1), line("/oah explain", 2, BOB)], [1, 2]),
        ([line("Why?", 1), line("And why?", 2)], [1, 2]),
        ([line("Why?", 1), line("And why?", 2), line("Because", 3, BOB)], [1, 2]),
        ([line("Why?", 1), line("Other", 2, BOB, discussion="d2")], [1, 2]),
        ([line("Why?", 1, EVE), line("Fix it", 2)], [2]),
        ([line(mark("reply-r", "Done"), 1, BOB, by_token=True), line("Not yet", 2)], [2]),
    ],
)
def test_review_of_oahs_pull_request_is_a_request_unless_it_answers_a_colleague(comments, numbers):
    assert [each.comment.id for each in own(comments, writers=WRITERS).requests] == numbers


def test_new_review_on_the_line_of_a_resolved_thread_starts_another_thread():
    old = [line("Old", 1, review=5, is_resolved=True), line("Reply", 2, review=5)]
    new = [line("New", 3, review=6), line("Reply", 4, review=7)]
    item = view(PULL, [*old, *new, comment("Chat", 5)]).item
    assert [requests.list_discussion(item, each) for each in item.comments] == [old, old, new, new, []]


@pytest.mark.parametrize(
    ("since", "expected"),
    [(SINCE, ("oah", "oah", True)), (NOW, ("", "oah", True)), (NOW + SECOND, ("", "", False))],
)
def test_mentions_and_assignments_count_from_the_time_they_were_turned_on(since, expected):
    original = view(comments=[comment("@oah go")]).item
    item = requests.address(original, "oah", Labelling(id=8, author=ANN, created_at=NOW), since=since)
    assert (item.addressee, item.comments[0].addressee, item.assignment is not None) == expected
    assert requests.address(original, "oah", None, since=since).assignment is None


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({"text": "<script>\n\n/oah stop"}, None),
        ({"text": "a <script>\n\n/oah stop", "literal_tags": LITERAL}, "stop"),
        ({"text": mark("reply-r", "\n/oah stop")}, None),
        ({"text": "`code`@oah stop", "addressee": "oah"}, None),
        ({"text": "`code` @oah stop", "addressee": "oah"}, "prompt"),
        ({"text": "/oah retry\n/oah review"}, "retry"),
    ],
)
def test_only_visible_lines_hold_commands(fields, command):
    assert requests.read_command(comment(**fields)) == command


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("Sure.\n\n/oah yes!", "yes"),
        ("Well.\n\n/oah answer Euros,\nand cents <!-- hidden -->", "Euros,\nand cents"),
        ("> /oah answer\n\n/oah answer\n\nEuros", "Euros"),
        ("/oah answer\n\nDocument how /oah answer works", "Document how /oah answer works"),
        ("Is it `/oah answer`?\n\n/oah answer\n\nEuros", "Euros"),
        ("/oah answer Use\n\na <script> tag", "Use\n\na <script> tag"),
    ],
)
def test_answer_is_the_visible_text_after_the_command(text, answer):
    assert requests.read_answer(comment(text, literal_tags=LITERAL)) == answer


def test_marker_has_the_form_that_earlier_releases_posted():
    assert (mark("key", "Text"), mark("key", "Text", "abc")) == ("<!-- oah:key -->\nText", "<!-- oah:key abc -->\nText")
    assert [requests.read_digest(comment(text)) for text in (mark("key", "", "abc"), "Text")] == ["abc", None]


@pytest.mark.parametrize(("users", "is_listed"), [(["ann", "bOB"], True), (["bobby"], False), ([], False)])
def test_list_of_users_ignores_case(users, is_listed):
    assert requests.is_listed(BOB, users) == is_listed


def test_revision_in_the_second_after_a_request_is_the_requests_own():
    revision = Revision(NOW + SECOND, None)
    later = replace(revision, created_at=NOW + 2 * SECOND)
    assert requests.list_later_revisions(NOW, [revision, later]) == [later]
