"""Mailboxes, messages and event bus envelopes."""
