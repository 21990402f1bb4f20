"""Supervise a scalable pool of local workers, for `oah up --workers MIN..MAX` and `oah worker supervise`.

With `OAH_SCALE__TARGET=processes`, the leader writes the desired workers to a state file, which this module applies.
Workers survive leader changes. They drain and exit when their supervisor stops.
"""

import os
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import click

from oah.adapters.processes.state_file import PoolStateFile
from oah.cli.errors import Exit
from oah.cli.supervisor.log_output import InterruptCounter, LogOutput, report_child_exit, stop_stack
from oah.cli.supervisor.process import ChildSpec
from oah.cli.supervisor.stack import EMBEDDED_URL, LocalStack, StackPlan
lazy from oah.settings import Settings


@dataclass(frozen=True, slots=True)
class WorkerRange:
    """Minimum and maximum number of workers."""

    minimum: int
    maximum: int

    @property
    def elastic(self) -> bool:
        """Whether the range leaves room for autoscaling."""
        return self.minimum != self.maximum


class WorkerRangeParam(click.ParamType[WorkerRange]):
    """A worker count, given as `N` or `MIN..MAX`."""

    name = "N|MIN..MAX"

    def __init__(self, *, maximum: int) -> None:
        self._maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> WorkerRange:
        """Parse and validate the range."""
        if isinstance(value, WorkerRange):
            return value
        minimum, dots, maximum = str(value).partition("..")
        try:
            found = WorkerRange(int(minimum), int(maximum) if dots else int(minimum))
        except ValueError:
            self.fail(f"'{value}' is neither N nor MIN..MAX", param, ctx)
        if not 0 <= found.minimum <= found.maximum <= self._maximum:
            self.fail(f"'{value}' must be between 0 and {self._maximum}, with MIN no greater than MAX", param, ctx)
        return found


def build_scaling_env(workers: WorkerRange, settings: Settings) -> dict[str, str]:
    """Return the environment variables that make a controller scale local workers."""
    return {
        "OAH_SCALE__TARGET": "processes",
        "OAH_SCALE__POOL": settings.worker.pool,
        "OAH_SCALE__MINIMUM": str(workers.minimum),
        "OAH_SCALE__MAXIMUM": str(workers.maximum),
    }


class LocalWorkerPool:
    """Keep local workers in sync with the state file.

    Use only from the supervisor thread. The constructor raises `Conflict` if another supervisor owns the file.
    """

    def __init__(
        self, stack: LocalStack, state_file: PoolStateFile, report: Callable[[str], None], *, count: int, prefix: str
    ) -> None:
        self._stack = stack
        self._state_file = state_file
        self._log = report
        self._desired = state_file.supervise(count, prefix=prefix, host=socket.gethostname()).members
        self._recorded_pids: dict[str, int] = {}

    def __call__(self) -> None:
        """Start or stop workers to match the state file, and record their process IDs."""
        before, self._desired = self._desired, self._state_file.read().members
        for action, names in (
            ("more", [name for name in self._desired if name not in before]),
            ("fewer", [name for name in before if name not in self._desired]),
        ):
            if names:
                self._log(f"{len(names)} {action}, {len(self._desired)} workers now: {', '.join(names)}")
        self._stack.want_workers(self._desired)
        pids = self._stack.worker_pids()
        if pids != self._recorded_pids:
            self._state_file.write_running(pids)
            self._recorded_pids = pids

    def close(self) -> None:
        """Release the state file."""
        self._state_file.close()


@dataclass(frozen=True, slots=True)
class _WorkersOnlyPlan(StackPlan):
    """A plan with workers only. The API, controller and stores run elsewhere."""

    prefix: str = "worker"

    def environment(self) -> dict[str, str]:
        """Return the child environment, with API settings inherited from this process."""
        env = StackPlan.environment(self)
        for name in ("OAH_API_HOST", "OAH_API_PORT", "OAH_API_URL"):
            del env[name]
        return {**env, **{name: os.environ[name] for name in os.environ if name.startswith("OAH_API_")}}

    def specs(self) -> Iterator[ChildSpec]:
        for number in range(1, self.workers + 1):
            yield self.worker(f"{self.prefix}-{number}")


def supervise_pool(settings: Settings, *, workers: int, slots: int | None) -> Exit:
    """Run the pool until it is interrupted, and return the exit code."""
    prefix = settings.worker.name or socket.gethostname()
    plan = _WorkersOnlyPlan(
        data_dir=settings.data_dir,
        workers=workers,
        slots=slots,
        redis_url=EMBEDDED_URL if settings.in_process else settings.broker,
        env={"OAH_WORKER__POOL": settings.worker.pool},
        prefix=prefix,
    )
    output = LogOutput(names=(f"{prefix}-10",))
    stack = LocalStack(plan, sink=output)
    worker_pool = LocalWorkerPool(
        stack, PoolStateFile(settings.data_dir, settings.worker.pool), output.log, count=workers, prefix=prefix
    )
    interrupts = InterruptCounter()
    interrupts.install()
    try:
        stack.start()
        while not interrupts.count:
            for child_exit in stack.restart_dead():
                report_child_exit(child_exit, output)
            worker_pool()
            interrupts.wait(0.25)
    finally:
        worker_pool.close()
        stop_stack(stack, output, interrupts, grace=settings.worker.drain_grace_seconds + 5)
    return Exit.DONE
