"""Mailboxes, messages for agents and the NATS gateway."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import current, p95, per_minute

DASHBOARD = dashboard(
    "oah-mail",
    "mailboxes and messages",
    [
        stat("Mailboxes", "Mailboxes that have not expired.", current("max(oah_mailboxes)")),
        stat("Stored messages", "Messages outside sessions' mailboxes.", current("max(oah_mailbox_messages)")),
        stat(
            "Overdue agent messages",
            "Messages that have not reached an agent that is ready for them.",
            current("max(oah_messages_overdue)"),
            colors={0: "green", 1: "red"},
        ),
    ],
    [
        bars(
            "Messages stored per minute",
            "Accepted messages by priority.",
            {"{{priority}}": per_minute("oah_messages_sent_total", "priority")},
        ),
        bars(
            "Mailbox activity per minute",
            "What becomes of stored messages. Many expired ones can mean that a reader is missing.",
            {
                "leased": per_minute("oah_messages_leased_total"),
                "pushed": per_minute("oah_gateway_pushed_total"),
                "deleted": per_minute("oah_messages_deleted_total"),
                "became due": per_minute("oah_messages_due_total"),
                "expired": per_minute("oah_messages_expired_total"),
                "mailbox expired": per_minute("oah_mailboxes_expired_total"),
            },
        ),
        faults(
            "Mailbox faults per minute",
            "Rejected messages and subjects, and leases that ended without an acknowledgement.",
            {
                "{{code}}": per_minute("oah_messages_refused_total", "code"),
                "refused {{what}}": per_minute("oah_gateway_refusals_total", "what"),
                "not acknowledged": per_minute("oah_message_leases_ended_total"),
            },
        ),
    ],
    [
        bars(
            "Deliveries to agents per minute",
            "Whether each message was seen to reach its agent.",
            {"{{outcome}}": per_minute("oah_messages_delivered_total", "outcome")},
        ),
        faults(
            "Delivery faults per minute",
            "Messages that no agent handled, and wake runs that were replaced or given up.",
            {
                "{{what}}": per_minute("oah_agent_messages_ended_total", "what"),
                "wake replaced": per_minute("oah_wakes_repaired_total"),
                "wakes stopped": per_minute("oah_wakes_stopped_total"),
            },
        ),
        bars(
            "Readers",
            "Clients that are connected now.",
            {
                "HTTP readers": "sum(oah_mail_readers)",
                "NATS clients": "sum(oah_gateway_connections)",
                "NATS subscriptions": "sum(oah_gateway_subscriptions)",
            },
        ),
    ],
    [
        bars(
            "Gateway requests per minute",
            "Mailbox operations over NATS.",
            {"{{verb}} {{result}}": per_minute("oah_gateway_requests_total", "verb, result")},
        ),
        lines(
            "Publish latency, 95th percentile",
            "The time until the gateway has stored or rejected a message.",
            {"publish": p95("oah_gateway_send_seconds")},
            unit="s",
        ),
        bars(
            "Disconnects per minute",
            "Any reason other than `client` means that the gateway closed the connection.",
            {"{{reason}}": per_minute("oah_gateway_ends_total", "reason")},
        ),
    ],
)
