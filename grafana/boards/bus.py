"""The event bus. Its relays export these metrics, so a deployment without one shows no data."""

from grafana.layout import dashboard
from grafana.panels import bars, lines, stat
from grafana.queries import per_minute

DASHBOARD = dashboard(
    "oah-bus",
    "event bus",
    [
        stat("Undelivered messages", "Messages that their receiver has not read.", "max(oah_bus_undelivered_messages)"),
        stat(
            "Oldest undelivered",
            "The age of the oldest of those messages.",
            "max(oah_bus_oldest_undelivered_seconds)",
            unit="s",
            colors={0: "green", 3600: "red"},
        ),
        stat(
            "Messages in the DLQ",
            "Messages that wait for `oah bus redrive`.",
            "max(oah_bus_dlq_messages)",
            colors={0: "green", 1: "red"},
        ),
    ],
    [
        lines("Open requests", "Accepted requests without a response.", {"open": "max(oah_bus_open_requests)"}),
        bars(
            "Received per minute",
            "Deliveries by inbox state. A message passes through several states.",
            {"{{state}}": per_minute("oah_bus_received_total", "state")},
        ),
        bars(
            "Sent per minute",
            "Messages by outbox state, and those that were sent again because the broker may have lost them.",
            {"{{state}}": per_minute("oah_bus_sent_total", "state"), "sent again": per_minute("oah_bus_resent_total")},
        ),
    ],
)
