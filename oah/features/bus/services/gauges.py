"""Report the backlog of the event bus as metrics."""

from oah.core.model.messaging.bus import OutboxState
from oah.features.bus.sql.repository import BusRepository
from oah.ports.telemetry import Telemetry


def report_backlog(store: BusRepository, telemetry: Telemetry) -> None:
    """Set the gauges of unfinished messages."""
    status = store.status(None, history=False)
    telemetry.gauge("oah_bus_open_requests", status.open_requests)
    telemetry.gauge("oah_bus_undelivered_messages", status.undelivered)
    telemetry.gauge("oah_bus_oldest_undelivered_seconds", status.oldest_undelivered_seconds)
    telemetry.gauge("oah_bus_dlq_messages", status.outbox[OutboxState.DLQ])
