"""Probe the protections that a worker can enforce on this host."""

import os

from oah.adapters.agents.host.sandbox.mechanisms import can_nest_sandbox
from oah.bootstrap.isolation.sandbox import build_sandbox, find_isolation_gap
from oah.core.model.fleet.protection import Protection
from oah.errors import InvalidRequest
from oah.settings import Settings


def probe_protection(settings: Settings, *, serves_own_sandbox: bool) -> Protection:
    """Probe this host. `serves_own_sandbox` means that one of the worker's agent programs has a sandbox of its own."""
    section = settings.worker
    sandbox = build_sandbox(settings)
    mechanism = None if sandbox is None else sandbox.mechanism
    gap = find_isolation_gap(settings)
    return Protection(
        isolation=mechanism,
        gap=None if gap is None else f"{gap[0]} (hint: {gap[1]})",
        allowed_hosts=sandbox is not None and sandbox.has_namespaces,
        agent_sandbox=can_nest_sandbox(mechanism, section.agent_uid, section.agent_gid) if serves_own_sandbox else None,
        private_processes=sandbox is not None and sandbox.hides_processes,
        single_use=section.single_use,
    )


def require_private_credentials(settings: Settings) -> None:
    """Raise InvalidRequest if the agent of a single-use worker could read the worker's credentials."""
    section = settings.worker
    if not section.single_use or section.has_agent_user(os.geteuid()):
        return
    if gap := find_isolation_gap(settings):
        problem, fix = gap
        raise InvalidRequest(
            f"a single-use worker that shares its user with agents needs isolation, but {problem}",
            code="isolation_unavailable",
            hint=f"set OAH_WORKER__AGENT_UID, or {fix}",
        )
