"""Check each mention, click and post against the operator's rules and Slack's current facts."""

from dataclasses import dataclass

from oah.client import Client
from oah.core.model.slack import App
from oah.errors import Forbidden, OahError, Unauthorized, Unavailable
from oah.slack.rules import posts, wording
from oah.slack.rules.access import AccessRules, find_channel_refusal, find_person_refusal, name_actor
from oah.slack.web_api import SlackApi


class NotAdmitted(Forbidden):
    """The rules refuse a person or a channel. `reply` tells the person what to do."""

    def __init__(self, message: str, *, reply: str, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.reply = reply


def explain(error: OahError) -> str:
    """Return the private reply to a mention or a click that has failed."""
    if isinstance(error, NotAdmitted):
        return f"{error.reply} ({error.message})"
    return wording.UNREACHABLE if isinstance(error, Unavailable | Unauthorized) else posts.describe_error(error)


@dataclass(frozen=True, slots=True)
class Gate:
    """Thread-safe access checks. Methods raise what `SlackApi` raises."""

    oah: Client
    slack: SlackApi
    app: App
    rules: AccessRules

    def admit(self, channel: str, user: str) -> Client:
        """Return a client that acts for a person in a channel. Raises Forbidden if they may not instruct there."""
        self.require_channel(channel)
        found = self.slack.read_user(user)
        if refusal := find_person_refusal(found, self.app.team, self.rules):
            raise NotAdmitted(refusal, reply=wording.PERSON_REFUSED)
        return self.oah.acting_for(name_actor(found))

    def require_channel(self, channel: str, *, max_age: float = 0) -> None:
        """Raise Forbidden unless the bridge may work in a channel.

        A channel can become shared at any time, so its document is at most `max_age` seconds old.
        """
        if channel not in self.rules.channels:
            message, hint = f"OAH is not set up for the channel {channel}", f"start it with --channel {channel}"
            raise NotAdmitted(message, reply=wording.CHANNEL_UNKNOWN, hint=hint)
        if refusal := find_channel_refusal(self.slack.read_channel(channel, max_age=max_age), self.rules):
            raise NotAdmitted(f"OAH cannot work in the channel {channel}: {refusal}", reply=wording.CHANNEL_REFUSED)

    def may_instruct(self, user: str) -> bool:
        """Return whether the agent may read a person's messages."""
        return bool(user) and find_person_refusal(self.slack.read_user(user), self.app.team, self.rules) is None
