"""When a thread gets a session or a run, and what it records when they end."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.forges.forge import Labelling, Revision
from oah.core.model.runs.run import RunStatus
from oah.features.watches.model import (
    CLOSED,
    MERGED,
    REBASED,
    REOPENED,
    Description,
    Note,
    Proposal,
    Review,
    RunResult,
    SessionFacts,
    Thread,
    Unfinished,
)
from oah.features.watches.rules import texts
from oah.features.watches.rules.decision import decide, find_proposal, forget, list_failures, refuse
from oah.features.watches.rules.view import CloseSession, Record, Submit
from tests.support.samples.watch_views import (
    ANN,
    BUSY,
    EVE,
    IDLE,
    ISSUE,
    LIVE,
    NOW,
    PULL,
    RED,
    SECOND,
    SINCE,
    commands,
    comment,
    issue,
    labelled,
    own,
    record,
    settle,
    view,
)

GONE = SessionFacts()
RUNNING = Unfinished(("cause",), "running")
PROPOSAL = Proposal(session_id="new", branch="b", number=2, own=True, created=True)
LASTING = {
    "version": 4,
    "handled": ("old",),
    "outbox": (Note("due", "text"),),
    "posting_until": NOW + SECOND,
    "linked": 7,
    "base": "next",
    "approved": Description(title="Fix it", body="", attachments=(), asked_at=SINCE),
}
"""The fields of a thread that outlive its session."""
ENDED = {"session_id": "s", "ended": "the session was closed", "stalled": True, "automatic_turns": 3}


def list_notes(state):
    return [each.text for each in decide(state).thread.outbox]


def finished(status=RunStatus.COMPLETED, **fields):
    return replace(IDLE, run=RunResult(status=status, **fields))


def test_new_session_keeps_only_the_lasting_fields():
    state = view(comments=commands("go"), thread=LASTING | ENDED)
    causes = ("comment:1",)
    thread = Thread(ref=ISSUE, active=True, created=True, reports=True, unfinished=Unfinished(causes, "running"))
    thread = replace(thread, **LASTING | {"handled": ("old", *causes)})
    assert decide(state) == Submit(thread=thread, causes=causes, requests=state.requests, base="next")


@pytest.mark.parametrize("is_own", [False, True])
def test_new_session_on_a_pull_request_continues_it(is_own):
    state = view(PULL, commands("go"), ENDED | {"own": is_own})
    action = decide(state)
    assert (action.continues, action.requests, action.base, action.thread.own) == (2, state.requests, None, is_own)


@pytest.mark.parametrize(
    ("pull_request", "is_open", "expected"),
    [
        ({"session_id": "other"}, True, (2, "other", False)),
        ({"session_id": "other", "created": True}, True, (2, "other", True)),
        ({"session_id": "other", "ended": "x"}, True, (2, None, True)),
        ({"session_id": "s"}, True, (2, None, True)),
        ({"session_id": "other"}, False, (None, None, True)),
    ],
)
def test_issue_continues_its_open_pull_request_in_that_ones_live_session(pull_request, is_open, expected):
    linked = Thread(ref=PULL, **pull_request)
    state = view(comments=commands("go"), thread=ENDED, linked=linked, has_open_pull_request=is_open)
    action = decide(state)
    assert (action.continues, action.thread.session_id, action.thread.created) == expected
    assert (action.causes, action.requests) == (("comment:1",), state.requests)


@pytest.mark.parametrize(
    ("ended", "was_labelled", "item", "is_labelled"),
    [
        (REBASED, True, {}, True),
        (REBASED, False, {}, False),
        (REBASED, False, labelled(), True),
        ("x", True, {}, False),
    ],
)
def test_label_controls_the_next_session_only_after_a_change_of_base(ended, was_labelled, item, is_labelled):
    thread = {"session_id": "s", "ended": ended, "labelled": was_labelled, "base": "old"}
    action = decide(view(comments=commands("base next"), thread=thread, item=item))
    assert (action.thread.labelled, action.thread.base, action.base) == (is_labelled, "next", "next")


@pytest.mark.parametrize(("seconds", "starts"), [(3, True), (4, False)])
def test_outsiders_edit_is_approved_by_the_last_request_after_it(seconds, starts):
    action = decide(view(comments=commands("a", "b", "c"), revisions=[Revision(NOW + seconds * SECOND, EVE)]))
    assert isinstance(action, Submit) == starts
    assert [each.text for each in action.thread.outbox] == ([] if starts else [texts.EDITED])


@pytest.mark.parametrize(
    ("state", "starts"),
    [
        (view(comments=commands("retry")), False),
        (view(comments=commands("retry"), item={"has_label": True}), True),
        (view(comments=commands("retry"), thread=ENDED), True),
        (issue(commands("retry", "retry")), False),
        (issue(commands("retry", "go")), True),
        (own(commands("retry"), checks=[RED]), True),
        (issue(commands("retry"), session=replace(IDLE, unpushed=True)), True),
        (issue(commands("retry"), session=replace(IDLE, failure="no")), True),
        (issue(commands("retry"), linked=Thread(ref=PULL, unfinished=RUNNING, **LIVE)), True),
        (issue(commands("retry"), linked=Thread(ref=PULL, **LIVE)), False),
    ],
)
def test_retry_starts_a_run_only_if_something_is_unfinished(state, starts):
    assert list_notes(state) == ([] if starts else [texts.NOTHING_TO_RETRY])
    assert isinstance(decide(state), Submit) == starts


@pytest.mark.parametrize("command", ["go", "retry"])
def test_stop_holds_back_checks_until_a_writer_asks_for_work(command):
    stopped = {"stopped_at": SINCE}
    assert decide(own(thread=stopped, checks=[RED])) is None
    thread = decide(own(commands(command), stopped)).thread
    assert decide(replace(own(checks=[RED]), thread=thread)).failures == [RED]


def test_request_on_the_issue_lifts_the_stop_of_its_pull_request():
    sibling = Thread(ref=ISSUE, stopped_at=SINCE, lifted_stop=SINCE, **LIVE)
    assert decide(own(thread={"stopped_at": SINCE}, linked=sibling, checks=[RED])).failures == [RED]


def test_run_in_a_live_session_records_its_causes():
    state = issue(commands("go"), {"handled": ("old",), "labelled": True}, item={"has_label": True})
    causes = ("comment:1",)
    thread = replace(state.thread, handled=("old", *causes), reports=True, unfinished=Unfinished(causes, "running"))
    assert decide(state) == Submit(thread=thread, causes=causes, requests=state.requests, failures=[])


def test_review_is_an_ordinary_request_only_on_an_issue():
    assert decide(issue(commands("review"))).causes == ("comment:1",)
    assert decide(own(commands("go", "review"))).causes == ("comment:1",)


@pytest.mark.parametrize(
    "state",
    [
        own(commands("go"), {"run_id": "r"}, session=finished(RunStatus.RUNNING)),
        own(commands("go"), session=BUSY),
        own(commands("go"), {"outbox": (Note("review-r", "text"),)}),
    ],
)
def test_request_waits_for_the_run_and_for_a_review_to_be_posted(state):
    assert not isinstance(decide(state), Submit | Record)


@pytest.mark.parametrize(
    ("written", "reply_in"),
    [
        ([("/oah fix", "d1")], "d1"),
        ([("/oah fix", "d1"), ("/oah and this", "d1")], "d1"),
        ([("/oah fix", "d1"), ("/oah and this", "d2")], None),
        ([("Rename", "d1")], None),
    ],
)
def test_reply_goes_to_the_one_review_thread_that_has_all_commands(written, reply_in):
    comments = [comment(text, number, kind="line", discussion=place) for number, (text, place) in enumerate(written)]
    thread = decide(own(comments)).thread
    assert (thread.reply_in, thread.discussions) == (reply_in, {str(each.id): each.discussion for each in comments})


def test_each_check_and_conflict_of_a_commit_starts_one_run():
    conflicting = {"item": {"conflicts": True}, "checks": [RED]}
    handled = decide(own(thread={"conflict": ("h1", SINCE)}, **conflicting)).thread.handled
    assert decide(own(thread={"conflict": ("h1", SINCE), "handled": handled}, **conflicting)) is None
    lint = replace(RED, name="lint", finished_at=SINCE)
    assert list_failures(own(thread={"handled": handled}, checks=[RED, lint])) == [lint]
    state = own(thread={"conflict": ("h2", SINCE), "handled": handled}, item={"conflicts": True, "head": "h2"})
    assert decide(state).conflict


def test_conflict_is_forgotten_once_it_is_gone():
    state = own(thread={"conflict": ("h1", NOW)})
    assert decide(state) == record(state, conflict=None)


@pytest.mark.parametrize(
    ("state", "limit"),
    [
        (own(thread={"automatic_turns": 3}, checks=[RED]), "3"),
        (own([comment("No", kind="line")], {"review_turns": 10}), "10"),
    ],
)
def test_notice_names_the_limit_and_leaves_the_causes_unhandled(state, limit):
    thread = decide(state).thread
    [note] = thread.outbox
    assert limit in note.text.split()
    assert (thread.stalled, thread.handled) == (True, ())
    assert settle(replace(state, thread=thread))[1] == thread


def test_refused_run_can_be_retried():
    state = view(comments=commands("go"))
    thread = refuse(state.thread, decide(state), "no agent").thread
    assert thread.unfinished == Unfinished(("comment:1",), "failed")
    action, _ = settle(replace(view(comments=commands("go", "retry")), thread=thread))
    assert (action.causes, action.is_retry) == (("comment:1", "comment:2"), True)


@pytest.mark.parametrize(
    ("session", "before", "after"),
    [
        (IDLE, "running", None),
        (finished(), "running", None),
        (finished(), "stopped", "stopped"),
        (finished(RunStatus.CANCELLED), "running", "stopped"),
        (finished(RunStatus.FAILED), "running", "failed"),
        (finished(RunStatus.FAILED, reached_agent=False), "running", "undelivered"),
    ],
)
def test_result_decides_what_is_left_to_retry(session, before, after):
    thread = decide(own(thread={"run_id": "r", "unfinished": replace(RUNNING, state=before)}, session=session)).thread
    assert (thread.run_id, thread.unfinished) == (None, after and replace(RUNNING, state=after))


@pytest.mark.parametrize(
    ("ended", "session", "keys"),
    [
        (None, finished(), ["due", "reply-r"]),
        (None, IDLE, ["due"]),
        (MERGED, finished(reply="Done"), ["due", "reply-r"]),
        (MERGED, finished(RunStatus.CANCELLED), ["due"]),
    ],
)
def test_result_is_reported_unless_the_thread_has_ended_without_a_reply(ended, session, keys):
    state = own(thread={"run_id": "r", "ended": ended, "outbox": LASTING["outbox"]}, session=session)
    assert [each.key for each in decide(state).thread.outbox] == keys


def test_reviews_result_is_posted_on_its_commit_and_is_repeated_only_on_request():
    reviewer = finished(
        RunStatus.FAILED, reached_agent=False, reply='<line-comment path="a" line="1">No</line-comment>'
    )
    state = own(thread={"run_id": "r", "review": Review("v", "h0"), "unfinished": RUNNING}, reviewer=reviewer)
    thread = decide(state).thread
    assert [each.review.commit for each in thread.outbox] == ["h0"]
    assert thread.unfinished.state == "failed"


@pytest.mark.parametrize(
    ("ref", "thread", "changes"),
    [
        (ISSUE, {}, {"linked": 2}),
        (PULL, {}, {"linked": 1, "own": True}),
        (PULL, {"created": False}, {"linked": 1}),
        (PULL, {"created": False, "own": True}, {"linked": 1}),
    ],
)
def test_issue_and_pull_request_of_one_session_are_linked(ref, thread, changes):
    state = view(ref, thread=LIVE | thread, session=replace(IDLE, issue=1, pull_request_url="https://a.test/pulls/2"))
    assert settle(state) == (None, replace(state.thread, **changes))


@pytest.mark.parametrize(
    ("state", "subject"),
    [
        (issue(item={"state": "closed"}), "issue"),
        (own(thread={"conflict": ("h1", NOW)}, item={"state": "closed"}), CLOSED),
        (issue(thread={"labelled": True}), "label"),
        (issue(session=GONE), "session"),
    ],
)
def test_thread_records_why_it_has_ended(state, subject):
    action = decide(state)
    assert subject in action.thread.ended
    assert action == record(state, ended=action.thread.ended, conflict=None)


@pytest.mark.parametrize(
    ("thread", "session", "closes"),
    [({}, IDLE, True), ({"active": False}, IDLE, False), ({}, GONE, False), ({"session_id": None}, IDLE, False)],
)
def test_ended_thread_closes_its_open_session(thread, session, closes):
    assert (decide(issue(thread={"ended": "x", **thread}, session=session)) == CloseSession("s")) == closes


@pytest.mark.parametrize(
    ("thread", "state", "ended"),
    [
        ({"ended": CLOSED}, "open", REOPENED),
        ({"ended": CLOSED}, "merged", MERGED),
        ({"ended": REOPENED}, "closed", CLOSED),
        ({"ended": CLOSED}, "closed", None),
        ({"ended": "x"}, "open", None),
        ({"ended": CLOSED, "own": False}, "open", None),
        ({"ended": CLOSED, "created": False}, "open", None),
    ],
)
def test_own_pull_request_is_followed_through_a_reopening(thread, state, ended):
    found = own(thread={"active": False, **thread}, session=GONE, item={"state": state})
    assert decide(found) == (ended and record(found, active=True, ended=ended))


@pytest.mark.parametrize(
    ("ref", "branch", "number", "is_found"),
    [(PULL, "b", 2, True), (PULL, "b", 3, False), (PULL, "other", 2, False), (ISSUE, "b", 1, False)],
)
def test_proposal_must_have_the_pull_requests_number_and_branch(ref, branch, number, is_found):
    proposal = replace(PROPOSAL, number=number)
    assert find_proposal(view(ref, item={"branch": branch}).item, [proposal]) == (proposal if is_found else None)


@pytest.mark.parametrize(
    ("proposal", "thread", "fields"),
    [
        ({}, {}, {"created": True, "own": True, "reports": True}),
        ({"created": False}, {}, {"own": True}),
        ({"own": False}, {}, {"created": True, "reports": True}),
        ({"own": False}, {"own": True}, {"created": True, "own": True, "reports": True}),
        ({"own": False, "created": False}, {"own": True, "reports": True}, {"reports": True}),
        ({"created": False, "actor": "watch:shop:ann"}, {}, {"own": True, "reviewer": "ann"}),
        ({"created": False, "actor": "watch:shop:ann"}, ENDED, {"own": True}),
        ({"created": False, "actor": "watch:shop:ann", "own": False}, {}, {}),
    ],
)
def test_pull_request_of_an_open_session_is_adopted(proposal, thread, fields):
    state = view(PULL, thread=LASTING | thread, proposal=replace(PROPOSAL, **proposal))
    assert decide(state) == Record(Thread(ref=PULL, active=True, session_id="new", **LASTING, **fields))


KNOWN = {"session_id": "new", "ended": "x"}


@pytest.mark.parametrize(
    ("fields", "adopts"),
    [
        ({"item": {"from_fork": True}}, False),
        ({"thread": LIVE, "session": IDLE}, False),
        ({"thread": {"run_id": "r"}, "session": finished(RunStatus.RUNNING)}, False),
        ({"thread": KNOWN, "session": IDLE}, True),
        ({"thread": KNOWN, "session": GONE}, False),
        ({"item": {"state": "merged"}}, True),
        ({"item": {"state": "merged"}, "thread": KNOWN, "session": IDLE}, False),
        ({"item": {"state": "merged"}, "proposal": replace(PROPOSAL, created=False)}, False),
        ({"item": {"state": "merged"}, "thread": ENDED}, True),
    ],
)
def test_adoption_needs_a_free_thread_and_happens_once_after_the_end(fields, adopts):
    action = decide(view(PULL, **{"proposal": PROPOSAL, **fields}))
    assert action.thread.is_live if adopts else action is None


@pytest.mark.parametrize(
    ("updated_at", "conflicts", "starts"),
    [(SINCE - SECOND, True, False), (SINCE - SECOND, None, False), (SINCE - SECOND, False, True), (SINCE, True, True)],
)
def test_conflict_that_may_predate_watching_counts_as_handled(updated_at, conflicts, starts):
    item = {"updated_at": updated_at, "conflicts": conflicts}
    thread = decide(view(PULL, thread={"handled": ("old",)}, item=item, proposal=PROPOSAL)).thread
    assert "old" in thread.handled
    later = own(
        thread={"handled": thread.handled, "conflict": ("h1", NOW - timedelta(hours=1))}, item={"conflicts": True}
    )
    assert isinstance(decide(later), Submit) == starts


@pytest.mark.parametrize(
    ("state", "word"),
    [
        (view(PULL, commands("go"), item={"from_fork": True}), "forks"),
        (view(comments=commands("go"), item={"state": "closed"}), "issue 1 is closed"),
        (issue(commands("go"), {"ended": "x"}, session=GONE, item={"state": "closed"}), "issue 1 is closed"),
        (view(item={"body": "/oah go"}), "description"),
        (view(PULL, item=labelled()), "label"),
        (view(PULL, [comment("/oah go", author=EVE)], item=labelled()), "label"),
    ],
)
def test_writer_learns_why_a_request_is_not_served(state, word):
    thread = decide(state).thread
    [note] = thread.outbox
    assert word in note.text
    assert settle(replace(state, thread=thread))[1].outbox == (note,)


@pytest.mark.parametrize(
    ("state", "key"),
    [
        (view(item={"body": "> Try\n>\n```\n/oah go\n```"}), "description"),
        (view(comments=commands("go"), item={"body": "/oah go"}), "description"),
        (own(item=labelled()), "label:9"),
        (view(item={"assignment": Labelling(id=9, author=ANN, created_at=NOW)}, writers=frozenset()), "assignment:9"),
    ],
)
def test_redundant_or_foreign_request_is_dismissed_silently(state, key):
    assert decide(state) == record(state, handled=(key,))


@pytest.mark.parametrize(
    ("state", "retires"),
    [
        (issue(thread={"ended": "x"}, session=GONE), True),
        (issue(), False),
        (issue(thread={"ended": "x"}, session=SessionFacts(busy=True)), False),
        (issue(thread={"ended": "x", "created": False}, session=BUSY), True),
        (
            issue(thread={"ended": "x", "run_id": "r"}, session=SessionFacts(run=RunResult(status=RunStatus.RUNNING))),
            False,
        ),
        (issue(thread={"ended": "x"}, session=GONE, refused=frozenset({"status"})), False),
        (issue(thread={"ended": "x"}, session=GONE, linked=Thread(ref=PULL, **LIVE)), False),
        (issue(thread={"ended": "x"}, session=GONE, linked=Thread(ref=PULL, ended=MERGED, **LIVE)), True),
        (own(thread={"ended": "x"}, session=GONE, linked=Thread(ref=ISSUE, **LIVE)), True),
    ],
)
def test_thread_retires_once_nothing_can_change_its_status(state, retires):
    assert decide(state) == (record(state, active=False) if retires else None)


def test_deleted_item_keeps_only_its_handled_events():
    assert forget(Thread(ref=ISSUE, **LIVE, **LASTING)) == Record(Thread(ref=ISSUE, version=4, handled=("old",)))


@pytest.mark.parametrize(
    ("first", "second", "thread", "follower"),
    [
        ({}, {}, {}, "new"),
        ({"pushed_by": "run_3"}, {}, {}, "s"),
        ({"pushed_by": ""}, {"pushed_by": ""}, {}, "s"),
        ({}, {"number": 3}, {}, "s"),
        ({"created": True}, {}, {"created": True}, "s"),
        ({}, {}, {"run_id": "r"}, "s"),
        ({}, {}, {"session_id": "unpublished"}, "unpublished"),
    ],
)
def test_session_that_published_last_follows_the_pull_request(first, second, thread, follower):
    session = finished(RunStatus.RUNNING) if "run_id" in thread else IDLE
    state = view(PULL, thread=LIVE | {"session_id": "s", "created": False} | thread, session=session)
    own = replace(PROPOSAL, created=False, branch=state.item.branch)
    proposals = [
        replace(own, **{"session_id": "s", "pushed_by": "run_1"} | first),
        replace(own, **{"pushed_by": "run_2"} | second),
    ]
    action = decide(replace(state, proposal=find_proposal(state.item, proposals)))
    assert (action or state).thread.session_id == follower
