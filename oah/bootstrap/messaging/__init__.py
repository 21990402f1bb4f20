"""Assemble mailboxes and the connection to the event bus."""
