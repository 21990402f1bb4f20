"""Store the outboxes and inboxes of the event bus."""
