"""Move event bus messages between outboxes, the broker, inboxes and runs."""
