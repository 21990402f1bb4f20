"""Whom the keeper looks at often. While there is nobody, it sleeps until it is time to look at all of them.

For the loop's thread. Who is noted wakes the keeper; who is neither slow nor unknown any more is dropped when it is
looked at.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Generic, TypeVar

ConnectionT = TypeVar("ConnectionT")


class ClientWatchlist(Generic[ConnectionT]):
    """One of the process."""

    def __init__(self) -> None:
        self.unsent: set[ConnectionT] = set()
        """Something waits to go out to them."""
        self.unauthenticated: set[ConnectionT] = set()
        """They have to say who they are."""
        self.keyed: set[ConnectionT] = set()
        """They have shown a key that may end."""
        self._added = asyncio.Event()

    @property
    def needs_polling(self) -> bool:
        """Whether somebody has to be looked at often."""
        return bool(self.unsent or self.unauthenticated)

    def add(self, among: set[ConnectionT], connection: ConnectionT) -> None:
        """From now on."""
        if connection not in among:
            among.add(connection)
            self._added.set()

    def remove(self, connection: ConnectionT) -> None:
        """It has gone."""
        for group in (self.unsent, self.unauthenticated, self.keyed):
            group.discard(connection)

    async def wait(self, seconds: float) -> None:
        """Until somebody is noted, at most so long."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._added.wait(), seconds)
        self._added.clear()
