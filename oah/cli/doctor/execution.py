"""Direct checks of what a run needs besides the queue: an isolated agent process and the blob store."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from oah.cli.doctor.findings import Finding, fail, ok, warn

if TYPE_CHECKING:
    from oah.ports.store.protocol import Store
    from oah.settings import Settings


def examine_blobs(settings: Settings, store: Store) -> Iterator[Finding]:
    """Check the blob store. A missing directory is not created, because this user would then own it."""
    from oah.bootstrap.fleet.preflight import probe_blobs

    if settings.blobs_url or settings.blobs.exists():
        probe_blobs(settings, store)
        yield ok("blobs", f"{settings.blobs_url or settings.blobs} can be written and read")
    elif settings.blobs_dir:
        yield warn("blobs", f"{settings.blobs_dir} does not exist", "mount it for the API, controller and workers")


def examine_spawn(settings: Settings) -> Iterator[Finding]:
    """Check that agents can be started, if the settings are those of a worker."""
    from oah.bootstrap.fleet.preflight import probe_spawn

    if settings.worker.agent_uid is not None or settings.worker.name is not None:
        probe_spawn(settings)
        yield ok("spawn", "agent processes can be started")


def examine_isolation(settings: Settings) -> Iterator[Finding]:
    """Check whether a worker with these settings would isolate its agents on this host."""
    from oah.bootstrap.isolation.sandbox import build_sandbox, find_isolation_gap

    if gap := find_isolation_gap(settings):
        yield (fail if settings.worker.isolation == "required" else warn)("isolation", *gap)
    elif sandbox := build_sandbox(settings):
        yield ok("isolation", f"agents on this host are isolated with {sandbox.mechanism}")
