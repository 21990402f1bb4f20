"""Inspect and operate the event bus. To send requests, use `oah.bus`."""

from oah.client.base import ClientBase, omit_none, quote_id
from oah.core import documents


class BusCalls(ClientBase):
    """Client methods for the event bus."""

    def bus_status(self) -> documents.BusStatus:
        """Count the bus messages visible to this key.

        Returns:
            The outbox and inbox counts by state, and the backlog.
        """
        return self._fetch(documents.BusStatus, "GET", "/v1/bus/status")

    def bus_trace(self, request_id: str) -> list[documents.BusTraceStep]:
        """List the hops of a bus request.

        Args:
            request_id: A request ID, or a recent W3C trace ID.

        Returns:
            The outbox and inbox rows, oldest first.

        Raises:
            NotFound: If the relay has not received the request.
        """
        return self._list(f"/v1/bus/requests/{quote_id(request_id)}/trace", {})

    def bus_redrive(self, request_id: str | None = None) -> documents.BusRedrive:
        """Send bus messages in the DLQ again.

        Args:
            request_id: Redrive only the messages of this request.

        Returns:
            The number of `redriven` messages.
        """
        return self._fetch(documents.BusRedrive, "POST", "/v1/bus/redrive", body=omit_none(request_id=request_id))
