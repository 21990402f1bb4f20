"""Worker-side handle for a spawned agent process."""

import threading
from datetime import timedelta

from oah.adapters.agents.host.tree import Tree
from oah.adapters.agents.terminal.io import PtyTerminal
from oah.ports.terminal import ExitNotice


class PtyProcess:
    """The worker's handle for an agent process that the PTY host has spawned. Implements `AgentProcess`.

    `tree` lets the worker kill the agent directly if the host fails.
    """

    def __init__(self, agent_id: str, tree: Tree, terminal: PtyTerminal) -> None:
        self._agent_id = agent_id
        self.tree = tree
        self._terminal = terminal
        self._changed = threading.Condition()
        self._notice: ExitNotice | None = None
        self._empty = False

    @property
    def agent_id(self) -> str:
        return self._agent_id

    @property
    def pid(self) -> int:
        return self.tree.pid

    @property
    def terminal(self) -> PtyTerminal:
        return self._terminal

    @property
    def empty(self) -> bool:
        """Whether all processes in the tree are confirmed dead."""
        return self._empty

    def poll(self) -> ExitNotice | None:
        return self._notice

    def wait(self, timeout: timedelta | None) -> ExitNotice | None:
        with self._changed:
            seconds = None if timeout is None else timeout.total_seconds()
            self._changed.wait_for(lambda: self._notice is not None, seconds)
            return self._notice

    def wait_empty(self, timeout: timedelta) -> bool:
        """Wait until all processes in the tree are confirmed dead. Return False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: self._empty, timeout.total_seconds())

    # Called by the host client

    def mark_exited(self, notice: ExitNotice) -> None:
        """Record the exit of the root process. Only the first notice is kept."""
        with self._changed:
            self._empty = self._empty or notice.tree_empty
            if self._notice is None:
                self._notice = notice
            self._changed.notify_all()

    def mark_empty(self) -> None:
        """Record that the tree was confirmed dead after the exit notice."""
        with self._changed:
            self._empty = True
            self._changed.notify_all()
