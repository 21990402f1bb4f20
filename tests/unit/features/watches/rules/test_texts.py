"""Which facts and which next step OAH's reply and status comment show."""

import re
from dataclasses import replace

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.model.runs.question import question_from_dict
from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import MERGED, REOPENED, OpenQuestion, Review, RunResult, Thread, Unfinished
from oah.features.watches.rules.texts import digest_status, drop_numbers, write_reply, write_status
from tests.support.samples.watch_views import BUSY, IDLE, ISSUE, LIVE, NOW, PULL, issue, own, view

URL = "https://a.test/pulls/2"
COMMIT = "0123456789abcdef"
REVIEW = {"review": Review("v", "h1")}
STOPPED = {"stopped_at": NOW}
FAILED = replace(IDLE, failure="check_failed\nthe output")
MISSING_BASE = {"status": RunStatus.FAILED, "error": "repository_ref_not_found: no branch mian", "pushed": None}
UNPUSHED = replace(IDLE, unpushed=True)
ASKING = replace(BUSY, question=OpenQuestion("r", 1, question_from_dict({"text": "May I?"})))


def reply(thread=None, **fields):
    """Return the paragraphs of the comment about a run, which by default has completed and pushed."""
    result = RunResult(**{"status": RunStatus.COMPLETED, "reply": "Done", "pushed": COMMIT, **fields})
    return write_reply(Thread(**{"ref": PULL, **(thread or {})}), result).split("\n\n")


def list_commands(text):
    return re.findall(r"`(/oah[^`]*|oah session diff \w+)`", text)


def list_facts(state):
    return write_status(state).partition("\n")[0].split(" · ")


def list_details(state):
    return write_status(state).split("\n\n")[1:]


@pytest.mark.parametrize(
    ("thread", "fields", "facts"),
    [
        ({}, {}, ["0123456789ab"]),
        ({}, {"changed_files": 1, "pushed_files": "`a`, `@b`"}, ["0123456789ab", "`a`", "`@b`"]),
        (REVIEW, {"pushed": None, "changed_files": 1}, ["Nothing", "1 file", "review"]),
        ({}, {"pushed": None, "changed_files": 2}, ["Nothing"]),
        (REVIEW, {"pushed": None, "changed_files": 2}, ["Nothing", "2 files", "review"]),
        (REVIEW, {"pushed": None}, ["Nothing"]),
    ],
)
def test_reply_says_what_was_pushed(thread, fields, facts):
    text, pushed, *_ = reply(thread, **fields)
    assert (text, re.findall(r"Nothing|review|\d+ files?|0\w+|`.*?`", pushed)) == ("Done", facts)


@pytest.mark.parametrize(
    ("thread", "fields", "offered"),
    [
        ({}, {}, []),
        ({}, {"pushed": None}, ["/oah"]),
        ({"ended": MERGED}, {"pushed": None}, []),
        ({}, {"status": RunStatus.FAILED}, ["/oah retry", "/oah"]),
        ({}, MISSING_BASE, ["/oah retry", "/oah"]),
        ({"ref": ISSUE}, MISSING_BASE, ["/oah base BRANCH", "/oah retry", "/oah"]),
    ],
)
def test_reply_offers_the_commands_that_continue_the_work(thread, fields, offered):
    assert list_commands(" ".join(reply(thread, **fields))) == offered


def test_missing_reply_is_mentioned_only_for_a_completed_run_without_other_messages():
    assert "no reply" in reply(reply="")[0]
    assert reply(reply="", earlier=("Found it",))[1:] == ["Found it", "</details>", reply()[-1]]
    assert reply(reply="", status=RunStatus.FAILED) == reply(status=RunStatus.FAILED)[1:]


@pytest.mark.parametrize(
    ("error", "shown"),
    [("", "cancelled"), ("check_failed: no", "check_failed: no"), ("setup_failed: no", "setup_failed: no")],
)
def test_error_is_fenced_and_a_failed_setup_gets_a_hint(error, shown):
    parts = reply(status=RunStatus.CANCELLED, error=error)
    assert f"```\n{shown}\n```" in parts
    assert any("--setup-host" in each for each in parts) == error.startswith("setup_failed")


@pytest.mark.parametrize(("length", "lines"), [(2_000, 3), (2_001, 4)])
def test_long_error_is_cut_with_a_note(length, lines):
    [block] = (each for each in reply(status=RunStatus.FAILED, error="%" * length) if "%" in each)
    assert (block.count("%"), len(block.splitlines())) == (2_000, lines)


def test_reply_has_ten_warnings_and_ten_distinct_omissions():
    texts = [f"text{number}" for number in range(11)]
    assert "\n".join(("```", *texts[:10], "```")) in reply(warnings=texts)
    assert f"```\n{'x' * 500}\n```" in reply(warnings=["x" * 600])
    assert reply({"omissions": (texts[0], *texts)})[:-1] == ["Done", *texts[:10]]


@pytest.mark.parametrize(("ref", "url", "links"), [(ISSUE, URL, True), (ISSUE, None, False), (PULL, URL, False)])
def test_only_an_issue_links_to_the_pull_request(ref, url, links):
    status = list_details(view(ref, thread=LIVE, session=replace(IDLE, pull_request_url=url)))
    for added in (reply({"ref": ref}, pull_request_url=url)[2:], status[:-1]):
        assert [URL in each for each in added] == ([True] if links else [])


@pytest.mark.parametrize(
    ("state", "word", "offered"),
    [
        (own(session=BUSY), "working", ["/oah stop"]),
        (own(session=replace(BUSY, wait="paused")), "waiting", ["/oah stop"]),
        (own(session=ASKING), "answer", []),
        (own(thread=REVIEW, reviewer=BUSY), "working", ["/oah stop"]),
        (own(thread=REVIEW | {"ended": "x"}, reviewer=BUSY), "working", ["/oah stop", "/oah"]),
        (own(thread=STOPPED), "stopped", ["/oah retry", "/oah"]),
        (own(session=FAILED), "failed", ["/oah retry", "/oah"]),
        (own(thread={"stalled": True}), "person", ["/oah"]),
        (own(), "review", []),
        (issue(session=replace(IDLE, pull_request_url=URL)), "review", []),
        (issue(), "idle", ["/oah"]),
        (own(thread={"own": False}, session=replace(IDLE, pull_request_url=URL)), "idle", ["/oah"]),
        (own(thread={"ended": MERGED}, item={"state": "merged"}), "done", []),
        (
            issue(thread={"ended": "x"}, item={"state": "closed"}, linked=Thread(ref=PULL, ended=MERGED, **LIVE)),
            "done",
            [],
        ),
        (issue(thread={"ended": "x"}, item={"state": "closed"}, linked=Thread(ref=PULL, **LIVE)), "stopped", []),
        (issue(thread={"ended": "the label was removed"}), "label", ["/oah"]),
        (own(thread={"ended": REOPENED}), "idle", ["/oah"]),
    ],
)
def test_status_names_the_state_and_offers_the_commands_that_fit(state, word, offered):
    assert word in re.findall(r"\w+", list_facts(state)[0])
    assert list_commands(write_status(state)) == offered


def test_states_that_need_different_advice_have_different_texts():
    assert "review" in list_details(own(thread=REVIEW, reviewer=BUSY))[0]
    assert "pushes" in list_details(own(session=BUSY))[0]
    assert list_details(own(thread={"ended": REOPENED})) != list_details(own(thread={"ended": "x"}))
    assert list_facts(own(session=ASKING)) != list_facts(own(session=replace(BUSY, wait="paused")))


@pytest.mark.parametrize(
    ("state", "facts"),
    [
        (issue(), []),
        (issue(session=replace(IDLE, base="next")), ["base `next`"]),
        (own(session=replace(IDLE, base="next")), ["base `main`"]),
        (issue(session=replace(IDLE, usage=Usage(input_tokens=1_000, output_tokens=5))), ["1,005 tokens"]),
        (issue(session=replace(IDLE, usage=Usage(input_tokens=1_000, cost_usd=0))), ["0.00 USD"]),
    ],
)
def test_status_has_the_known_cost_and_base(state, facts):
    assert list_facts(state)[1:-1] == facts


@pytest.mark.parametrize(("thread", "session_id"), [({}, "s"), (REVIEW, "v")])
def test_status_links_to_the_working_session(thread, session_id):
    link = list_facts(own(thread=thread, console_url="https://oah.test/"))[-1]
    assert link.endswith(f"(https://oah.test/console/#/sessions/{session_id})")
    assert "sessions/" not in write_status(view())


@pytest.mark.parametrize(
    ("state", "quoted"),
    [
        (own(), None),
        (own(session=replace(FAILED, busy=True)), None),
        (own(session=replace(BUSY, wait="paused")), "paused"),
        (own(thread=REVIEW, reviewer=replace(BUSY, wait="paused")), "paused"),
        (own(session=FAILED), "check_failed\nthe output"),
        (own(thread={"unfinished": Unfinished((), "failed")}, session=replace(IDLE, failure="one\ntwo\nthree")), "one"),
    ],
)
def test_status_quotes_the_obstacle_unless_the_reply_has_it(state, quoted):
    assert list_details(state)[-2:-1] == ([f"```\n{quoted}\n```"] if quoted else [])


@pytest.mark.parametrize(("run_id", "place"), [("r", "below"), ("other", "console")])
def test_status_says_where_to_answer_a_question(run_id, place):
    advice, question = list_details(own(thread={"run_id": run_id}, session=ASKING))
    assert (place in advice, question) == (True, "```\nMay I?\n```")


@pytest.mark.parametrize(
    ("thread", "session", "offered"),
    [
        (STOPPED, UNPUSHED, [["oah session diff s"]]),
        ({"ended": "x"}, UNPUSHED, [["oah session diff s"]]),
        ({"ended": "x"}, replace(UNPUSHED, busy=True), []),
        ({}, UNPUSHED, []),
    ],
)
def test_status_points_to_unpushed_work_once_no_run_will_push_it(thread, session, offered):
    assert [
        list_commands(each) for each in list_details(own(thread=thread, session=session)) if "diff" in each
    ] == offered


def test_status_reports_a_dropped_comment():
    *others, notice = list_details(own(thread={"dropped_comments": True}))
    assert others == list_details(own()) and "refused" in notice


def test_waiting_review_edits_the_status_for_a_new_reason_but_not_a_new_count():
    waits = ("7 active", "12 active", "paused")
    first, second, third = (digest_status(own(thread=REVIEW, reviewer=replace(BUSY, wait=each))) for each in waits)
    assert first == second != third


def test_times_and_names_keep_their_digits():
    assert drop_numbers("(12) on gpu-2 until 2026-01-01T10:15") == "() on gpu-2 until 2026-01-01T10:15"


def test_new_cost_edits_the_status_of_an_idle_session():
    assert digest_status(own()) != digest_status(own(session=replace(IDLE, usage=Usage(cost_usd=1))))
