"""Decide which credentials a session may use, when a push may replace commits, and what OAH writes about a change."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Collection, Iterable
from dataclasses import replace

from oah.core.model.repository import Checkout, CheckStatus, GitRepository
from oah.errors import Forbidden

_REMEMBERED_PUSHES = 20
_STATUS_LINE = re.compile(r"^\*\*OAH check:\*\* [^\r\n]*", re.MULTILINE)
_MAX_DESCRIPTION_CHARACTERS = 10_000


def check_credential_use(
    stored: Iterable[GitRepository], repository: GitRepository | None, agent_secrets: Collection[str]
) -> None:
    """Keep each stored repository's credential from agents and from other hosts. Raises Forbidden."""
    owners = [(secret, each) for each in stored for secret in each.secrets]
    misused = set(agent_secrets)
    if repository is not None:
        misused |= repository.secrets - {secret for secret, each in owners if _hosts(each) == _hosts(repository)}
    for secret, owner in owners:
        if secret in misused:
            raise Forbidden(
                f"secret {secret} belongs to repository {owner.name} and is sent only to {owner.address.origin}",
                code="secret_reserved",
                hint="store another secret for this purpose",
            )


def _hosts(repository: GitRepository) -> tuple[str, str]:
    return repository.address.origin, repository.web_address.origin


def remember_push(checkout: Checkout, commit: str, run_id: str) -> Checkout:
    """Record that a run is about to push a commit."""
    return replace(checkout, pushes=[*checkout.pushes, f"{commit} {run_id}"][-_REMEMBERED_PUSHES:])


def was_pushed_by(checkout: Checkout, commit: str, run_id: str) -> bool:
    """Return whether an attempt of the run set out to push a commit."""
    return f"{commit} {run_id}" in checkout.pushes


def may_replace(checkout: Checkout, remote: str, run_id: str, *, known_locally: bool, keeps_protected: bool) -> bool:
    """Return whether a push may drop the remote branch's head instead of merging it.

    OAH replaces only its own push: one by a lost attempt of this run, or one that the agent has amended or rebased.
    """
    runs = [each.split()[1] for each in checkout.pushes if each.split()[0] == remote]
    return keeps_protected and bool(runs) and (run_id in runs or known_locally)


def fix_prompt(command: str, output: str) -> str:
    """Ask the agent to fix a failed check."""
    failure = f"The check `{command}` failed. Its output ends with:\n\n```\n{output}\n```"
    return f"{failure}\n\nFix the cause, and do not weaken the check."


def subject(prompt: str) -> str:
    """Derive a commit subject from a prompt."""
    line = " ".join(prompt.strip().partition("\n")[0].split()) or "Apply the agent's changes"
    return line if len(line) <= 72 else textwrap.wrap(line, 69)[0] + "..."


def status_line(command: str | None, status: CheckStatus, commit: str) -> str:
    """State the check's result in one line of a pull request."""
    if not command:
        return "**OAH check:** none is configured, so this change is unchecked."
    result = {"passed": "passed", "failed": "**failed**", "not_run": "did not run"}[status]
    return f"**OAH check:** `{subject(command)}` {result} on {commit[:12]}."


def reports_failure(description: str) -> bool:
    """Return whether a description's status line says that the check failed."""
    return any("**failed**" in line for line in _STATUS_LINE.findall(description))


def describe_change(reply: str, session_id: str) -> str:
    """Build a description from the agent's reply. Quoting keeps it from imitating the status or a forge's commands."""
    quoted = "".join(f"> {line}\n" for line in reply.strip()[:_MAX_DESCRIPTION_CHARACTERS].splitlines())
    return f"{quoted}\nOAH session `{session_id}`".lstrip()


def with_status(description: str, status: str) -> str:
    """Set the status line, and keep the rest of a description that a person may have edited."""
    updated, found = _STATUS_LINE.subn(lambda _: status, description)
    return updated if found else f"{description}\n\n{status}"
