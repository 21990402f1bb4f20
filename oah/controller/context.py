"""The dependencies of a controller."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.controller.config import ControllerConfig
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.election import Election
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.runtime.probe import Exposition
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.epoch import EpochTracker


@dataclass(frozen=True, slots=True)
class ProbeConfig:
    """The probe server's address and metrics source."""

    host: str
    port: int
    metrics: Exposition
    check_redis: Callable[[], None] | None = None
    """Readiness check for Redis. Defaults to the broker's own."""


@dataclass(frozen=True, slots=True)
class ControllerContext:
    """The controller's dependencies. `endpoint` is None when it runs inside an API process."""

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    epochs: EpochTracker
    rules: ControllerConfig
    holder: str
    decisions: DecisionLog
    before_scrapes: Callable[[Callable[[], None]], None]
    """Registers a function that is called before each read of this process's metrics."""
    endpoint: ProbeConfig | None = None
    election: Election | None = None
    """Election backend, or None to use the broker."""
    upkeep_delay: timedelta = timedelta(0)
    """The time after the start for which the optional duties wait."""
