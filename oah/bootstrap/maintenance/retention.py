"""Assemble the retention service for the leader and for manual pruning."""

from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta

from oah.adapters.system.clock import SystemClock
from oah.bootstrap.features import list_maintenance
from oah.controller.config import ControllerConfig, build_retention_rules
from oah.ports.telemetry import NullTelemetry
from oah.resources.blobs import open_blobs
from oah.resources.process import ProcessResources, open_broker, open_database
from oah.runtime.duties import UPKEEP, Duty, DutyThread
from oah.services.maintenance.dead_letter_sweep import DeadLetterEvictor, PoisonSweep
from oah.services.maintenance.erasure import Eraser
from oah.services.maintenance.retention import RetentionPruner
from oah.services.maintenance.retention_pace import PacedRetention
from oah.settings import Settings
lazy from oah.bootstrap.storage.homes import build_shared_home_cleanup

_ERASE_EVERY = timedelta(seconds=5)


@contextmanager
def open_pruner(settings: Settings) -> Generator[RetentionPruner]:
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
            features=list_maintenance(store),
        )


def declare_retention_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duties that delete expired records and directories, and that bound the dead letters."""
    store, broker, telemetry = resources.store, resources.broker, resources.telemetry
    pruner = RetentionPruner(
        store.retention,
        resources.blobs,
        broker,
        telemetry,
        *rules.pruning,
        clock=resources.clock,
        features=list_maintenance(store),
    )
    prune = PacedRetention(pruner, resources.clock, telemetry, rules.prune_every)
    move_poison = PoisonSweep(store.dead_letters, broker)
    evict = DeadLetterEvictor(store.dead_letters, broker, telemetry, rules.dead_letters)
    eraser = Eraser(
        store=store,
        broker=broker,
        blobs=resources.blobs,
        clock=resources.clock,
        ids=resources.ids,
        telemetry=telemetry,
        features=list_maintenance(store),
    )
    return [
        Duty(
            "finish_erasures",
            lambda _: eraser.advance_all(),
            every=_ERASE_EVERY,
            thread=DutyThread("erase"),
            on_loss=eraser.clear,
        ),
        Duty("prune_records", prune, every=rules.prune_every, thread=DutyThread("prune"), on_loss=prune.clear),
        Duty("move_poison_values", lambda _: move_poison(), every=rules.audit_every, thread=UPKEEP),
        Duty(
            "evict_dead_letters",
            lambda _: evict(),
            every=rules.measure_every,
            thread=UPKEEP,
            on_gain=evict.begin,
            on_loss=evict.clear,
        ),
        *_declare_home_cleanup(resources, rules),
    ]


def _declare_home_cleanup(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the leader's duty that deletes closed sessions' homes from the shared volume, if there is one.

    The code for homes and sandboxes is imported only in that case.
    """
    if resources.settings.homes_dir is None:
        return []
    clean = build_shared_home_cleanup(resources)
    if clean is None:
        return []
    # A thread of its own, because the volume may be unavailable.
    return [Duty("delete_shared_homes", lambda _: clean(), every=rules.prune_every, thread=DutyThread("tidy"))]
