"""Run a component group until a signal or failure stops it.

The first SIGTERM or SIGINT starts a graceful shutdown, in which a worker drains. The second forces it.
"""

import logging
from collections.abc import Callable
from datetime import timedelta

from oah.errors import OahError
from oah.runtime.group import ComponentGroup
from oah.runtime.signals import ShutdownSignals

log = logging.getLogger(__name__)


def serve(group: ComponentGroup, *, grace: timedelta, on_serving: Callable[[], None] = lambda: None) -> int:
    """Run `group` from the main thread, calling `on_serving` once all components have started.

    Returns exit code 0 after a clean stop, or 1 if a component failed or did not stop.
    """
    with ShutdownSignals(drain=group.request_stop, now=group.force_stop):
        try:
            group.start()
            on_serving()
            group.wait()
        except OahError as error:
            log.critical("cannot start: %s", error, extra={"code": error.code, "hint": error.hint or ""})
            return 1
        still_running = group.stop(grace)
    if group.failed_component is not None:
        log.critical("stopped by a failure", extra={"component": group.failed_component})
        return 1
    return 1 if still_running else 0
