"""Check the event bus without sending a request."""

from collections.abc import Iterator

from oah.cli.display.output import format_duration
from oah.cli.doctor.findings import Finding, fail, ok, warn
from oah.core.parsing.masking import mask_text
from oah.errors import OahError
lazy from oah.bus.sql.records import BusStatus
lazy from oah.core import documents
lazy from oah.features.bus.doctor import probe_bus_broker
lazy from oah.features.bus.sql.repository import BusRepository
lazy from oah.ports.store.store import Store
lazy from oah.settings import Settings

UNDELIVERED_SECONDS = 300


def build_status_document(status: BusStatus) -> documents.BusStatus:
    """Convert a status that was read from the database to the API's form."""
    return {
        "outbox": dict(status.outbox),
        "inbox": dict(status.inbox),
        "open_requests": status.open_requests,
        "undelivered": status.undelivered,
        "oldest_undelivered_seconds": status.oldest_undelivered_seconds,
    }


def read_bus_status(store: Store) -> documents.BusStatus:
    """Read the status from the database."""
    return build_status_document(store.open(BusRepository).status(None))


def is_bus_used(settings: Settings, status: documents.BusStatus) -> bool:
    """Return whether the bus is configured or has carried messages. Many deployments run no relay."""
    return settings.bus.url is not None or settings.bus.in_controller or any(status["inbox"].values())


def check_bus_status(status: documents.BusStatus) -> Iterator[Finding]:
    """Report dead-lettered messages and those that their receiver does not read."""
    if dead := status["outbox"]["DLQ"]:
        hint = "oah dead-letter list shows the cause; fix it and run oah bus redrive"
        yield fail("bus", f"{dead} bus message(s) are dead-lettered", hint)
    else:
        yield ok("bus", "no dead-lettered bus messages (only --direct checks the bus broker)")
    if (age := status["oldest_undelivered_seconds"]) > UNDELIVERED_SECONDS:
        message = f"{status['undelivered']} bus message(s) have been undelivered for up to {format_duration(age)}"
        yield warn("bus_backlog", message, "check that the relay and the applications run, with valid API keys")


def examine_bus(settings: Settings, status: documents.BusStatus) -> Iterator[Finding]:
    """Check the stored messages and the access to the bus broker."""
    yield from check_bus_status(status)
    try:
        probe_bus_broker(settings)
    except OahError as error:
        if (used := is_bus_used(settings, status)) or error.code == "bus_forbidden":
            hint = error.hint or "check OAH_BUS__URL; a Redis user needs the key pattern ~oah-bus:*"
            yield (fail if used else warn)("bus_broker", mask_text(error.message), hint)
