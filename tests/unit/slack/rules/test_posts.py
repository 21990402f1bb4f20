"""The bridge's posts fit Slack's limits, and notify nobody."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.runs.error_owners import FAULTS
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.model.slack import App, Message
from oah.errors import Conflict
from oah.slack.rules import posts
from oah.slack.rules.rendering import escape
from tests.support.mocks.mock_slack import find_invalid, list_buttons, read_text
from tests.support.samples.slack_posts import CONSOLE, ENDED, ORIGIN, RUN, list_samples, write_reply

APP = App("T1", "UBOT", "B1")
LIVE = re.compile(r"(<|&lt;)\\?[!@#]|@(here|channel|everyone)\b")
PIECES = [
    "<",
    "!",
    "@",
    "#",
    "channel",
    "here",
    "U1",
    ">",
    "`",
    "```",
    "\n",
    "    ",
    "&lt;",
    "\\",
    "[a](",
    ")",
    "![",
    " ",
]


def show(post):
    return read_text({"blocks": post.blocks})


@pytest.mark.parametrize("post", list_samples())
def test_sample_is_valid_and_keeps_its_mark_when_shortened(post):
    assert (find_invalid(post.blocks), find_invalid(post.shorten().blocks)) == (None, None)
    assert (post.blocks[-1]["type"], post.shorten().tag) == ("context", post.tag)


def list_markdown(written):
    return [each["text"] for post in written for each in post.blocks if each["type"] == "markdown"]


@given(st.lists(st.sampled_from(PIECES), max_size=20).map("".join))
def test_no_reply_has_a_live_mention(reply):
    [post] = write_reply(reply)
    assert not LIVE.search("".join(list_markdown([post])))
    assert (post.text, find_invalid(post.blocks)) == ("Done.", None)


@pytest.mark.parametrize(
    ("reply", "piece"),
    [("word " * 5_000, "word"), ("x<" * 9_000, "x"), ("```py\n" + "x = <@U1>\n" * 2_500 + "```", "x = ")],
    ids=["words", "escapes", "code"],
)
def test_long_reply_continues_in_further_posts(reply, piece):
    written = write_reply(f"{reply}\n\nThe conclusion")
    texts = list_markdown(written)
    assert (len(texts) > 1, max(map(len, texts)) <= 10_000, texts[-1].endswith("The conclusion")) == (True,) * 3
    assert (sum(each.count(piece) for each in texts), LIVE.search("".join(texts))) == (reply.count(piece), None)
    assert not reply.startswith("```") or all(each.startswith("```") for each in texts)
    tags = [each.tag for each in written]
    assert (len(set(tags)), tags[-1]) == (len(tags), posts.tag_state(ENDED))


def test_endless_reply_names_its_cut():
    texts = list_markdown(write_reply("word " * 50_000))
    assert (len(texts), "too long for Slack" in texts[-1]) == (21, True)


@pytest.mark.parametrize(("reply", "is_shown"), [("Done.", True), ("A full answer. " * 20, False)])
def test_short_reply_follows_the_agents_earlier_messages(reply, is_shown):
    [text] = list_markdown(write_reply(reply, earlier_messages=["The cause is a race."]))
    assert (text.startswith("The cause is a race."), text.endswith(reply.strip())) == (is_shown, True)


def test_reply_has_its_person_its_cost_its_pull_request_and_its_warnings():
    publication = {"pull_request_url": "https://forge.example/a>b|c/12", "files": ["a", "b"]}
    [post] = write_reply("Fixed.", cost=0.126, publication=publication, warnings=["budget"], metadata={"slack": ORIGIN})
    assert post.text == "<@U1> Done."
    assert show(post).splitlines() == [
        "Fixed.",
        "Published: a, b",
        "Note: budget",
        (
            "<@U1> · <https://forge.example/a&gt;b%7Cc/12|Pull request #12> · Cost: $0.13 · "
            f"<{CONSOLE}/console/#/sessions/ses_1|Console> · Mention me to continue."
        ),
    ]
    assert "<!" not in str(write_reply(metadata={"slack": ORIGIN | {"user": "U1><!channel"}}))


def step(name, kind="step", outcome=None, **data):
    return {"attempt": 1, "kind": kind, "name": name, "outcome": outcome, "data": data}


def failed(code):
    return {"status": "failed", "error": {"code": code, "message": "details"}}


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({}, "nothing to add"),
        ({"steps": [step("withhold", input="deferred")]}, "reading the next message first"),
        ({"steps": [step("withhold", input="stopped")]}, "an unfinished request are still unpublished"),
        ({"steps": [step("withhold", input="stopped")], "session_diff": {"error": None}}, "nothing to add"),
        ({"steps": [step("withhold", input="stopped")], "session_diff": {"error": "failed"}}, "still unpublished"),
        (failed("provider_quota"), "The model's quota is used up."),
        ({"status": "cancelled", "started_at": None}, "Cancelled."),
        ({"status": "cancelled"}, "Stopped. Mention me to carry on."),
        ({"status": "cancelled", "session_diff": {"unpushed_files": ["a"]}}, "I haven't published this."),
        ({"status": "cancelled", "publication": {"pull_request_url": None, "files": ["a"]}}, "already pushed"),
        (failed("check_failed"), "The checks still fail"),
        (failed("repository_authentication"), "My access to the repository was refused."),
        (failed("worker_lost"), "Something broke on my side."),
        (failed("a_profiles_own_code"), "I couldn't finish this."),
    ],
)
def test_reply_says_how_the_request_has_ended(fields, words):
    assert words in show(*write_reply(**fields)).splitlines()[0]


def test_each_failure_has_a_next_step_and_its_code_only_in_the_small_print():
    for code in FAULTS:
        sentence, details, _ = show(*write_reply(**failed(code))).splitlines()
        assert ("ention me" in sentence, "_" in sentence, details) == (True, False, f"details ({code})")


def test_quarantined_run_names_the_operators_step_in_the_small_print():
    shown = show(*write_reply(**failed("worker_lost"), recovery={"state": "quarantined"}))
    assert "oah run steps run_1" in shown.splitlines()[2]


def test_small_print_says_nothing_twice():
    error = {"code": "worker_lost", "message": "check `oah run steps run_1` first"}
    warnings = [f"the run started late: {error['message']}", "another"]
    shown = show(*write_reply(status="failed", error=error, recovery={"state": "quarantined"}, warnings=warnings))
    assert (shown.count("oah run steps"), "Note: another" in shown) == (1, True)


RUNNING = {"status": "running", "started_at": "2027-01-04T09:00:00Z"}
BEHIND = {"wait_reason": {"code": "behind_run"}}


@pytest.mark.parametrize(
    ("fields", "steps", "words", "button"),
    [
        ({}, [], "Getting ready…", "Cancel"),
        (BEHIND, [], "finish the current task. To switch", "Cancel"),
        (BEHIND | {"publish": {}}, [], "and publish nothing until then", "Cancel"),
        ({"wait_reason": {"code": "no_free_slot"}}, [], "All agents are busy.", "Cancel"),
        ({"wait_reason": {"code": "from_a_later_release"}}, [], "I've kept your request", "Cancel"),
        (RUNNING, [step("setup")], "Getting ready…", "Stop"),
        (RUNNING, [step("setup", outcome="completed")], "Working on it…", "Stop"),
        (RUNNING, [step("Bash", "tool", input={"command": "x", "description": "Run\ntests"})], "it: Run tests", "Stop"),
        (RUNNING, [step("Bash", "tool", input={"command": "cat key"})], "it: running a command", "Stop"),
        (RUNNING, [step("Read", "tool", input={"file_path": "/w/a.py"})], "it: reading a.py", "Stop"),
        (RUNNING, [step("Edit", "tool", files=["/w/a.py"])], "it: editing a.py", "Stop"),
        (RUNNING | {"attempt": 2}, [step("check")], "Working on it…", "Stop"),
        (RUNNING, [step("check")], "Running the checks…", "Stop"),
        (RUNNING, [step("check", outcome="failed")], "A check failed.", "Stop"),
        (RUNNING, [step("publish")], "Publishing…", "Stop"),
        (RUNNING | {"cancel_requested_at": "now"}, [], "Stopping…", None),
        (ENDED, [], "Done.", None),
        (ENDED | {"status": "cancelled"}, [], "Stopped.", None),
        (ENDED | {"status": "cancelled", "started_at": None}, [], "Cancelled.", None),
    ],
)
def test_status_shows_the_current_step_and_a_button_while_it_can_be_stopped(fields, steps, words, button):
    post = posts.write_status(RUN | fields, steps, CONSOLE)
    labels = [each["text"]["text"] for each in list_buttons({"blocks": post.blocks})]
    assert (words in show(post), labels) == (True, [button] if button else [])


def test_question_lists_its_options_once_and_fits_an_edit():
    choices = (Choice("1", "Red"), Choice("2", "Blue"))
    question = Question(name="q", kind=DialogKind.QUESTION, text="<a>" * 900, choices=choices)
    post = posts.write_question(RUN, 1, question, CONSOLE, user="U1")
    assert (post.text, "Red" in show(post), len(list_buttons({"blocks": post.blocks}))) == (
        "<@U1> I have a question.",
        False,
        2,
    )
    edited = posts.remove_buttons(post, "Ann answered.")
    assert (2_900 < len(escape(edited.blocks[1]["text"]["text"])) <= 3_000, edited.tag) == (True, post.tag)


@pytest.mark.parametrize(
    "fields", [{"text": "Why?", "free": True}, {"text": "x" * 4_000}], ids=["free text", "only in the console"]
)
def test_closed_question_no_longer_says_how_to_answer(fields):
    post = posts.write_question(RUN, 1, Question(name="q", kind=DialogKind.QUESTION, **fields), CONSOLE, user="U1")
    footer = show(posts.remove_buttons(post, "Ann answered.")).splitlines()[-1]
    assert footer == f"<@U1> · <{CONSOLE}/console/#/sessions/ses_1|Console>"


FINDINGS = " ".join(["The cause is a race."] * 20)


@pytest.mark.parametrize(
    ("messages", "shown"),
    [
        ([], []),
        (["Let me look.", "I need to migrate."], ["I need to migrate."]),
        (["Let me look.", FINDINGS, "One question."], [f"{FINDINGS}\n\nOne question."]),
        (["<!channel>"], ["&lt;\u200b!channel>"]),
    ],
)
def test_explanation_has_the_last_message_and_the_long_ones(messages, shown):
    assert list_markdown(posts.write_explanation(RUN, 1, messages, CONSOLE)) == shown


def test_long_explanation_has_marks_that_no_answer_refers_to():
    tags = [each.tag for each in posts.write_explanation(RUN, 2, ["word " * 3_000], CONSOLE)]
    assert len(set(tags)) == 2
    thread = [Message(timestamp="9.0", bot="B1", tags=[each]) for each in ("oah:run_1:q1", *tags)]
    assert posts.find_question_before(thread, Message(timestamp="10.0"), APP)[1:] == ("run_1", 1)


def test_cut_question_and_fixed_field_say_what_to_do():
    question = Question(name="q", kind=DialogKind.PERMISSION, text="x" * 4_000)
    assert "read it in the console" in show(posts.write_question(RUN, 1, question, CONSOLE))
    assert "in a new thread" in show(posts.write_refusal("1.0", Conflict("fixed", code="session_field_fixed")))


@pytest.mark.parametrize(
    ("tags", "question"),
    [
        (["oah:run_1:q3"], ("run_1", 3)),
        (["oah:run_1:q3", "oah:run_2:start", "oah:run_3:q1"], ("run_3", 1)),
        (["oah:run_1:q3", "oah:run_1:2027-01-04T10:00:00Z"], None),
        (["other app"], None),
        (["later"], None),
    ],
)
def test_answer_belongs_to_the_last_question_that_its_writer_could_see(tags, question):
    special = {
        "other app": Message(timestamp="1.0", bot="B2", tags=["oah:run_1:q3"]),
        "later": Message(timestamp="11.0", bot="B1", tags=["oah:run_1:q3"]),
    }
    messages = [special.get(each) or Message(timestamp="9.0", bot="B1", tags=[each]) for each in tags]
    found = posts.find_question_before(messages, Message(timestamp="10.0"), APP)
    assert (found and found[1:]) == question
