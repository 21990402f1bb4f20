"""Process terminal output for warm agents and suspended turns, which have no slot thread.

An idle program still needs its output consumed, its terminal queries answered and its screen kept current for viewers.
One thread does this for all agents of a worker and sleeps while there is no output.
"""

import logging
import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

_log = logging.getLogger(__name__)


class IdleAgent(Protocol):
    """An agent that no slot thread is currently driving."""

    def set_output_callback(self, call: Callable[[], None] | None) -> None:
        """Set a non-blocking callback for new terminal output, or remove it with None."""

    def pump_output(self) -> None:
        """Consume buffered output and answer terminal queries, without waiting for more output."""


class IdlePump:
    """Thread-safe output pump for idle agents. Its thread runs only while agents are registered."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._agents: set[IdleAgent] = set()
        self._due: OrderedDict[IdleAgent, None] = OrderedDict()
        self._current: IdleAgent | None = None
        self._thread: threading.Thread | None = None

    def register(self, agent: IdleAgent) -> None:
        """Start processing the agent's output."""
        with self._changed:
            self._agents.add(agent)
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="idle-pump", daemon=True)
                thread.start()  # If this fails, the next agent tries again.
                self._thread = thread
        agent.set_output_callback(lambda: self._schedule(agent))
        self._schedule(agent)

    def unregister(self, agent: IdleAgent) -> None:
        """Stop processing the agent's output and wait for any call in progress. Idempotent."""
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
            except Exception:  # noqa: BLE001 - one failing agent must not stall the others
                _log.exception("failed to process an idle agent's output")
            with self._changed:
                self._current = None
                self._changed.notify_all()

    def _next(self) -> IdleAgent | None:
        """Wait for an agent with pending output. Return None once no agents are registered."""
        with self._changed:
            while not self._due:
                if not self._agents:
                    self._thread = None
                    return None
                self._changed.wait()
            self._current, _ = self._due.popitem(last=False)
            return self._current
