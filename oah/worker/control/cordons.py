"""Track whether this worker is cordoned.

A transient cordon, caused by a drain, a rollout or an unkillable agent, lasts until restart or uncordon. An operator's
cordon is stored in SQL and applied before the first claim. It lasts until it is removed or expires.
"""

import logging
import threading
from collections.abc import Callable

from oah.core.model.fleet.cordon import Cordon
from oah.ports.clock import Clock
from oah.ports.store.fleet.commands import PERSISTENT_CORDON_KEY, WorkerCommand
from oah.ports.store.store import Store

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 60.0
"""Seconds between fallback polls, which catch cordons created before this incarnation registered."""


class CordonState:
    """Thread-safe cordon state, called on every heartbeat. `on_change` receives each new state."""

    def __init__(self, *, clock: Clock, host: str, name: str, store: Store, on_change: Callable[..., None]) -> None:
        self._clock = clock
        self._host = host
        self._name = name
        self._store = store
        self._on_change = on_change
        self._lock = threading.Lock()
        self._transient = False
        self._stored: Cordon | None = None
        self._requested = False
        """Whether an operator's cordon command arrived and its row has not been read yet."""
        self._version = 0
        """Incremented by commands, so that reads that began earlier can be discarded."""
        self._poll_lock = threading.Lock()
        self._next_poll_at = 0.0
        self._prepared = False
        self._applied = False

    @property
    def stored(self) -> Cordon | None:
        """The operator's stored cordon, if any."""
        return self._stored

    def cordon_until_restart(self) -> None:
        """Cordon the worker until it restarts or is uncordoned."""
        with self._lock:
            self._transient = True
            self._apply()

    def begin(self, command: WorkerCommand) -> None:
        """Apply a cordon command. The worker is cordoned even if this raises `Unavailable`."""
        with self._lock:
            if not command.data.get(PERSISTENT_CORDON_KEY):
                self._transient = True
            else:
                self._requested, self._next_poll_at = True, 0.0
                self._version += 1
            self._apply()
        self()

    def end(self) -> None:
        """Apply an uncordon command: clear the transient cordon, and read the operator's cordon from SQL again.

        The worker stays cordoned while that row exists, because the command may not come from an operator. If the read
        raises `Unavailable`, the last known row still applies.
        """
        with self._lock:
            self._transient, self._next_poll_at = False, 0.0
            self._version += 1
            self._apply()
        self()

    def __call__(self) -> None:
        """Reload the stored cordon if a poll is due. On `Unavailable`, the state is unchanged."""
        with self._poll_lock:
            now, version = self._clock.monotonic(), self._version
            if not self._prepared or now >= self._next_poll_at:
                self._update_stored(self._store.cordons.get_cordon(self._host, self._name), now, version)

    def _update_stored(self, kept: Cordon | None, now: float, version: int) -> None:
        with self._lock:
            if version != self._version:
                return  # the newer command triggers its own read
            changed = (kept is None) is not (self._stored is None)
            if changed:
                log.info("%s", "the operator's cordon was lifted" if kept is None else f"cordoned by {kept.by}")
            self._stored, self._requested = kept, False
            left = (
                POLL_INTERVAL_SECONDS
                if kept is None or kept.left is None
                else min(kept.left.total_seconds(), POLL_INTERVAL_SECONDS)
            )
            # A cordon created before registration was sent to the previous incarnation, so poll again on the first
            # heartbeat.
            self._next_poll_at = now + left if self._prepared else 0.0
            self._prepared = True
            # Apply a new stored cordon even if the worker is already cordoned, because heartbeats report who set it.
            if changed or self._is_cordoned is not self._applied:
                self._apply()

    @property
    def _is_cordoned(self) -> bool:
        return self._transient or self._requested or self._stored is not None

    def _apply(self) -> None:
        self._applied = self._is_cordoned
        self._on_change(cordoned=self._applied)
