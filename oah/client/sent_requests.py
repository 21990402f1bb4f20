"""Tell whether a request may have taken effect although its response never arrived.

The server answers a retry of such a request as a replay, exactly as it answers another caller with the same
idempotency key. Only the client can tell the two apart.
"""

from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class SentRequests:
    """Counts the HTTP requests that the server may or may not have processed, including an interrupted one."""

    in_doubt: int = 0

    @contextmanager
    def track(self) -> Generator[None]:
        """Count the requests that the current thread or task sends within the block."""
        token = _tracked.set(self)
        try:
            yield
        finally:
            _tracked.reset(token)


_tracked: ContextVar[SentRequests | None] = ContextVar("sent_requests", default=None)


def get_sent_requests() -> SentRequests:
    """Return the counter of the enclosing `track` block, or a new one outside such a block."""
    return _tracked.get() or SentRequests()
