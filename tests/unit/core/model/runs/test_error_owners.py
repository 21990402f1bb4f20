"""Test that each error code has one owner, and that outside faults get the code of their owner."""

import tomllib
from collections import Counter
from datetime import timedelta

import pytest

from oah.adapters.git.transport import GitTransport
from oah.core.dialogue.direct.claude import convert_result
from oah.core.model.providers.provider_error import classify_provider_error
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.runs import error_owners
from oah.core.model.runs.error_owners import FAULTS, Owner, get_fault
from oah.core.model.runs.run import RunError, RunStatus
from oah.core.policy.delegation.texts import describe_result
from oah.core.policy.runs.retry import UNATTENDED_RETRIES
from oah.errors import AgentError
from tests.support.samples.run_values import run_value
from tests.support.source import ROOT


def test_each_error_code_has_exactly_one_owner():
    """The error reference's test finds the codes in the source, and requires them in this guide."""
    documented = tomllib.loads((ROOT / "docs/generators/error_guide.toml").read_text())
    assert Counter(" ".join(error_owners._CODES.values()).split()) == Counter(documented.keys())


def test_profiles_own_code_is_the_tasks_and_a_missing_code_the_platforms():
    assert (get_fault("lint_failed").owner, get_fault(None).is_platform) == (Owner.TASK, True)


def test_unattended_runs_retry_the_released_codes():
    assert UNATTENDED_RETRIES["retry"]["on"] == [
        "repository_unreachable",
        "provider_unavailable",
        "provider_rate_limit",
    ]


@pytest.mark.parametrize(
    ("status", "fields", "text", "code", "is_counted"),
    [
        (
            400,
            {"api_error": "org_disabled_credential"},
            "Your ANTHROPIC_API_KEY belongs to a disabled organization · Update or unset the environment variable",
            "provider_authentication",
            True,
        ),
        (400, {"api_error_code": "organization_on_hold"}, "API Error: 400 Suspended.", "provider_authentication", True),
        (429, {"api_error": "usage_limit_reached"}, "Another wording", "provider_quota", True),
        (429, {}, "You've hit your 5-hour limit · resets 8:53am (UTC)", "provider_quota", True),
        (429, {}, "API Error: Request rejected (429) · Too many requests", "provider_rate_limit", True),
        (404, {}, "There's an issue with the selected model (x). It may not exist", "provider_error", False),
        (403, {"api_error": "request_forbidden"}, "API Error: 403 blocked by content policy", "provider_error", False),
        (400, {}, "Prompt is too long", "provider_context_too_long", False),
    ],
)
def test_results_of_claude_code_count_unless_the_task_caused_them(status, fields, text, code, is_counted):
    """Claude Code 2.1.358 reports these fields for the provider's errors."""
    error = convert_result({"is_error": True, "api_error_status": status, "result": text, **fields})
    assert classify_provider_error(text, status=error.code, kind=(error.data or {}).get("errorKind", "")) == code
    assert bool(FAULTS[code].circuit) is is_counted


@pytest.mark.parametrize(
    ("output", "code"),
    [
        ("remote: ERROR: Your SSH key has expired.", "repository_authentication"),
        ("ERROR: Permission to acme/app.git denied to deploy key", "repository_authentication"),
        ("ERROR: The key you are authenticating with has been marked as read only.", "repository_authentication"),
        ("ERROR: The `acme' organization has enabled or enforced SAML SSO.", "repository_authentication"),
        ("ERROR: Repository not found.", "repository_not_found"),
        ("ssh: connect to host git.example port 22: Connection refused", "repository_unreachable"),
        ("sh: 1: ssh: not found", "repository_failed"),
    ],
)
def test_refusal_of_an_ssh_server_is_about_the_credential(tmp_path, output, code):
    (tmp_path / "output").write_text(f"{output}\n")
    (tmp_path / "ssh").write_text(f"#!/bin/sh\ncat {tmp_path}/output >&2; exit 1\n")
    (tmp_path / "ssh").chmod(0o755)

    class Progress:
        def raise_if_stopped(self):
            """The run is never stopped."""

    url = "ssh://git@git.example/shop.git"
    git = GitTransport(
        repository=GitRepository(url=url),
        credential=lambda: None,
        progress=Progress(),
        private=tmp_path,
        search_path=f"{tmp_path}:/usr/bin:/bin",
        stall=timedelta(minutes=1),
    )
    with pytest.raises(AgentError) as caught:
        git.remote(tmp_path, "ls-remote", url)
    assert caught.value.code == code


@pytest.mark.parametrize("code", ["provider_error", "repository_failed"])
def test_catch_all_code_counts_against_no_circuit(code):
    assert FAULTS[code].circuit is None


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        ("run_timeout", "delegate to it again"),
        ("worker_lost", "delegate to it again"),
        ("provider_unavailable", "again later"),
        ("provider_quota", "would fail too"),
        ("provider_error", "once more"),
        ("secret_missing", "would fail again"),
    ],
)
def test_advice_to_a_lead_follows_the_owner(code, advice):
    assert advice in describe_result("parser", run_value(status=RunStatus.FAILED, error=RunError(code, "")))
