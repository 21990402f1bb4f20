"""The webhooks for which a stored secret is reserved."""

from dataclasses import dataclass
from enum import StrEnum


class SecretUser(StrEnum):
    """A kind of owner that proves webhooks with a stored secret."""

    SCHEDULE = "schedule"
    """It verifies incoming deliveries."""
    WEBHOOK = "webhook"
    """It signs outgoing deliveries."""


@dataclass(frozen=True, slots=True)
class SecretUse:
    """One use of a stored secret. `owner` is a schedule's name or a webhook's ID."""

    secret: str
    user: SecretUser
    owner: str

    def __str__(self) -> str:
        """Name the owner for a message."""
        return f"{self.user} {self.owner}"

    @property
    def refusal(self) -> str:
        """The message for a session that asks for the secret."""
        return f"secret {self.secret} belongs to {self}, so no session can have it"
