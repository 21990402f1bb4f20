"""What a child takes over from its parent."""

from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.admission import Rules
from oah.core.policy.sessions.inheritance import inherit_provider, limit_permissions
from oah.errors import Forbidden

LEVELS = frozenset(f"permissions={each}" for each in ("read_only", "ask", "edit", "all"))
RULES = Rules(
    agent_options={"asks": LEVELS | {"permissions=plan"}, "edits": LEVELS | {"instructions"}, "shell": frozenset()},
    default_permissions={"asks": "ask", "edits": "edit"},
    providers={"asks": ProviderRules(keys=("KEY",), endpoint="URL"), "edits": ProviderRules(keys=("OTHER",))},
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
        (session("edits"), {}),
    ],
)
def test_key_is_inherited_only_with_its_endpoint(child, added):
    parent = session(env={**PROVIDER, "TOKEN": {"secret": "token"}})
    assert inherit_provider(child, parent, RULES).env == child.env | added
