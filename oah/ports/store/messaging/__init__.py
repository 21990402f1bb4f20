"""Store interfaces for mailboxes, agent messages and the event bus."""
