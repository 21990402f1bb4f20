"""Report the protections that the deployment's workers can enforce on their own hosts."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence, Sized
from contextlib import suppress
from dataclasses import replace

from oah.cli.doctor.findings import Finding, ok, warn
from oah.core.policy.isolation.protection import AGENT_SANDBOX_REMEDY
from oah.errors import Forbidden
lazy from oah.client import Client
lazy from oah.core import documents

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


def examine_process_lists(client: Client, workers: Sequence[documents.Worker]) -> Iterator[Finding]:
    """Apply `check_process_lists` through the API. Only an admin key can read reservations."""
    with suppress(Forbidden):
        yield from check_process_lists(
            workers, lambda pool: client.pool_reservation(pool)["workspaces"] or client.workspaces()
        )


def check_process_lists(
    workers: Sequence[documents.Worker], list_workspaces: Callable[[str], Sized]
) -> Iterator[Finding]:
    """Warn about each pool in which one workspace's agents can see the command lines of another's.

    `list_workspaces` returns the workspaces that may use a pool.
    """
    shared = (each for each in workers if _shows_processes(each.get("protection")))
    for pool in sorted({each["pool"] for each in shared}):
        if len(list_workspaces(pool)) > 1:
            yield warn(
                "processes",
                f"in pool {pool}, agents can see the command lines of other workspaces, and any secret in them",
                f"give each workspace a pool with `oah pool reserve {pool} WORKSPACE`, or use a single-use pool",
            )


def _shows_processes(protection: documents.WorkerProtection | None) -> bool:
    return protection is not None and protection.get("private_processes") is False and not protection["single_use"]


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
