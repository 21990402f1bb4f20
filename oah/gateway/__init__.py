"""A server that exposes mailboxes to clients over the NATS protocol.

`protocol` parses and encodes frames without I/O. `mailboxes` translates requests into calls to the mailbox service,
which owns the mailbox rules. `pubsub` routes ordinary NATS subjects in memory.
"""
