"""Assemble the retention service for manual pruning without a leader."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.blobs import choose_request_map, open_blobs
from oah.bootstrap.resources import open_broker, open_database
from oah.controller.config import build_retention_rules
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.retention import RetentionPruner
from oah.settings import Settings


@contextmanager
def open_pruner(settings: Settings) -> Iterator[RetentionPruner]:
    """Yield a pruner that runs complete scans with the deployment's retention settings.

    With `memory://`, live workers cannot be identified, so worker rows are kept.
    """
    with ExitStack() as stack:
        store = stack.enter_context(closing(open_database(settings)))
        broker = None if settings.in_process else stack.enter_context(closing(open_broker(settings)))
        blobs = open_blobs(settings, store)
        rules = build_retention_rules(settings)
        rows = settings.retention.batch_rows
        yield RetentionPruner(
            store.retention,
            blobs,
            broker,
            NullTelemetry(),
            rules,
            window=rows,
            windows=None,
            clock=SystemClock(),
            map_requests=choose_request_map(settings),
        )
