"""Which agents may watch a repository, what their operator is warned of, and which webhooks are believed."""

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.providers.provider_rules import ProviderKind, ProviderRules
from oah.core.model.sessions.session import Session, SessionState
from oah.core.options import AUTOMATIC_REVIEW
from oah.core.policy.access.admission import AdmissionRules
from oah.errors import InvalidRequest
from oah.features.watches.rules.setup import describe_withheld, list_risks, require_model, restrict_to_review
from tests.support.samples.watch_views import NOW

CLOUD = ProviderKind(name="cloud", selector="USE_CLOUD", credentials=("CLOUD_KEY",))
RULES = AdmissionRules(
    agent_options={
        "coder": frozenset({"permissions=all", "project_config"}),
        "simple": frozenset(),
        "shell": frozenset(),
    },
    providers={"coder": ProviderRules(keys=("KEY", "TOKEN"), kinds=(CLOUD,)), "simple": ProviderRules(keys=("KEY",))},
)
BOUND = {"secret": "BOUND"}


def test_agent_without_a_model_cannot_take_text_from_a_forge():
    require_model("coder", RULES)
    require_model("unknown", RULES)
    with pytest.raises(InvalidRequest, match="'shell'") as refused:
        require_model("shell", RULES)
    assert refused.value.code == "cannot_watch"
    assert "--agent" in refused.value.hint


@pytest.mark.parametrize(
    ("changes", "remedy"),
    [
        ({}, None),
        ({"env": {}}, "--origin"),
        ({"env": {"KEY": "plain"}}, "--origin"),
        ({"env": {"KEY": BOUND, "TOKEN": {"secret": "UNBOUND"}}}, "--origin"),
        ({"env": {"USE_CLOUD": "1", "CLOUD_KEY": BOUND}}, None),
        ({"env": {"USE_CLOUD": "1", "CLOUD_KEY": "plain", "KEY": BOUND}}, "--origin"),
        ({"agent": "unknown", "project_config": "none"}, "--origin"),
        ({"allowed_hosts": None}, "--allow-host"),
        ({"allowed_hosts": None, "limits_hosts": True}, None),
        ({"permissions": "edit"}, None),
        ({"permissions": "ask"}, "--permissions"),
        ({"permissions": None}, "--permissions"),
        ({"permissions": None, "agent": "simple", "project_config": "checkout"}, None),
        ({"agent": "simple"}, "--project-config"),
    ],
    ids=str,
)
def test_each_risk_has_one_warning_with_its_remedy(changes, remedy):
    options = {"allowed_hosts": [], "permissions": "all", **changes}
    lane, env = Lane("default", options.pop("agent", "coder")), options.pop("env", {"KEY": BOUND})
    limits_hosts = options.pop("limits_hosts", False)
    session = Session("s", "default", lane, SessionState.OPEN, NOW, env=env, options=options)
    risks = list_risks(session, RULES, bound_secrets={"BOUND"}, limits_hosts=limits_hosts)
    assert [remedy in each for each in risks] == ([True] if remedy else [])


def watched_session(agent="coder", env=None, **options):
    return Session(
        "s", "default", Lane("default", agent), SessionState.OPEN, NOW, env=env or {"KEY": BOUND}, options=options
    )


@pytest.mark.parametrize(
    ("session", "remedy"),
    [
        (watched_session("simple"), "oah agent list"),
        (watched_session(project_config="checkout"), "--project-config trusted_branch"),
        (watched_session(env={"KEY": {"secret": "UNBOUND"}}), "--origin"),
    ],
)
def test_automatic_review_needs_a_bound_key_and_an_agent_that_ignores_the_checkout(session, remedy):
    with pytest.raises(InvalidRequest, match="automatic reviews") as refused:
        restrict_to_review(session, RULES, bound_secrets={"BOUND"})
    assert refused.value.code == "cannot_watch"
    assert remedy in refused.value.hint


def test_automatic_review_gets_no_readable_credential():
    readable = {"NPM_TOKEN": "plain", "DEPLOY": {"secret": "UNBOUND"}}
    servers = {
        "docs": {"url": "https://docs.example.test"},
        "a": {"url": "https://a.example.test", "headers": {"Authorization": "plain"}},
        "b": {"command": "b", "env": {"NAME": "plain"}},
        "c": {"url": "https://user:password@c.example.test"},
        "d": {"command": "d", "args": ["postgresql://user:password@d.example.test"]},
    }
    session = watched_session(env={"KEY": BOUND, "LANG": "C", **readable}, mcp_servers=servers)
    review = restrict_to_review(session, RULES, bound_secrets={"BOUND"})
    assert review.env == {"KEY": BOUND, "LANG": "C"}
    assert review.options == {
        "project_config": "trusted_branch",
        AUTOMATIC_REVIEW: True,
        "mcp_servers": {"docs": servers["docs"]},
    }
    assert "without DEPLOY, NPM_TOKEN, the MCP server a, the MCP server b," in describe_withheld(session, review)[0]
    assert describe_withheld(review, review) == []
