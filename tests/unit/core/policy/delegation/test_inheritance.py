"""What a child takes over from its parent."""

from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.provider_rules import ProviderKind, ProviderRules
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.admission import Rules
from oah.core.policy.delegation.inheritance import derive_child, derive_session, inherit_provider, limit_permissions
from oah.errors import Forbidden

LEVELS = frozenset(f"permissions={each}" for each in ("read_only", "ask", "edit", "all"))
RULES = Rules(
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
    assert limit_permissions(child, parent, RULES).options.get("permissions") == level


@pytest.mark.parametrize("child", [session(permissions="all"), session(permissions="edit"), session(env=ARGUMENTS)])
def test_parent_that_must_ask_cannot_create_a_child_that_need_not(child):
    with pytest.raises(Forbidden, match="'ask'"):
        limit_permissions(child, session(), RULES)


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
    return derive_child(
        lead, "ses_2", {"lead": lead.id, "name": "a", "files": None}, agent=agent, run_id="r", rules=RULES
    )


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
    with pytest.raises(Forbidden, match="cannot be limited"):
        derive(session(permissions="edit"), "shell")
