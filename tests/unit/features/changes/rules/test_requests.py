"""The repositories, branches, options and cost ceiling that follow from a request for a change."""

import pytest

from oah.core.model.changes.change import CHANGE_METADATA_KEY, Ceiling, Change, RunOrigin, StartRequest
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.runs.retry import UNATTENDED_RETRIES
from oah.errors import InvalidRequest
from oah.features.changes.rules.requests import (
    build_run_fields,
    find_ceiling,
    inherit,
    keep_for_later,
    name_branch,
    select_repositories,
)

NAMES = ("web", "svc-b", "svc-a")


def request(session=None, run=None):
    return StartRequest(workspace_id="default", name="py313", session=session or {}, run=run or {}, by="local")


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [(["svc-*"], ["svc-a", "svc-b"]), (["web", "svc-a", "*-a"], ["svc-a", "web"]), (["*"], sorted(NAMES))],
)
def test_each_matching_repository_is_selected_once(patterns, expected):
    assert select_repositories(patterns, NAMES) == expected


def test_pattern_without_a_match_is_refused_unless_the_selection_is_lenient():
    with pytest.raises(InvalidRequest, match="'SVC-a'") as refused:
        select_repositories(["web", "SVC-a"], NAMES)
    assert (refused.value.code, refused.value.hint) == ("unknown_repository", "known: svc-a, svc-b, web")
    assert select_repositories(["web", "SVC-a"], NAMES, strict=False) == ["web"]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, {"agent": "coder", "model": "large", "permissions": "ask", "repository": {"base": "main"}}),
        (
            {"agent": "coder", "repository": {"check": "true"}},
            {"agent": "coder", "model": "large", "permissions": "ask", "repository": {"base": "main", "check": "true"}},
        ),
        ({"agent": "other"}, {"agent": "other", "permissions": "ask", "repository": {"base": "main"}}),
        ({"agent": "shell"}, {"agent": "shell", "repository": {"base": "main"}}),
    ],
)
def test_later_start_inherits_the_options_that_suit_its_agent(given, expected):
    earlier = {"agent": "coder", "model": "large", "permissions": "ask", "repository": {"base": "main"}}
    change = Change(workspace_id="default", name="py313", session=earlier, run={"max_cost_usd": 2})
    rules = AdmissionRules(agent_options={"shell": frozenset()})
    assert inherit(change, given, {"input": "again"}, rules) == (expected, {"max_cost_usd": 2, "input": "again"})


def test_request_to_publish_is_not_inherited():
    assert keep_for_later(request(run={"input": "go", "publish": {}, "max_tokens": 9})).run == {"max_tokens": 9}


@pytest.mark.parametrize(
    ("requested", "stored", "number", "expected"),
    [
        (None, None, 1, "py313"),
        (None, "bots/{session}", 2, "bots/py313-2"),
        ("mine/{session}", "bots/{session}", 1, "mine/py313"),
    ],
)
def test_branch_is_named_after_the_change(requested, stored, number, expected):
    assert name_branch(request({"repository": {"branch": requested}}), {"branch": stored}, number) == expected


@pytest.mark.parametrize(
    ("run", "is_script", "expected"),
    [
        ({"max_cost_usd": 2}, False, {"class": "background", **UNATTENDED_RETRIES, "max_cost_usd": 2}),
        ({"max_cost_usd": 2, "max_retries": 0}, True, {"class": "background", "max_retries": 0}),
        ({"class": "interactive"}, True, {"class": "interactive", **UNATTENDED_RETRIES}),
    ],
)
def test_run_gets_the_defaults_for_unattended_work(run, is_script, expected):
    fields = build_run_fields({**run, "metadata": {"ticket": 7}}, is_script=is_script, origin=RunOrigin.SCHEDULE)
    assert fields == {**expected, "metadata": {"ticket": 7, CHANGE_METADATA_KEY: {"scheduled": True}}}


@pytest.mark.parametrize(
    ("limits", "is_script", "watch_limits", "run", "repairs"),
    [
        ({"max_cost_usd": 2}, False, None, 2, 0),
        ({"max_cost_usd": 2}, False, {"max_cost_usd": 1}, 2, 3),
        ({"max_cost_usd": 2}, True, {}, 0, 6),
        ({}, False, {}, None, None),
    ],
)
def test_ceiling_includes_the_repairs_that_can_follow(limits, is_script, watch_limits, run, repairs):
    assert find_ceiling(limits, is_script=is_script, watch_limits=watch_limits) == Ceiling(run=run, repairs=repairs)
