"""Which agents may watch a repository, what their operator is warned of, and which webhooks are believed."""

import hmac

import pytest

from oah.core.model.lane import Lane
from oah.core.model.provider_rules import ProviderKind, ProviderRules
from oah.core.model.session import Session, SessionState
from oah.core.policy.access.admission import Rules
from oah.core.policy.watches.setup import is_signed, list_risks, require_model
from oah.errors import InvalidRequest
from tests.support.watch_views import NOW

CLOUD = ProviderKind(name="cloud", selector="USE_CLOUD", credentials=("CLOUD_KEY",))
RULES = Rules(
    agent_options={
        "coder": frozenset({"permissions=all", "project_config"}),
        "simple": frozenset(),
        "shell": frozenset(),
    },
    providers={"coder": ProviderRules(keys=("KEY", "TOKEN"), kinds=(CLOUD,)), "simple": ProviderRules(keys=("KEY",))},
)
BOUND = {"secret": "BOUND"}
SIGNATURE = "sha256=" + hmac.digest(b"key", b"body", "sha256").hex()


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


@pytest.mark.parametrize(
    ("secret", "headers", "body", "is_believed"),
    [
        ("key\n", {"x-hub-signature-256": SIGNATURE}, b"body", True),
        ("key", {"x-hub-signature-256": SIGNATURE}, b"other", False),
        ("other", {"x-hub-signature-256": SIGNATURE}, b"body", False),
        ("key", {"x-gitlab-token": "key"}, b"body", True),
        ("clé", {"x-gitlab-token": "clé".encode().decode("latin-1")}, b"body", True),
        ("key", {"x-gitlab-token": "key\u20ac"}, b"body", False),
        ("key", {}, b"body", False),
        (" ", {"x-gitlab-token": ""}, b"body", False),
    ],
)
def test_webhook_must_prove_that_it_knows_the_secret(secret, headers, body, is_believed):
    assert is_signed(secret, headers, body) == is_believed
