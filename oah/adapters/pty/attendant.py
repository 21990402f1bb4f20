"""Looks after the terminals that no slot thread looks after: of warm agents, and where a turn waits for somebody.

A program must not freeze because nobody reads it, must get its answers from the terminal, and its screen must be right
when somebody looks. One thread does that for all of a worker's agents; it sleeps while they say nothing.
"""

from __future__ import annotations

import logging
import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

_log = logging.getLogger(__name__)


class IdleAgent(Protocol):
    """An agent that nobody drives at the moment."""

    def set_output_callback(self, call: Callable[[], None] | None) -> None:
        """Call this whenever its terminal has something to say (None = nobody). It does not block."""

    def pump_output(self) -> None:
        """Take what the terminal has said, answer what it asks. Does not wait."""


class IdlePump:
    """Thread safe. Its thread lives while there is somebody to look after."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._agents: set[IdleAgent] = set()
        self._due: OrderedDict[IdleAgent, None] = OrderedDict()
        self._current: IdleAgent | None = None
        self._thread: threading.Thread | None = None

    def register(self, agent: IdleAgent) -> None:
        """Look after it from now on."""
        with self._changed:
            self._agents.add(agent)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="attendant", daemon=True)
                self._thread.start()
        agent.set_output_callback(lambda: self._schedule(agent))
        self._schedule(agent)

    def unregister(self, agent: IdleAgent) -> None:
        """No more; returns once nothing of it is being done. Repeatable."""
        agent.set_output_callback(None)
        with self._changed:
            self._agents.discard(agent)
            self._due.pop(agent, None)
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._current is not agent)

    def _schedule(self, agent: IdleAgent) -> None:
        with self._changed:
            if agent in self._agents:
                self._due[agent] = None
                self._changed.notify_all()

    def _run(self) -> None:
        while (agent := self._next()) is not None:
            try:
                agent.pump_output()
            except Exception:  # noqa: BLE001 - one broken agent must not silence the others
                _log.exception("an agent could not be looked after")
            with self._changed:
                self._current = None
                self._changed.notify_all()

    def _next(self) -> IdleAgent | None:
        """The next that has spoken; None when there is nobody left to look after."""
        with self._changed:
            while not self._due:
                if not self._agents:
                    self._thread = None
                    return None
                self._changed.wait()
            self._current, _ = self._due.popitem(last=False)
            return self._current
