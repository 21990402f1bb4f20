"""Each field of a child follows the rule that is declared for it."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fields import RUN_FIELDS, SESSION_FIELDS, ForChild
from oah.core.model.messaging.message import WakeMode
from oah.core.model.sessions.ancestors import read_ancestors
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.home import Worktree
from oah.core.options import SessionOptions
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.delegation.child_fields import RUN_LIMITS, SESSION_LIMITS, Parent, derive_child, derive_child_run
from oah.core.policy.runs.children import ChildAllowlist
from oah.core.specs.run import RunSpec
from oah.errors import Forbidden

SHOP = {"url": "https://git.test/shop.git", "secret": "git"}
LIMITS = {
    "permissions": "edit",
    "project_config": "none",
    "max_memory_bytes": 2**30,
    "max_processes": 50,
    "allowed_hosts": ["a.test", "b.test"],
}


def session(agent="coder", pool="default", **fields):
    options = {name: fields.pop(name) for name in SessionOptions.__optional_keys__ & fields.keys()}
    created = datetime(2026, 1, 1, tzinfo=UTC)
    return Session("ses_1", "default", Lane(pool, agent), SessionState.OPEN, created, options=options, **fields)


OWN = session(env={"TOKEN": {"secret": "git"}}, worktree=Worktree(repo="/src/app"), repository=SHOP, **LIMITS)


def derive(child, own=OWN):
    parent = Parent(
        session=own, run_id="run_1", reach=ChildAllowlist(), setup_hosts=["setup.test"], rules=AdmissionRules()
    )
    return derive_child(child, parent)


WIDER_SESSIONS = [
    ("agent", "shell", "child_agent"),
    ("pool", "far", "child_pool"),
    ("delegate_to", ["shell"], "child_agent"),
    ("wake", WakeMode.EAGER, "child_wake"),
    ("worktree", Worktree(repo="/src/other"), "child_worktree"),
    ("repository", SHOP | {"url": "https://git.test/other.git"}, "child_repository"),
    ("repository", SHOP | {"secret": "other"}, "child_repository"),
    ("repository", SHOP | {"setup_hosts": ["c.test"]}, "hosts_forbidden"),
    ("repository", SHOP | {"name": "s", "setup_hosts": ["c.test"], "overrides": ["setup_hosts"]}, "hosts_forbidden"),
    ("auto_publish", "branch", "child_repository"),
    ("permissions", "all", "child_permissions"),
    ("env", {"TOKEN": {"secret": "production"}}, "child_secret"),
    ("project_config", "checkout", "child_permissions"),
    ("max_memory_bytes", 2**30 + 1, "child_permissions"),
    ("max_processes", 51, "child_permissions"),
    ("allowed_hosts", ["c.test"], "hosts_forbidden"),
]
WIDER_RUNS = [
    ("parent_run_id", "run_2", "not_its_child"),
    ("publish", {}, "child_repository"),
    ("after", ["run_2"], "forbidden"),
    ("run_class", "interactive", "child_class"),
    ("run_class", "background", "child_class"),
    ("on_busy", "steer", "child_steer"),
]


@pytest.mark.parametrize(
    ("table", "limits", "tested"),
    [
        (SESSION_FIELDS, SESSION_LIMITS, {"cwd", *(case[0] for case in WIDER_SESSIONS)}),
        (RUN_FIELDS, RUN_LIMITS, {case[0] for case in WIDER_RUNS}),
    ],
)
def test_every_field_that_is_not_free_has_a_limit_and_a_case(table, limits, tested):
    assert {name for name, rule in table.items() if rule.child is not ForChild.FREE} == limits.keys() == tested


@pytest.mark.parametrize(("name", "value", "code"), WIDER_SESSIONS)
def test_session_with_more_access_is_refused(name, value, code):
    with pytest.raises(Forbidden) as refusal:
        derive(session(**{name: value}))
    assert refusal.value.code == code


@pytest.mark.parametrize("fields", [{"worktree": OWN.worktree}, {"repository": SHOP}])
def test_parent_without_a_repository_gives_none(fields):
    with pytest.raises(Forbidden):
        derive(session(**fields), session())


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("delegate_to", ["coder"]),
        ("worktree", Worktree(repo="/src/app", ref="topic")),
        ("repository", {"url": SHOP["url"]}),
        ("repository", SHOP | {"setup_hosts": ["a.test", "setup.test"]}),
        ("repository", SHOP | {"name": "shop", "setup_hosts": ["c.test"], "overrides": []}),
        ("permissions", "read_only"),
        ("env", {"OTHER": {"secret": "git"}, "PLAIN": "1"}),
        ("max_memory_bytes", 2**29),
        ("max_processes", 50),
        ("allowed_hosts", []),
    ],
)
def test_session_within_the_parents_access_is_kept(name, value):
    child = derive(session(**{name: value}))
    assert child.options.get(name, getattr(child, name, None)) == value


def test_omitted_limits_come_from_the_parent():
    child = derive(session())
    assert child.options == LIMITS | {"inherited_hosts": True}
    assert (child.parent_run_id, child.actor) == ("run_1", "run:run_1")


def test_child_with_a_cwd_records_its_ancestors():
    child = derive(session(cwd="/a"), replace(session(), id="ses_top"))
    grandchild = derive(session(cwd="/b"), child)
    assert read_ancestors(grandchild.options) == [{"id": "ses_1", "cwd": "/a"}, {"id": "ses_top", "cwd": None}]
    assert read_ancestors(derive(replace(grandchild, cwd=None), child).options) == []


@pytest.mark.parametrize(("name", "value", "code"), WIDER_RUNS)
def test_run_with_more_access_is_refused(name, value, code):
    with pytest.raises(Forbidden) as refusal:
        derive_child_run(RunSpec.parse({"input": "x", name.removeprefix("run_"): value}), "run_1")
    assert refusal.value.code == code


def test_child_run_is_a_subagent_of_its_parent():
    child = derive_child_run(RunSpec.parse({"input": "x", "on_busy": "interrupt"}), "run_1")
    assert (child.parent_run_id, child.effective_class, child.on_busy) == ("run_1", "subagent", "interrupt")
