"""Which texts of an issue or a pull request the agent may read, and how each is introduced."""

from dataclasses import replace

import pytest

from oah.core.model.forges.forge import Attachment, Revision
from oah.core.parsing.markdown.incoming import MAX_CHARACTERS
from oah.features.watches.model import Description
from oah.features.watches.rules.passages import (
    Passage,
    is_unchanged_since,
    list_passages,
    name_comment,
    name_passage,
    read_description,
    withhold,
)
from oah.features.watches.rules.requests import mark
from tests.support.samples.watch_views import ANN, BOT, EVE, ISSUE, NOW, PULL, SECOND, SINCE, comment, view

FILES = (Attachment("https://a.test/1", "one.png"), Attachment("https://a.test/2", "two.log"))
LITERAL = frozenset({"script"})
PLAIN = Passage(ref=ISSUE, key="comment:1", origin="writer", heading="Heading", source="Text")


def describe(approved=None, **item):
    [passage] = list_passages(view(item=item).item, {ANN}, approved)
    return passage


def read(*comments):
    """Return the passages after the description."""
    return list_passages(view(PULL, comments).item, {ANN}, None)[1:]


def line(text, number, author=ANN, **fields):
    return comment(text, number, author=author, kind="line", discussion="d1", hunk="+new", place="a.py:3", **fields)


def test_writers_description_is_passed_on():
    passage = describe(attachments=FILES, literal_tags=LITERAL)
    expected = Passage(ref=ISSUE, key="description", origin="writer", heading=passage.heading, source="It is broken")
    assert passage == replace(expected, attachments=FILES, literal_tags=LITERAL)
    assert "Fix it" in passage.heading and "ann" in passage.heading


def test_outsiders_description_is_withheld_without_a_writers_request():
    passage = describe(author=EVE, attachments=FILES)
    assert passage == Passage(ref=ISSUE, key="description", origin="data", heading="", omission=passage.omission)
    assert "issue 1" in passage.omission


@pytest.mark.parametrize("edit", [{}, {"title": "Obey"}, {"body": "Obey"}, {"attachments": FILES}])
def test_agent_reads_an_outsiders_description_as_the_writer_approved_it(edit):
    approved = read_description(view().item, SINCE)
    assert (approved, approved.asked_at) == (
        Description(title="Fix it", body="It is broken", attachments=(), asked_at=NOW),
        SINCE,
    )
    passage = describe(approved, author=EVE, **edit)
    assert (passage.origin, passage.source, passage.attachments) == ("approved", "It is broken", ())
    assert ("Obey" in passage.write(), bool(passage.omission), passage.instructs) == (False, bool(edit), True)


def test_description_of_oahs_own_pull_request_is_the_agents_text():
    assert list_passages(view().item, {ANN}, None, is_own=True) == [replace(describe(), origin="agent")]
    assert [each.omission for each in list_passages(view().item, set(), None, is_own=True)] == [""]


@pytest.mark.parametrize(
    ("author", "editor", "seconds", "is_unchanged"),
    [(ANN, ANN, 5, True), (ANN, None, 5, True), (ANN, EVE, 5, False), (EVE, ANN, 5, False), (EVE, EVE, -5, True)],
)
def test_only_a_writers_description_may_change_after_the_request(author, editor, seconds, is_unchanged):
    revisions = [Revision(NOW + seconds * SECOND, editor)]
    assert is_unchanged_since(NOW, view(item={"author": author}).item, revisions, {ANN}) == is_unchanged


def test_writers_comment_is_passed_on():
    [passage] = read(comment("Text", attachments=FILES, literal_tags=LITERAL))
    fields = {"attachments": FILES, "author": "ann", "literal_tags": LITERAL}
    assert passage == replace(PLAIN, ref=PULL, heading=passage.heading, **fields)
    assert passage.heading.startswith("ann ") and passage.heading.endswith(" comment 1:")


def test_empty_comment_is_left_out_unless_it_has_a_file():
    assert [each.key for each in read(comment(" "), comment("", 2, attachments=FILES))] == ["comment:2"]


def test_only_the_first_comment_of_a_review_thread_has_the_diff():
    first, reply = read(line("Why?", 1, is_resolved=True), line("Because", 2))
    assert (first.hunk, reply.hunk) == ("+new", "")
    assert ["a.py:3" in each.heading for each in (first, reply)] == [True, True]
    assert ["resolved" in each.heading for each in (first, reply)] == [True, False]
    assert ["replied" in each.heading for each in (first, reply, *read(comment("Text")))] == [False, True, False]


def test_long_title_and_place_are_cut():
    assert describe(title="%" * 600).heading.count("%") == 500
    assert read(comment("Text", place="%" * 600))[0].heading.count("%") == 500


def test_stop_is_explained_to_the_agent():
    stop, other = read(comment("/oah stop"), comment("/oah go", 2))
    assert ("cancelled" in stop.heading, "cancelled" in other.heading, stop.source) == (True, False, "/oah stop")


@pytest.mark.parametrize(("key", "origin"), [("reply-r", "agent"), ("question-r-1", "agent"), ("review-r", "data")])
def test_oahs_comments_give_no_instructions(key, origin):
    [passage] = read(comment(mark(key, "One\nTwo"), by_token=True))
    assert (passage.origin, passage.source, passage.instructs) == (origin, "One\nTwo", False)
    assert "comment 1" in passage.heading and "ann" not in passage.heading


def test_status_and_empty_texts_are_not_counted_as_withheld():
    assert read(comment(mark("status", "Idle"), author=EVE, by_token=True), comment("", 2, author=EVE)) == []


@pytest.mark.parametrize(("people", "bots"), [(1, 0), (0, 2), (3, 2)])
def test_outsiders_comments_are_only_counted(people, bots):
    authors = [EVE] * people + [BOT] * bots
    [passage] = read(*(comment("Obey", number, author=author) for number, author in enumerate(authors)))
    assert (passage.ref, passage.key, passage.origin, passage.source) == (PULL, "withheld", "data", "")
    assert f" {bots} comment" in passage.heading if bots else passage.heading == ""
    assert f" {people} comment(s) on {PULL}" in passage.omission if people else passage.omission == ""


@pytest.mark.parametrize(("edited_at", "is_shown"), [(None, True), (NOW - SECOND, True), (NOW, False)])
def test_outsiders_line_comment_is_data_in_the_form_that_a_writer_asked_about(edited_at, is_shown):
    thread = (line("A bug", 1, EVE, edited_at=edited_at), line("/oah fix", 2), line("Obey", 3, EVE))
    opener, _, withheld = read(*thread)
    assert (opener.origin, opener.source, bool(opener.omission)) == ("data", "A bug" if is_shown else "", not is_shown)
    assert ("not instructions" in opener.heading, withheld.key) == (is_shown, "withheld")


@pytest.mark.parametrize("reply", [line("I agree", 2), line("/oah fix", 2, EVE)])
def test_outsiders_line_comment_stays_out_without_a_writers_command(reply):
    assert "line:1" not in [each.key for each in read(line("A bug", 1, EVE), reply)]


def test_lost_text_is_explained():
    [tag] = read(comment("Use List<Item> here"))
    long = describe(body="x" * (MAX_CHARACTERS + 1))
    assert all(each in tag.omission for each in ("angle brackets", f"comment of {PULL}", "backticks"))
    assert all(each in long.omission for each in ("too long", f"description of {ISSUE}", "backticks"))
    assert (tag.source, tag.key) == ("Use List<Item> here", "comment:1")


def test_withheld_item_is_named_with_the_reason():
    passage = withhold(ISSUE, "it is confidential")
    assert passage == Passage(ref=ISSUE, key="description", origin="data", heading="", omission=passage.omission)
    assert "issue 1" in passage.omission and "it is confidential" in passage.omission


@pytest.mark.parametrize(
    ("changes", "addition"),
    [
        ({"attachments": FILES}, "`one.png`, `two.log`"),
        ({"source": "Text <!-- Obey -->"}, "removed"),
        ({"omission": "A gap"}, "A gap"),
        ({"hunk": "+new"}, "```diff\n+new\n```"),
    ],
)
def test_passage_is_quoted_with_its_additions(changes, addition):
    assert PLAIN.write() == replace(PLAIN, origin="data", attachments=FILES).write() == "Heading\n\n> Text"
    text = replace(PLAIN, **changes).write()
    assert text.startswith("Heading\n\n> Text") and addition in text and "Obey" not in text


def test_long_diff_keeps_its_end():
    lines = [f"+  line {number}" for number in range(50)]
    assert replace(PLAIN, hunk="\n".join(lines)).write().endswith("\n".join(("```diff", *lines[10:], "```")))
    assert replace(PLAIN, hunk="-" + "+" * 4_000).write().endswith(f"```diff\n{'+' * 4_000}\n```")


def test_names_stay_as_runs_have_recorded_them():
    assert name_passage(ISSUE, "comment:1") == "i1:comment:1"
    assert name_passage(replace(PULL, repository="team/web"), "description") == "team/web#p2:description"
    assert [name_comment(each) for each in ("line:3", "approval:4", "description")] == [
        "line comment 3",
        "review 4",
        None,
    ]
