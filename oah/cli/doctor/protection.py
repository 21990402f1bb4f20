"""Report the protections that the deployment's workers can enforce on their own hosts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from oah.cli.doctor.findings import Finding, ok, warn
from oah.core.policy.isolation.protection import AGENT_SANDBOX_REMEDY

if TYPE_CHECKING:
    from oah.core import documents

_NAMED_WORKERS = 3


def check_protection(workers: Sequence[documents.Worker]) -> Iterator[Finding]:
    """Yield each distinct finding once, with the workers that it concerns."""
    names: defaultdict[Finding, list[str]] = defaultdict(list)
    for worker in workers:
        if protection := worker.get("protection"):
            for finding in _examine(protection):
                names[finding].append(worker["name"])
    for finding, affected in names.items():
        listed = ", ".join(affected[:_NAMED_WORKERS])
        if len(affected) > _NAMED_WORKERS:
            listed += f" and {len(affected) - _NAMED_WORKERS} more"
        yield replace(finding, message=f"{listed}: {finding.message}")


def _examine(protection: documents.WorkerProtection) -> Iterator[Finding]:
    hosts = "" if protection["allowed_hosts"] else "; allowed_hosts cannot be enforced"
    if protection["single_use"]:
        yield ok("protection", f"each worker serves only one session{hosts}")
    elif protection["gap"]:
        yield warn("protection", protection["gap"])
    else:
        yield ok("protection", f"agents are isolated with {protection['isolation']}{hosts}")
    if protection["agent_sandbox"] is False:
        problem = "agents with their own sandbox cannot run commands in it"
        yield warn("protection", problem, AGENT_SANDBOX_REMEDY)
