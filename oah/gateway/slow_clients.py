"""Track connections that the keepalive task must check frequently.

Adding a connection wakes the task. When none is tracked, the task sleeps until its next full scan.
"""

import asyncio
from contextlib import suppress


class ClientWatchlist[ConnectionT]:
    """Sets of slow, unauthenticated and key-authenticated connections. Use only on the event loop thread."""

    def __init__(self) -> None:
        self.unsent: set[ConnectionT] = set()
        """Connections with buffered output."""
        self.unauthenticated: set[ConnectionT] = set()
        """Connections that must still authenticate."""
        self.keyed: set[ConnectionT] = set()
        """Connections whose key may expire or be revoked."""
        self._added = asyncio.Event()

    @property
    def needs_polling(self) -> bool:
        """Whether any connection is slow or unauthenticated."""
        return bool(self.unsent or self.unauthenticated)

    def add(self, connections: set[ConnectionT], connection: ConnectionT) -> None:
        """Add a connection to one of the sets, and wake the keepalive task if it is new there."""
        if connection not in connections:
            connections.add(connection)
            self._added.set()

    def remove(self, connection: ConnectionT) -> None:
        """Stop tracking a connection. It need not be tracked."""
        for group in (self.unsent, self.unauthenticated, self.keyed):
            group.discard(connection)

    async def wait(self, seconds: float) -> None:
        """Wait until a connection is added, for at most `seconds`."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._added.wait(), seconds)
        self._added.clear()
