"""What a child takes over from its parent."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.provider_rules import ProviderKind, ProviderRules
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.delegation.child_fields import Parent, derive_delegate
from oah.core.policy.delegation.inheritance import (
    derive_session,
    follow_lead,
    inherit_provider,
    limit_permissions,
)
from oah.core.policy.providers.caller import EXPORTED_ENDPOINTS
from oah.core.policy.runs.children import ChildAllowlist
from oah.errors import Forbidden, InvalidRequest

LEVELS = frozenset(f"permissions={each}" for each in ("read_only", "ask", "edit", "all"))
RULES = AdmissionRules(
    agent_options={"asks": LEVELS | {"permissions=plan"}, "edits": LEVELS | {"instructions"}, "shell": frozenset()},
    default_permissions={"asks": "ask", "edits": "edit"},
    providers={
        "asks": ProviderRules(keys=("KEY",), endpoint="URL", kinds=(ProviderKind(name="cloud", selector="USE_CLOUD"),)),
        "edits": ProviderRules(keys=("OTHER",)),
    },
)
PROVIDER = {"KEY": {"secret": "key"}, "URL": "http://gateway.test"}
ARGUMENTS = {"OAH_AGENT_ARGS": "--never-ask"}


def session(agent="asks", env=None, **options):
    created = datetime(2026, 1, 1, tzinfo=UTC)
    return Session(
        "ses_1", "default", Lane("default", agent), SessionState.OPEN, created, env=env or {}, options=options
    )


@pytest.mark.parametrize(
    ("parent", "child", "level"),
    [
        (session(), session(), None),
        (session(), session("edits"), "ask"),
        (session(), session("shell"), None),
        (session("edits"), session("edits", permissions="edit"), "edit"),
        (session("shell"), session(env=ARGUMENTS, permissions="all"), "all"),
        (session(env=ARGUMENTS), session(permissions="all"), "all"),
    ],
)
def test_child_stays_within_the_effective_level(parent, child, level):
    assert limit_permissions(child, parent, RULES).options == ({"permissions": level} if level else {})


@pytest.mark.parametrize("child", [session(permissions="all"), session(permissions="edit"), session(env=ARGUMENTS)])
def test_parent_that_must_ask_cannot_create_a_child_that_need_not(child):
    with pytest.raises(Forbidden, match="'ask'") as refusal:
        limit_permissions(child, session(), RULES)
    assert refusal.value.code == "child_permissions"


@pytest.mark.parametrize(
    ("child", "added"),
    [
        (session(), PROVIDER),
        (session(env={"URL": PROVIDER["URL"]}), PROVIDER),
        (session(env={"URL": "http://other.test"}), {}),
        (session(env={"KEY": "own"}), {}),
        (session(env={"USE_CLOUD": "1"}), {}),
        (session("edits"), {}),
    ],
)
def test_key_is_inherited_only_with_its_endpoint(child, added):
    parent = session(env={**PROVIDER, "TOKEN": {"secret": "token"}})
    assert inherit_provider(child, parent, RULES).env == child.env | added


def derive(lead, agent):
    lead = replace(lead, options={**lead.options, "delegate_to": [agent]})
    parent = Parent(session=lead, run_id="r", reach=ChildAllowlist(), setup_hosts=(), rules=RULES)
    return derive_delegate(parent, "ses_2", {"lead": lead.id, "name": "a", "files": None}, agent=agent)


def test_leads_child_keeps_the_settings_that_fit_its_agent():
    shared = {"instructions": "Be brief.", "allowed_hosts": []}
    lead = session(
        env={**PROVIDER, "OTHER": "key"},
        model="small",
        permissions="plan",
        auto_publish="branch",
        delegate_to=["edits"],
        **shared,
    )
    same, other = derive(lead, "asks"), derive(lead, "edits")
    shared |= {"messages_from": "related", "delegated": same.options["delegated"]}
    assert (same.env, same.options) == (lead.env, {**shared, "model": "small", "permissions": "plan"})
    assert (other.env, other.options) == ({"OTHER": "key"}, {**shared, "permissions": "read_only"})
    assert "delegated" not in derive_session(same, "ses_3", by=None).options


def test_only_a_lead_that_never_asks_can_delegate_to_a_shell():
    assert "permissions" not in derive(session(permissions="all"), "shell").options
    with pytest.raises(Forbidden, match="cannot be limited") as refusal:
        derive(session(permissions="edit"), "shell")
    assert refusal.value.code == "child_permissions"


def test_child_shares_neither_files_nor_conversation_with_its_lead():
    private = dict.fromkeys(("cwd", "worktree", "home", "session_ref"), "of the lead")
    lead = replace(
        session(),
        **private,
        checkout=object(),
        labels={"team": "shop", "oah.watch": "1"},
        metadata={"ticket": 7, EXPORTED_ENDPOINTS: []},
    )
    child = derive(lead, "edits")
    assert {getattr(child, name) for name in (*private, "checkout")} == {None}
    assert (child.id, child.parent_run_id, child.actor, child.title) == ("ses_2", "r", "run:r", "a")
    assert (child.lane, child.wake) == (Lane("default", "edits"), "eager")
    assert (child.labels, child.metadata) == ({"team": "shop"}, {EXPORTED_ENDPOINTS: []})
    assert derive_session(child, "ses_3", by=None).parent_run_id is None


def test_child_gets_no_option_that_its_agent_lacks():
    lead = session(permissions="all", effort="high", instructions="Be brief.", mcp_servers={})
    assert derive(lead, "shell").options.keys() == {"delegated", "messages_from"}


@pytest.mark.parametrize(
    ("level", "agent", "change"),
    [("plan", "edits", {"permissions": "read_only"}), ("edit", "edits", {}), ("all", "shell", {})],
)
def test_child_follows_its_leads_current_level(level, agent, change):
    assert follow_lead(session(agent), session(permissions=level), RULES) == change


def test_child_loses_the_secrets_and_servers_that_its_lead_has_lost():
    lead = session(env={**PROVIDER, **ARGUMENTS}, permissions="ask", mcp_servers={"notes": {"command": "notes"}})
    child = derive(lead, "asks")
    assert follow_lead(child, lead, RULES) == {}
    changes = follow_lead(child, session(permissions="ask", max_processes=9), RULES)
    assert changes == {"env": {}, "mcp_servers": None, "max_processes": 9}


def test_arguments_do_not_lift_a_parents_explicit_level():
    parent = session(env=ARGUMENTS, permissions="ask")
    assert limit_permissions(parent, parent, RULES) == parent
    with pytest.raises(Forbidden):
        limit_permissions(session(permissions="all"), parent, RULES)


def test_child_with_another_agent_inherits_no_key():
    assert inherit_provider(session("edits"), session(env={"OTHER": "key"}), RULES).env == {}


def test_child_must_ignore_the_checkouts_configuration_if_its_lead_does():
    with pytest.raises(InvalidRequest, match="'edits' cannot ignore"):
        derive(session(project_config="none"), "edits")
