"""Whether people and the fleet want this worker to take new runs.

Two things cordon it. What this life was told or found out itself (a drain, a rollout, an agent that cannot be killed)
ends with it, or when it is uncordoned. What an operator has cordoned stands in SQL, is applied before the first claim,
and ends when it is taken back or when its time is over.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from oah.core.model.cordon import Cordon
from oah.ports.commands import PERSISTENT_CORDON_KEY, WorkerCommand
from oah.worker.context import WorkerContext

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 60.0
"""Seconds between two looks when nothing was said: somebody may have cordoned the name while this life was not in the
registry yet."""


class CordonState:
    """``__call__`` comes with every heartbeat and looks when there is something to see. From any thread.

    ``turned``: it takes new runs, or takes them no more.
    """

    def __init__(self, context: WorkerContext, *, turned: Callable[..., None]) -> None:
        self._context = context
        self._on_change = turned
        self._lock = threading.Lock()
        self._transient = False
        self._stored: Cordon | None = None
        self._requested = False
        """An operator has said so, and the row has not been read since."""
        self._version = 0
        """How often somebody has said something: what was read before that is old."""
        self._poll_lock = threading.Lock()
        self._next_poll_at = 0.0
        self._prepared = False
        self._applied = False

    @property
    def stored(self) -> Cordon | None:
        """The operator's."""
        return self._stored

    def cordon_until_restart(self) -> None:
        """Until it ends, or somebody uncordons it."""
        with self._lock:
            self._transient = True
            self._apply()

    def begin(self, command: WorkerCommand) -> None:
        """Raises Unavailable: it takes nothing all the same."""
        with self._lock:
            if not command.data.get(PERSISTENT_CORDON_KEY):
                self._transient = True
            else:
                self._requested, self._next_poll_at = True, 0.0
                self._version += 1
            self._apply()
        self()

    def end(self) -> None:
        """What an operator wants kept is taken back with its row: this may have been said by somebody else. Raises
        Unavailable: it stays cordoned meanwhile, if it was kept."""
        with self._lock:
            self._transient, self._next_poll_at = False, 0.0
            self._version += 1
            self._apply()
        self()

    def __call__(self) -> None:
        """Raises Unavailable: everything stays as it is."""
        with self._poll_lock:
            now, version = self._context.clock.monotonic(), self._version
            if not self._prepared or now >= self._next_poll_at:
                self._update_stored(
                    self._context.store.cordons.get_cordon(self._context.host, self._context.name), now, version
                )

    def _update_stored(self, kept: Cordon | None, now: float, said: int) -> None:
        with self._lock:
            if said != self._version:
                return  # who has said something meanwhile looks next
            changed = (kept is None) is not (self._stored is None)
            if changed:
                log.info("%s", "an operator's cordon is over" if kept is None else f"cordoned by {kept.by}")
            self._stored, self._requested = kept, False
            left = (
                POLL_INTERVAL_SECONDS
                if kept is None or kept.left is None
                else min(kept.left.total_seconds(), POLL_INTERVAL_SECONDS)
            )
            # Who cordoned the name before it was in the registry has told its predecessor: the first heartbeat looks.
            self._next_poll_at = now + left if self._prepared else 0.0
            self._prepared = True
            if changed or self._is_cordoned is not self._applied:  # the registry also shows whose it is
                self._apply()

    @property
    def _is_cordoned(self) -> bool:
        return self._transient or self._requested or self._stored is not None

    def _apply(self) -> None:
        self._applied = self._is_cordoned
        self._on_change(cordoned=self._applied)
