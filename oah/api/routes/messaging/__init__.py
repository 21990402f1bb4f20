"""Routes for mailboxes, messages to agents, webhooks and the event bus."""
