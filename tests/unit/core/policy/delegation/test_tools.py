"""The tools' definitions, and the rules for waits and merges."""

import json
from datetime import timedelta

import pytest

from oah.adapters.agents.profile_inheritance import read_builtin_profile
from oah.core.dialogue.launch import plan_launch
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import RunKind, RunStatus, StopReason
from oah.core.model.sessions.delegation import Child, ChildState
from oah.core.policy.delegation.texts import describe_patch, describe_result, is_worth_reporting, select_page
from oah.core.policy.delegation.tools import OFFER_TO_KEY, offer_to_lead, require_name
from oah.core.policy.delegation.waits import Deadlock, NothingToAwait, end_leads_wait, is_held, parse_limit
from oah.core.policy.monitoring.wait_reasons import WaitCode, WaitReason
from oah.errors import InvalidRequest
from tests.support.samples.breakers import session_value
from tests.support.samples.run_values import run_value

OFFER = offer_to_lead(["claude-code-direct", "codex-direct"])


@pytest.mark.parametrize("offer", [OFFER, OFFER_TO_KEY])
def test_tools_fit_in_700_tokens_of_three_bytes(offer):
    tools = json.dumps([each.describe() for each in offer.tools], separators=(",", ":"))
    assert len(tools + offer.instructions) <= 3 * 700


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"name": "a"}, "needs a text in 'task'"),
        ({"name": "a", "task": ["x"]}, "needs a text in 'task'"),
        ({"name": "a", "prompt": "x"}, "no argument 'prompt'"),
        ({"name": "a", "task": "x", "agent": "shell"}, "one of: claude-code-direct, codex-direct"),
    ],
)
def test_bad_arguments_are_explained(arguments, problem):
    with pytest.raises(InvalidRequest, match=problem):
        OFFER.tools[0].parse(arguments)


@pytest.mark.parametrize("name", ["lead", "all", "OAH", "two words", "-a", "a\n", "a" * 41])
def test_reserved_and_malformed_names_are_refused(name):
    with pytest.raises(InvalidRequest, match="not a valid name"):
        require_name(name)


@pytest.mark.parametrize(
    ("states", "end"),
    [
        ("", NothingToAwait()),
        ("idle", NothingToAwait()),
        ("idle waiting", Deadlock(("waiting",))),
        ("waiting working", None),
        ("waiting asking", None),
    ],
)
def test_lead_waits_while_a_child_can_make_progress(states, end):
    assert end_leads_wait({each: ChildState(each) for each in states.split()}) == end


@pytest.mark.parametrize(
    ("code", "data", "minutes", "expected"),
    [
        ("circuit_open", {}, 0, True),
        ("paused", {}, 0, True),
        ("budget_exhausted", {}, 0, True),
        ("session_held", {"until": None}, 0, True),
        ("session_held", {"until": "soon"}, 9, False),
        ("no_worker", {}, 0, False),
        ("no_worker", {}, 1, True),
        ("no_worker", {"new_workers": {"can_start": True}}, 9, False),
        ("no_free_slot", {}, 9, False),
    ],
)
def test_lead_hears_of_a_child_that_needs_more_than_a_slot(code, data, minutes, expected):
    assert is_held(WaitReason(WaitCode(code), "", data), waited=timedelta(minutes=minutes)) is expected


@pytest.mark.parametrize("seconds", ["0", "-1", "1.5", "86401", "soon", "\u0661", "9" * 5000])
def test_bad_limit_of_a_wait_is_explained(seconds):
    with pytest.raises(InvalidRequest, match="from 1 to 86400"):
        parse_limit(seconds)


@pytest.mark.parametrize(
    ("level", "claude", "codex"),
    [({}, False, "approve"), ({"permissions": "ask"}, False, "prompt"), ({"permissions": "edit"}, True, "approve")],
)
def test_apply_is_approved_only_where_edits_are(level, claude, codex):
    def plan(agent):
        options = {"delegate_to": [agent], "mcp_servers": {"oah": {"url": "http://127.0.0.1:1"}}, **level}
        return plan_launch(read_builtin_profile(agent).options, options, {}, mcp_file="mcp.json")

    assert any("apply" in each for each in plan("claude-code-direct").argv) == claude
    assert plan("codex-direct").config["mcp_servers"]["oah"]["tools"]["apply"]["approval_mode"] == codex


@pytest.mark.parametrize(
    ("fields", "is_news"),
    [
        ({}, True),
        ({"kind": RunKind.WAKE}, False),
        ({"kind": RunKind.WAKE, "result": "Done."}, True),
        ({"kind": RunKind.WAKE, "attempt": 2}, True),
        ({"kind": RunKind.WAKE, "report": RunReport(diff=DiffSummary(files=0))}, False),
        ({"kind": RunKind.WAKE, "report": RunReport(diff=DiffSummary(files=1))}, True),
        ({"kind": RunKind.WAKE, "status": RunStatus.FAILED}, True),
        ({"stop_reason": StopReason.PARENT, "parent_run_id": "reader"}, True),
        ({"stop_reason": StopReason.PARENT, "parent_run_id": "earlier"}, False),
    ],
)
def test_lead_gets_every_end_except_an_empty_wake_and_an_earlier_stop(fields, is_news):
    assert is_worth_reporting(run_value(**{"attempt": 1} | fields), "reader") is is_news


def test_long_reply_keeps_both_ends_and_its_pages_have_all_of_it():
    reply = f"Start {'x' * 45_000} verdict"
    shown = describe_result("review", run_value(status=RunStatus.COMPLETED, result=reply))
    assert ("Start x" in shown, 'wait(name="review", page="1")' in shown, shown.endswith("x verdict")) == (True,) * 3
    assert "".join(select_page(reply, page).partition("\n")[2] for page in "123") == reply
    for page in ("0", "4", "last"):
        with pytest.raises(InvalidRequest, match="from 1 to 3"):
            select_page(reply, page)


@pytest.mark.parametrize(("patch", "is_shown"), [(b"+x\n", True), (b"+x\n" * 5_000, False), (b"+x\xff\n", False)])
def test_key_always_gets_the_command_and_only_a_small_patch(patch, is_shown):
    child = Child(
        name="a", session=session_value("ses_1"), state=ChildState.IDLE, run=None, whole_change=None, applied=None
    )
    text = describe_patch(child, patch)
    assert ("oah session apply ses_1" in text, "+x" in text) == (True, is_shown)


@pytest.mark.parametrize("tool", OFFER.tools, ids=lambda tool: tool.name)
def test_claude_code_asks_only_about_apply(tool):
    options = {"delegate_to": ["shell"], "mcp_servers": {"oah": {"url": "http://127.0.0.1:1"}}}
    launch = plan_launch(read_builtin_profile("claude-code-direct").options, options, {}, mcp_file="mcp.json")
    assert (f"mcp__oah__{tool.name}" in str(launch.argv)) == (tool.name != "apply")
