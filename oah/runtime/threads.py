"""Start threads in a process that shares its limit on processes and threads with agents."""

import logging
import threading
import time
from collections.abc import Callable, Iterable

log = logging.getLogger(__name__)

_RETRY_SECONDS = 0.05
_PATIENCE_SECONDS = 60


def start_thread(
    target: Callable[..., object], *, args: Iterable[object] = (), name: str | None = None
) -> threading.Thread:
    """Start a daemon thread, retrying while the system's limit on threads is reached.

    Raises RuntimeError if the thread still cannot start after a minute.
    """
    give_up_at = None
    while True:
        thread = threading.Thread(target=target, args=args, name=name, daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            if give_up_at is None:
                give_up_at = time.monotonic() + _PATIENCE_SECONDS
                log.warning("waiting to start thread %s: %s", thread.name, error)
            elif time.monotonic() >= give_up_at:
                raise
            time.sleep(_RETRY_SECONDS)
        else:
            return thread
