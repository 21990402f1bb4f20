"""State shared between requests, and the dependency that gives routes access to it."""

import threading
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Annotated, cast

from fastapi import Depends, Request

from oah.api.allowance import Allowance
from oah.api.attach.fanout import FanoutRegistry
from oah.api.auth import Keyring, Principal
from oah.api.context import ApiContext
from oah.api.queue_stats import DispatchStateReader, QueueCountCache
from oah.api.streaming.event_waiters import EventWaiters
from oah.api.streaming.events import EventStreams
from oah.api.streaming.mailbox_notifier import MailboxNotifier
from oah.api.streaming.mailbox_subscriptions import MailboxSubscriptions
from oah.api.submit.batcher import SubmitBatcher
from oah.api.submit.enqueuer import Enqueuer
from oah.core.model.ids import EpochId, RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import Event
from oah.core.policy.access.allowance import compute_capacities
from oah.errors import RequestError, Unavailable
from oah.ports.store.protocol import AcceptedRun, NewRun
from oah.ports.store.sessions.short_ids import IdKind
from oah.runtime.component import ThreadComponent
from oah.runtime.loop import Loop
from oah.services.access.short_ids import expand_actor, expand_id
from oah.services.runs.submit import commit
from oah.services.runs.submitter import RunSubmitter

MAX_CACHED_SESSIONS = 50_000
_MAX_ABBREVIATIONS = 100
MAILBOX_POLL_TIMEOUT = timedelta(seconds=1)
"""Maximum duration of one wait for mailbox changes. Shutdown can be delayed by this long."""


class ApiState:
    """The API process's caches, submit batcher, streams and background threads."""

    def __init__(self, context: ApiContext) -> None:
        self.context = context
        self.keyring = Keyring(context)
        self.allowance = Allowance(compute_capacities(context.open_files), context.telemetry)
        self.waiters = EventWaiters()
        self.streams = EventStreams(context, self.waiters)
        self.fanouts = FanoutRegistry(context)
        self.enqueuer = Enqueuer(context.store, context.broker, context.clock, context.epoch)
        self.mailbox_notifier = MailboxNotifier(context.watch, context.telemetry)
        self.subscriptions = MailboxSubscriptions(context.mailboxes, context.clock, self.mailbox_notifier)
        self.components: tuple[ThreadComponent, ...] = (self.enqueuer, self.streams.tailer, self._build_mailbox_loop())
        """Background threads. The readiness check fails if any of them has failed."""
        self.batcher = SubmitBatcher(self._commit, committed=self._on_committed, telemetry=context.telemetry)
        self.submitter = RunSubmitter(
            store=context.store,
            broker=context.broker,
            telemetry=context.telemetry,
            epoch=self.epoch,
            commit=self.batcher.submit,
            watch_events=self.watch_events,
        )
        self.stopping = threading.Event()
        self.read_dispatch_state = DispatchStateReader(context.broker)
        self.counts = QueueCountCache(context)
        self._workspaces: dict[SessionId, WorkspaceId] = {}

    def _commit(self, runs: Sequence[NewRun]) -> list[AcceptedRun | RequestError]:
        return commit(self.context.store.submissions, runs, self.context.limits)

    def _on_committed(self, accepted: Sequence[AcceptedRun]) -> None:
        classes = [item.run.run_class for item in accepted if not item.replayed and item.steer is None]
        for run_class in set(classes):
            self.context.telemetry.count("oah_runs_submitted_total", classes.count(run_class), class_=str(run_class))
        self.enqueuer.put(accepted)

    @contextmanager
    def watch_events(
        self, session_id: SessionId, after: int, matches: Callable[[Event], bool]
    ) -> Generator[Callable[[timedelta], object]]:
        """Watch a session's events after a number, and yield a function that waits for a matching event."""
        with self.waiters.register(session_id, matches) as waiter:
            self.streams.tailer.tail(session_id, after)
            try:
                yield waiter.wait
            finally:
                self.streams.tailer.unwatch(session_id)

    def known_agents(self, wanted: str) -> frozenset[str]:
        """Return the names of agent profiles that are installed here or that a live worker serves.

        The search stops as soon as it finds the profile `wanted`, so the result may be incomplete.
        """
        known = frozenset(self.context.profiles())
        with suppress(Unavailable):
            for read in (self.context.broker.list_recent_workers, self.context.broker.list_workers):
                if wanted not in known:
                    known = known.union(*(worker.profiles for worker in read()))
        return known

    def expand_id(self, caller: Principal, kind: IdKind, text: str) -> str:
        """Expand an abbreviated ID from a query or body. Middleware expands those in the path."""
        return expand_id(self.context.store.short_ids, kind, text, caller.workspace_id)

    def expand_actor(self, caller: Principal, text: str) -> str:
        """Expand `me` or a key's abbreviated ID in an actor filter."""
        return expand_actor(self.context.store.short_ids, text, caller.workspace_id, caller=caller.actor)

    def expand_run_ids(self, caller: Principal, given: Sequence[str]) -> list[RunId]:
        """Expand abbreviated run IDs.

        Each abbreviation costs a query, so a list longer than `_MAX_ABBREVIATIONS` is returned unchanged.
        """
        if len(given) <= _MAX_ABBREVIATIONS:
            given = [self.expand_id(caller, IdKind.RUN, text) for text in given]
        return [RunId(text) for text in given]

    def _build_mailbox_loop(self) -> Loop:
        context = self.context

        def step() -> timedelta:
            context.watch.step(MAILBOX_POLL_TIMEOUT)
            return timedelta(0)

        return Loop("api-mail", step, interval=MAILBOX_POLL_TIMEOUT, clock=context.clock, telemetry=context.telemetry)

    def get_session_workspace(self, session_id: SessionId) -> WorkspaceId:
        """Return a session's workspace ID, cached because it never changes. Raises `NotFound` or `Unavailable`."""
        found = self._workspaces.get(session_id)
        if found is None:
            found = self.context.store.sessions.get_session(session_id, None).workspace_id
            self.cache_workspace(session_id, found)
        return found

    def cache_workspace(self, session_id: SessionId, workspace_id: WorkspaceId) -> None:
        """Add a session to the cache of `get_session_workspace`."""
        if len(self._workspaces) >= MAX_CACHED_SESSIONS:
            self._workspaces.clear()
        self._workspaces[session_id] = workspace_id

    def prefetch_workspaces(self, session_ids: Collection[SessionId]) -> None:
        """Fill the cache of `get_session_workspace` with one query. Raises `Unavailable`."""
        if len(self._workspaces) + len(session_ids) > MAX_CACHED_SESSIONS:
            self._workspaces.clear()
        if missing := {session_id for session_id in session_ids if session_id not in self._workspaces}:
            self._workspaces.update(self.context.store.sessions.get_session_workspaces(missing))

    def epoch(self) -> EpochId | None:
        """Read the epoch from SQL, for calls that cannot wait for reconciliation.

        Returns None if there is no epoch yet or SQL is unavailable.
        """
        try:
            return self.context.store.recovery.current_epoch()
        except Unavailable:
            return None

    def start(self) -> None:
        """Start the background threads."""
        for component in self.components:
            component.start()

    def drain(self) -> None:
        """Mark the process as stopping and close its streams. Thread-safe."""
        self.stopping.set()
        self.streams.close()
        self.fanouts.close()
        self.mailbox_notifier.close()
        self.waiters.release()

    def stop(self) -> None:
        """Stop the background threads, letting the enqueuer send its final batch."""
        self.drain()
        for component in self.components:
            component.stop(timedelta(seconds=2))
        for component in self.components:
            component.join(timedelta(seconds=3))


async def get_api_state(request: Request) -> ApiState:
    """Return the application's shared state."""
    return cast(ApiState, request.app.state.oah)


ApiStateDep = Annotated[ApiState, Depends(get_api_state)]


def get_state_and_caller(request: Request) -> tuple[ApiState, Principal]:
    """Return the values of `ApiStateDep` and `Caller`, for routes too busy to resolve them as dependencies."""
    return request.app.state.oah, request.state.principal
