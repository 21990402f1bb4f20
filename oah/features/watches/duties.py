"""Assemble the services for watched repositories."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.project_factory import HttpProjects
from oah.adapters.system.cipher import sign_rs256
from oah.controller.config import ControllerConfig
from oah.features.watches.services.access import ForgeAccess
from oah.features.watches.services.poller import WatchPoller
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from oah.resources.process import ProcessResources, build_submit_limits, load_admission_rules
from oah.runtime.duties import Duty, DutyThread, Progress
from oah.services.monitoring.wait_reasons import read_dispatch_state
lazy from oah.features.watches.services.facts import SessionReader
lazy from oah.features.watches.services.reconciler import ThreadReconciler
lazy from oah.features.watches.services.sessions import WatchedSessions
lazy from oah.features.watches.services.setbacks import Setbacks

_NO_WATCHES_DELAY = timedelta(seconds=10)


def build_forge_access(resources: ProcessResources) -> ForgeAccess:
    """Build the access to forges, which is limited to the URLs that workers may use."""
    return ForgeAccess(
        watches=resources.store.open(WatchRepository),
        secrets=resources.secrets,
        projects=HttpProjects(ForgeClient(), sign=sign_rs256),
        allowed=resources.settings.worker.repository_urls,
    )


def build_watch_poller(resources: ProcessResources) -> WatchPoller:
    """Build the leader task that polls watched repositories."""
    store = resources.store
    access = build_forge_access(resources)

    def database_now() -> datetime:
        return datetime.fromtimestamp(store.now(), UTC)

    return WatchPoller(
        watches=store.open(WatchRepository),
        threads=store.open(ThreadRepository),
        access=access,
        build_reconciler=lambda: _build_reconciler(resources, access, database_now),
        telemetry=resources.telemetry,
        now=database_now,
        interval=timedelta(seconds=resources.settings.watch.poll_seconds),
    )


def _build_reconciler(
    resources: ProcessResources, access: ForgeAccess, now: Callable[[], datetime]
) -> ThreadReconciler:
    settings, store = resources.settings, resources.store
    sessions = WatchedSessions(
        store=store,
        broker=resources.broker,
        clock=resources.clock,
        ids=resources.ids,
        epoch=resources.epoch_or_none,
        rules=load_admission_rules(settings, resources.telemetry),
        limits=build_submit_limits(settings),
        reader=SessionReader(store=store, dispatch_state=lambda: read_dispatch_state(resources.broker)),
    )
    return ThreadReconciler(
        setbacks=Setbacks(resources.telemetry),
        threads=store.open(ThreadRepository),
        access=access,
        sessions=sessions,
        telemetry=resources.telemetry,
        now=now,
        console_url=settings.watch.console_url or settings.api_url,
    )


def declare_watch_duties(resources: ProcessResources, rules: ControllerConfig) -> list[Duty]:
    """Declare the duty that polls watched repositories."""
    poller = build_watch_poller(resources)

    def poll(progress: Progress) -> timedelta | None:
        return None if poller(progress) else min(poller.interval, _NO_WATCHES_DELAY)

    return [Duty("poll_watches", poll, every=rules.tick_every, thread=DutyThread("watches"), on_loss=poller.clear)]
