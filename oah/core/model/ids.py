"""Distinct identifier types, so that the type checker catches mixed-up IDs."""

from typing import NewType

WorkspaceId = NewType("WorkspaceId", str)
SessionId = NewType("SessionId", str)
RunId = NewType("RunId", str)
WorkerId = NewType("WorkerId", str)
"""A worker incarnation: ``<name>.<boot nonce>``. The name survives a restart, the id does not."""
ClaimToken = NewType("ClaimToken", str)
"""A unique 128-bit nonce (32 hex digits) supplied by the claimer. Compared only for equality."""
EpochId = NewType("EpochId", str)
KeyId = NewType("KeyId", str)
MailboxId = NewType("MailboxId", str)
"""Identifies a mailbox. Recreating a mailbox at the same address gives it a new ID."""
MessageId = NewType("MessageId", str)
DeliveryId = NewType("DeliveryId", str)
"""Identifies one attempt to deliver a message to an agent. Results with an older ID are ignored."""


def worker_name(worker_id: WorkerId) -> str:
    """Return the name part of a worker ID."""
    return worker_id.rpartition(".")[0] or worker_id
