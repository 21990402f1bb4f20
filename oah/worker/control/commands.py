"""Read worker commands from SQL and execute them in order."""

import logging
import threading
from collections.abc import Callable

from oah.core.model.fleet.drain import parse_drain_options
from oah.core.model.ids import WorkerId
from oah.errors import Unavailable
from oah.ports.resources import ResourceMonitor
from oah.ports.store.fleet.commands import CommandKind, WorkerCommand
from oah.ports.store.store import Store
from oah.worker.capacity.container_guard import warn_active_runs
from oah.worker.control.cordons import CordonState
from oah.worker.control.drain import DrainController
from oah.worker.control.rollout_membership import RolloutMembership
from oah.worker.control.run_commands import RunCommandHandler
from oah.worker.state.lifecycle import Intake

log = logging.getLogger(__name__)


class CommandHandler:
    """Executes commands. Calls from the listener and the heartbeat are serialized to preserve order.

    `stopping` returns whether shutdown has begun, which an uncordon cannot reverse.
    """

    def __init__(
        self,
        intake: Intake,
        cordons: CordonState,
        drains: DrainController,
        run_commands: RunCommandHandler,
        *,
        resources: ResourceMonitor,
        store: Store,
        worker_id: WorkerId,
        rollout: RolloutMembership,
        on_uncordon: Callable[[], None],
        stopping: Callable[[], bool],
    ) -> None:
        self._resources = resources
        self._store = store
        self._worker_id = worker_id
        self._intake = intake
        self._cordons = cordons
        self._drains = drains
        self._run_commands = run_commands
        self._rollout = rollout
        self._on_uncordon = on_uncordon
        self._stopping = stopping
        self._lock = threading.Lock()

    def __call__(self) -> None:
        """Execute all pending commands. Each is read only once, so `Unavailable` is raised after the whole batch."""
        failed: Unavailable | None = None
        with self._lock:
            for command in self._store.commands.take_commands(self._worker_id):
                log.info("%s by %s", command.kind, command.by)
                try:
                    self._execute(command)
                except Unavailable as error:
                    log.warning("%s by %s: %s", command.kind, command.by, error)
                    failed = failed or error
                except Exception:  # e.g. a command from another release; keep running
                    log.exception("%s by %s", command.kind, command.by)
        if failed is not None:
            raise failed

    def _execute(self, command: WorkerCommand) -> None:
        match command.kind:
            case CommandKind.CORDON:
                self._cordons.begin(command)
            case CommandKind.UNCORDON:
                # Also cancel any drain, so that newly claimed runs are not released.
                self._drains.end()
                if not self._stopping():  # shutdown controls this flag itself
                    self._intake.stopped = False
                self._on_uncordon()
                self._cordons.end()
            case CommandKind.DRAIN:
                self._drains.begin(parse_drain_options(command.data))
                self._cordons.cordon_until_restart()
            case CommandKind.ROLLOUT:
                self._rollout.begin()
            case CommandKind.WARN:
                warn_active_runs(self._resources, str(command.data["text"]))
            case (
                CommandKind.KILL
                | CommandKind.CLOSE
                | CommandKind.STEER
                | CommandKind.INPUT
                | CommandKind.LEND
                | CommandKind.FILES
            ):
                self._run_commands(command)
