"""Check each mention, click and post against the operator's rules and Slack's current facts."""

from __future__ import annotations

from oah.client import Client
from oah.core.model.slack import App
from oah.core.policy.slack.access import AccessRules, find_channel_refusal, find_person_refusal, name_actor
from oah.errors import Forbidden
from oah.slack.web_api import SlackApi


class Gate:
    """Thread-safe access checks. Methods raise what `SlackApi` raises."""

    def __init__(self, oah: Client, slack: SlackApi, app: App, rules: AccessRules) -> None:
        self._oah = oah
        self._slack = slack
        self._app = app
        self.rules = rules

    def admit(self, channel: str, user: str) -> Client:
        """Return a client that acts for a person in a channel. Raises Forbidden if they may not instruct there."""
        self.require_channel(channel)
        found = self._slack.read_user(user)
        if refusal := find_person_refusal(found, self._app.team, self.rules):
            raise Forbidden(refusal)
        return self._oah.acting_for(name_actor(found))

    def require_channel(self, channel: str) -> None:
        """Raise Forbidden unless the bridge may work in a channel now. A channel can become shared at any time."""
        if channel not in self.rules.channels:
            raise Forbidden(f"OAH is not set up for the channel {channel}", hint=f"start it with --channel {channel}")
        if refusal := find_channel_refusal(self._slack.read_channel(channel), self.rules):
            raise Forbidden(f"OAH cannot work in the channel {channel}: {refusal}")

    def may_instruct(self, user: str) -> bool:
        """Return whether the agent may read a person's messages."""
        return bool(user) and find_person_refusal(self._slack.read_user(user), self._app.team, self.rules) is None
