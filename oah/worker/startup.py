"""Clean up after earlier processes of this worker, before it claims its first session."""

import logging
import threading
from collections.abc import Callable

from oah.errors import Broken, OahError
from oah.ports.terminal import HostLost
from oah.runtime.loop import STORE_BACKOFF
from oah.worker.context import WorkerContext
from oah.worker.dispatch.settler import Settler
from oah.worker.predecessors import Predecessors
from oah.worker.state.provider_requests import deliver_spooled_usage

log = logging.getLogger(__name__)
_QUIET_SECONDS = 10
"""How long the worker's retries at startup continue after one informational message, before each logs a warning.

A worker that starts together with its server routinely waits for it.
"""


def prepare_worker(
    context: WorkerContext,
    settler: Settler,
    stopping: threading.Event,
    *,
    host_lost: Callable[[HostLost], None],
    refresh_deadlines: Callable[[], None],
    after_recovery: Callable[[], None],
    cordons: Callable[[], None],
) -> None:
    """Kill leftover processes, deliver spooled outcomes and usage, recover runs, pass the preflight and load cordons.

    Raises `Broken` (`agent_unkillable`) if a leftover process survives.
    """
    swept = context.agent_host.sweep()
    if not swept.clean:
        raise Broken(f"cannot kill processes left by a previous worker process: {swept.left}", code="agent_unkillable")
    if swept.killed:
        context.telemetry.count("oah_agents_killed_total", swept.killed, reason="swept")
    context.agent_host.start(host_lost, on_frozen=refresh_deadlines)
    worker_id = context.worker_id
    history = context.outcomes.read_history()
    predecessors = Predecessors(
        worker_id=worker_id,
        lock_id=context.lock_id,
        owners=context.store.owners,
        broker=context.broker,
        epochs=context.epochs,
        recover=context.recover,
        lease=context.rules.lease,
        period=context.rules.period,
    )
    _retry(lambda: context.store.recovery.record_worker(worker_id, context.name, context.host), stopping)
    _retry(settler.deliver_spooled, stopping)
    _retry(lambda: deliver_spooled_usage(context.outcomes, context.store.usage), stopping)
    if history:
        _retry(lambda: predecessors.recover_runs(history, stopping), stopping)
    _retry(after_recovery, stopping)
    context.outcomes.record_worker_id(worker_id, context.lock_id)
    _retry(context.epochs.current, stopping)
    if context.preflight is not None:
        _retry(context.preflight, stopping)
    _retry(cordons, stopping)


def _retry(operation: Callable[[], object], stopping: threading.Event) -> None:
    """Repeat an operation after retryable errors until it succeeds or the worker stops."""
    wait = 0.1
    waited = 0.0
    while not stopping.is_set():
        try:
            operation()
            return
        except OahError as error:
            if not error.retryable:
                raise
            if not waited:
                log.info("not ready yet; retrying: %s", error)
            elif waited >= _QUIET_SECONDS:
                log.warning("not ready yet; retrying in %.1f s: %s", wait, error)
            stopping.wait(wait)
            waited += wait
            wait = STORE_BACKOFF.next_seconds(wait)
