"""Assemble the worker's checks, which `oah doctor --direct` also runs."""

import tempfile
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from oah.adapters.agents.host_client.client import PtyHostClient
from oah.adapters.blobs.retrying import RetryingBlobs, StartingBlobs
from oah.adapters.system.clock import SystemClock
from oah.ports.blobs import Blobs
from oah.ports.store.store import Store
from oah.ports.telemetry import NullTelemetry, Telemetry
from oah.ports.terminal import AgentHost
from oah.resources.blobs import open_blobs
from oah.resources.process import ProcessResources
from oah.settings import Settings
from oah.worker.key_check import KeyCheck
from oah.worker.preflight import Preflight, check_blobs


def build_worker_preflight(resources: ProcessResources, host: AgentHost, worker_id: str) -> Preflight:
    """Build a worker's checks, including the comparison of its keys with those of other workers."""
    keys = KeyCheck(resources.store.secrets, resources.secrets.key_ids, resources.broker.list_workers)
    return replace(
        build_preflight(resources.settings, host, worker_id, resources.blobs, resources.telemetry), keys=keys
    )


def retry_blobs(resources: ProcessResources, preflight: Preflight, stopping: Callable[[], bool]) -> tuple[Blobs, Blobs]:
    """Return two retrying wrappers of a worker's blob store: one for saving, and one for starting agents.

    The first waits out an outage, and the second does not. Both stop the worker from claiming runs at their first
    failure. The default store is a directory on the worker's own disk, and is returned unwrapped.
    """
    blobs, clock = resources.blobs, resources.clock
    if preflight.blobs is None:
        return blobs, blobs
    wait = timedelta(seconds=resources.settings.worker.upload_wait_seconds)
    return (
        RetryingBlobs(blobs, clock, wait=wait, stopping=stopping, on_outage=preflight.suspect_blobs),
        StartingBlobs(blobs, clock, wait=wait, stopping=stopping, is_down=preflight.confirm_blob_outage),
    )


def build_preflight(
    settings: Settings, host: AgentHost, worker_id: str, blobs: Blobs | None, telemetry: Telemetry
) -> Preflight:
    """Build the checks. The blob store is checked only if the settings name one."""
    return Preflight(
        host=host,
        clock=SystemClock(),
        worker_id=worker_id,
        directory=settings.data_dir,
        uid=settings.worker.agent_uid,
        gid=settings.worker.agent_gid,
        interval=timedelta(seconds=settings.worker.check_seconds),
        writable=tuple(
            filter(
                None,
                (settings.data_dir, settings.work_dir, settings.homes_dir if settings.homes_mode == "shared" else None),
            )
        ),
        telemetry=telemetry,
        blobs=blobs if settings.blobs_url or settings.blobs_dir else None,
    )


def probe_spawn(settings: Settings) -> None:
    """Start a process through a temporary PTY host. Raises Unavailable."""
    with tempfile.TemporaryDirectory(prefix="oah-") as directory:
        host = PtyHostClient(state_dir=Path(directory), worker_id="doctor", margin=settings.margin)
        host.start()
        try:
            build_preflight(settings, host, "doctor", None, NullTelemetry())()
        finally:
            host.stop()


def probe_blobs(settings: Settings, store: Store) -> None:
    """Write, read and delete a blob. Raises Unavailable or InvalidRequest."""
    check_blobs(open_blobs(settings, store))
