"""Assemble the startup steps and readiness checks that all server processes share."""

from collections.abc import Callable, Sequence

from oah.errors import Conflict, OahError
from oah.resources.process import ProcessResources
from oah.runtime.component import Component
from oah.runtime.loop import Loop
from oah.runtime.startup_gate import StartupGate


def build_startup_gate(
    resources: ProcessResources, name: str, prepare: Callable[[], None], components: Callable[[], Sequence[Component]]
) -> StartupGate:
    """Build the gate that calls `prepare`, reserves the Redis key prefix and then runs the components."""
    if resources.settings.broker.startswith(("memory://", "embedded://")):  # private to one data directory
        return StartupGate(name, prepare, components, clock=resources.clock)

    def prepare_and_reserve() -> None:
        prepare()
        _refuse_incompatible_redis(resources)
        resources.reservation.acquire()

    period = resources.settings.period
    renewal = Loop("reservation", resources.reservation.renew, interval=period, clock=resources.clock)
    return StartupGate(name, prepare_and_reserve, lambda: [renewal, *components()], clock=resources.clock)


def _refuse_incompatible_redis(resources: ProcessResources) -> None:
    """Raise Conflict if the Redis server is incompatible, because waiting cannot fix that.

    A process starts despite any other failure of Redis.
    """
    try:
        resources.broker.check()
    except OahError as error:
        if error.code == "redis_incompatible":
            raise Conflict(error.message, code=error.code, hint=error.hint) from error


def list_store_failures(resources: ProcessResources) -> list[str]:
    """Return the reasons why the database or Redis cannot be used."""
    failures = []
    for name, check in (("database", resources.store.check), ("redis", resources.check_redis)):
        try:
            check()
        except OahError as error:
            failures.append(f"{name}: {error.message}")
    return failures
