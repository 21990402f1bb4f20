"""Refusals and advice for the sessions that a key names."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from oah.core.model.dispatch.lane import Lane
from oah.core.model.runs.run import RunError
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.sessions.keys import advise_rewind, find_missing_restriction
from oah.core.specs.session import SessionSpec

RULES = AdmissionRules(default_permissions={"coder": "ask"})
SESSION = Session("ses_1", "default", Lane("default", "coder"), SessionState.OPEN, datetime(2026, 1, 1, tzinfo=UTC))
NARROW_AND_WIDE = [
    ("permissions", "read_only", "all"),
    ("permissions", "plan", None),
    ("allowed_hosts", [], None),
    ("allowed_hosts", ["a.example.test"], ["*.example.test"]),
    ("env", {"TOKEN": ""}, {"TOKEN": {"secret": "production"}}),
    ("mcp_servers", {}, {"notes": {"command": "notes"}}),
    ("project_config", "none", None),
    ("project_config", "none", "trusted_branch"),
    ("max_memory_bytes", 2**20, 2**30),
    ("max_processes", 5, None),
    ("messages_from", "related", None),
]


def explain(name, requested, own):
    stored = {"env": own} if name == "env" else {"options": {} if own is None else {name: own}}
    return find_missing_restriction(SessionSpec.parse({name: requested}), RULES, replace(SESSION, **stored))


@pytest.mark.parametrize(("name", "narrow", "wide"), NARROW_AND_WIDE)
def test_only_a_session_with_more_rights_than_requested_is_refused(name, narrow, wide):
    assert explain(name, narrow, wide).message.endswith(f"request's {name}")
    assert explain(name, narrow, narrow) is None
    assert explain(name, wide, narrow) is None


@pytest.mark.parametrize(
    ("code", "fields", "is_advised"),
    [
        ("provider_error", {"key": "ticket-7"}, True),
        ("provider_error", {}, False),
        ("provider_error", {"key": "ticket-7", "cwd": "/srv"}, False),
        ("provider_rate_limit", {"key": "ticket-7"}, False),
    ],
)
def test_error_names_the_rewind_only_where_it_helps(code, fields, is_advised):
    error = advise_rewind(RunError(code, "refused"), replace(SESSION, **fields))
    assert ("oah session fork ses_1 --rewind" in error.message) == is_advised
