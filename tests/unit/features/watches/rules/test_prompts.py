"""Which texts and facts a watched run's prompt has."""

from dataclasses import replace

import pytest

from oah.core.model.forges.forge import Attachment, Labelling
from oah.features.watches.model import Description
from oah.features.watches.rules import line_replies, prompts
from oah.features.watches.rules.passages import Passage
from oah.features.watches.rules.view import Submit, digest
from tests.support.samples.watch_views import ANN, ISSUE, NOW, PULL, RED, commands, labelled, view

OTHER = replace(ISSUE, number=7)
FILE = Attachment("https://a.test/1", "shot")


def passage(number, source=None, **fields):
    """Return a comment, or the description for the number 0."""
    known = {"ref": ISSUE, "origin": "writer", "heading": f"Heading {number}", "author": "ann" if number else ""}
    key = f"comment:{number}" if number else "description"
    return Passage(**{"key": key, "source": f"text{number}" if source is None else source, **known, **fields})


def write(state=None, passages=(), received=(), **action):
    state = state or view()
    causes = tuple(each.key for each in state.requests)
    submit = Submit(thread=state.thread, causes=causes, requests=state.requests, **action)
    return prompts.write_prompt(
        state.item, submit, passages, {each.name: prompts.fingerprint(each) for each in received}
    )


def find_paragraphs(prompt, word):
    return [each for each in prompt.split("\n\n") if word in each]


@pytest.mark.parametrize(
    ("old", "changes", "is_news"),
    [
        (passage(1), {}, False),
        (passage(1), {"heading": "Moved"}, False),
        (passage(1), {"source": "text1<!-- hidden -->"}, False),
        (passage(1), {"source": "Edited"}, True),
        (passage(1), {"attachments": (FILE,)}, True),
        (passage(1), {"omission": "A gap"}, True),
        (passage(1), {"key": "comment:2"}, True),
        (passage(1), {"key": "comment:2", "origin": "agent"}, False),
        (passage(0), {"heading": "New title"}, True),
        (passage(0, key="withheld"), {"heading": "More bots"}, True),
    ],
)
def test_conversation_gets_a_passage_again_only_after_a_visible_edit(old, changes, is_news):
    new = replace(old, **changes)
    assert prompts.is_news(new, {old.name: prompts.fingerprint(old)}) == is_news
    assert prompts.is_news(new, {})


def test_fingerprint_stays_as_runs_have_recorded_it():
    assert prompts.fingerprint(passage(1)) == f"{digest('', 'text1', (), '')[:8]} ann"


def test_first_prompt_has_the_background_and_then_the_requests():
    passages = [passage(0), passage(1), passage(2), passage(1, "elsewhere", ref=OTHER)]
    prompt = write(view(comments=commands("go")), passages)
    background = prompts.write_passages([passages[0], *passages[2:]])
    before, found, after = prompt.partition(background)
    assert found and all(each in before for each in ("issue 1: u", prompts.THREAD_FILE, "so far"))
    assert after.endswith(f":\n\n{passages[1].write()}") and prompts.THREAD_FILE not in after
    assert prompt.count("text1") == 1


def test_passages_are_grouped_by_item():
    first, second, other = passage(0), passage(1), passage(0, ref=OTHER)
    parts = ["## Issue 1", first.write(), second.write(), "## Issue 7", other.write()]
    assert prompts.write_passages([first, second, other]) == "\n\n".join(parts)


def test_later_prompt_has_only_the_news_and_names_what_an_edit_replaces():
    received = [passage(0), passage(1), passage(2), passage(9, key="withheld")]
    edited = [passage(0, "new0"), passage(1), passage(2, "new2"), passage(3), passage(9, "new9", key="withheld")]
    prompt = write(passages=edited, received=received)
    assert "text1" not in prompt and "last turn" in prompt and "deleted" not in prompt
    marks = [find_paragraphs(prompt, f"Heading {number}")[0].partition("Heading")[0] for number in (0, 2, 3, 9)]
    assert ("description of issue 1" in marks[0], "comment 2" in marks[1], marks[2:]) == (True, True, ["", ""])
    assert write(passages=received, received=received).endswith(find_paragraphs(prompt, prompts.THREAD_FILE)[0])


@pytest.mark.parametrize(("origin", "notices"), [("writer", 2), ("data", 1)])
def test_deleted_comments_are_named_for_each_item_that_was_read(origin, notices):
    kept = [passage(3, origin="data"), passage(0, ref=OTHER, origin=origin)]
    gone = [passage(0), passage(1), passage(2, author="bob b"), passage(4, ref=OTHER)]
    found = find_paragraphs(write(passages=kept, received=[*kept, *gone]), "deleted")
    assert len(found) == notices
    assert "issue 1" in found[0] and found[0].endswith(": comment 1 by ann, comment 2 by bob b.")
    assert all("issue 7" in each and each.endswith(": comment 4 by ann.") for each in found[1:])


@pytest.mark.parametrize(("fitting", "kept"), [(1, [0]), (2, [0, 2]), (3, [0, 1, 2]), (4, [0, 1, 2, 3])])
def test_long_discussion_keeps_the_items_own_texts_then_descriptions_then_the_newest(fitting, kept):
    places = [(ISSUE, 0), (ISSUE, 1), (ISSUE, 2), (OTHER, 0), (OTHER, 1)]
    passages = [
        passage(number, "", ref=ref, heading=str(index).ljust(120_000 // fitting, "."))
        for index, (ref, number) in enumerate(places)
    ]
    prompt = write(passages=passages)
    assert [index for index, each in enumerate(passages) if each.heading in prompt] == kept
    assert find_paragraphs(prompt, prompts.THREAD_FILE)[-1].split()[0] == str(5 - fitting)


def approve(title):
    return {"approved": Description(title=title, body="", attachments=(), asked_at=NOW)}


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"state": view(thread=approve("Fix\nthe cart"))}, "Fix the cart"),
        ({"state": view(thread=approve(" "))}, "Resolve issue 1"),
        (
            {"state": view(comments=commands("go"), thread=approve("Cart")), "received": [passage(0)]},
            "comments on issue 1",
        ),
        ({"state": view(PULL, commands("go"))}, "comments on pull request 2"),
        ({"state": view(PULL), "is_review": True}, "Review pull request 2"),
        ({"state": view(PULL), "conflict": True}, "conflicts with main"),
        ({"state": view(PULL)}, "checks"),
    ],
)
def test_first_line_names_the_task(fields, words):
    assert words in write(**fields).partition("\n")[0]


@pytest.mark.parametrize(
    ("ref", "action", "facts"),
    [
        (ISSUE, {}, {"closes the issue"}),
        (ISSUE, {"base": "next"}, {"closes the issue", "`next`"}),
        (PULL, {}, {"`main`"}),
        (PULL, {"conflict": True}, {"`main`", "`origin/main`"}),
        (PULL, {"is_review": True}, {"origin/main...HEAD", "<line-comment"}),
    ],
)
def test_rules_fit_the_item_and_name_its_base(ref, action, facts):
    every = {"closes the issue", "`next`", "`main`", "`origin/main`", "origin/main...HEAD", "<line-comment"}
    prompt = write(view(ref), **action)
    assert {each for each in every if each in prompt} == facts


@pytest.mark.parametrize(
    ("fields", "facts"),
    [
        ({"item": labelled()}, {"ann ", "label"}),
        ({"item": {"assignment": Labelling(id=8, author=ANN, created_at=NOW)}}, {"ann ", "assigned"}),
        ({"comments": commands("retry")}, {"/oah retry"}),
        ({"comments": commands("go")}, set()),
    ],
)
def test_request_without_instructions_is_explained(fields, facts):
    prompt = write(view(**fields))
    assert {each for each in ("ann ", "label", "assigned", "/oah retry") if each in prompt} == facts


@pytest.mark.parametrize(
    ("discussions", "reply_in", "is_review", "asks"),
    [
        ({"1": "d"}, None, False, True),
        ({}, None, False, False),
        ({"1": "d"}, "d", False, False),
        ({"1": "d"}, None, True, False),
    ],
)
def test_agent_addresses_its_replies_only_if_they_need_several_places(discussions, reply_in, is_review, asks):
    state = view(PULL, thread={"discussions": discussions, "reply_in": reply_in})
    assert (line_replies.RULES in write(state, is_review=is_review)) == asks


def test_quoted_text_is_located_at_its_last_occurrence():
    found = passage(1, "one\ntwo")
    assert prompts.locate_text(f"{found.write()}\n\n{found.write()}\n\nEnd", found) == (8, 9)
    assert prompts.locate_text("Other", found) is None
    assert prompts.locate_text(found.write(), passage(1, "")) is None


@pytest.mark.parametrize(
    ("name", "content", "saved"),
    [
        ("../My log-1.txt", b"text", ".._My_log-1.txt"),
        ("shot", b"\x89PNG", "shot.png"),
        ("shot.png", b"\x89PNG", "shot.png"),
        ("shot.png", b"\xff\xd8\xff", "shot.png.jpg"),
        ("x" * 100 + ".log", b"", "x" * 56 + ".log"),
    ],
)
def test_attachment_gets_a_safe_name_and_the_suffix_of_its_content(name, content, saved):
    assert (
        prompts.name_attachment(replace(FILE, name=name), content) == f".git/oah-files/{digest(FILE.url)[:8]}-{saved}"
    )


def test_attachments_are_listed_with_their_addresses():
    *_, first, second = prompts.describe_attachments({FILE: "a", Attachment("https://a.test/2", ""): "b"}).splitlines()
    assert [(each.split()[1], each.split()[-1]) for each in (first, second)] == [
        ("`a`", FILE.url),
        ("`b`", "https://a.test/2"),
    ]
    assert prompts.describe_attachments({}) == ""


def test_failure_names_the_check_and_fences_its_output():
    check = replace(
        RED, workflow="ci", description="2 failed", annotations=("a.py:1", "b.py:2"), url="https://ci.test/7"
    )
    text, _, output = prompts.describe_failure(check, "the log", "a.log").partition("\n\n")
    assert text.split("`")[1::2] == ["tests", "ci", "a.log", "https://ci.test/7"]
    assert output == "```\n2 failed\n\na.py:1\nb.py:2\n\nthe log\n```"
    assert prompts.describe_failure(RED, "", "a.log").split("`")[1::2] == ["tests"]
