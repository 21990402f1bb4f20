"""Receive Slack's events over a socket that the bridge opens, so that it needs no public address."""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from slack_sdk.errors import SlackApiError, SlackClientError
from slack_sdk.socket_mode import SocketModeClient
from slack_sdk.socket_mode.client import BaseSocketModeClient
from slack_sdk.socket_mode.request import SocketModeRequest
from slack_sdk.socket_mode.response import SocketModeResponse

from oah.errors import InvalidRequest, Unavailable
from oah.slack.web_api import SlackApi

log = logging.getLogger(__name__)

_APP_TOKEN_HINT = (
    "create an app-level token with the scope connections:write under Basic Information, and set OAH_SLACK__APP_TOKEN"
)


@dataclass(frozen=True, slots=True)
class Envelope:
    """An event or a click. Slack repeats an event until it is acknowledged."""

    payload: Mapping[str, Any]
    acknowledge: Callable[[], None]


class Socket:
    """A connection that reopens itself. `receive` is called in Slack's order, and must not block."""

    def __init__(self, app_token: str, slack: SlackApi, receive: Callable[[Envelope], None]) -> None:
        # Several listener threads would reorder the events.
        self._client = SocketModeClient(app_token, web_client=slack.client, concurrency=1)
        self._client.socket_mode_request_listeners.append(self._pass_on)
        self._receive = receive

    @property
    def is_open(self) -> bool:
        """Whether events can arrive."""
        return self._client.is_connected()

    def verify_token(self) -> None:
        """Ask Slack for a socket's address, without opening it. Raises InvalidRequest or Unavailable."""
        try:
            self._client.issue_new_wss_url()
        except SlackApiError as error:
            reason = error.response.get("error")
            raise InvalidRequest(f"Slack has refused the app token: {reason}", hint=_APP_TOKEN_HINT) from error
        except (SlackClientError, OSError) as error:
            raise Unavailable(f"cannot reach Slack: {error}") from error

    def open(self) -> None:
        """Connect. Raises Unavailable."""
        try:
            self._client.connect()
        except (SlackClientError, OSError) as error:
            raise Unavailable(f"cannot open a socket to Slack: {error}") from error

    def close(self) -> None:
        """Disconnect for good."""
        self._client.close()

    def _pass_on(self, _client: BaseSocketModeClient, request: SocketModeRequest) -> None:
        def acknowledge() -> None:
            try:
                self._client.send_socket_mode_response(SocketModeResponse(request.envelope_id))
            except (SlackClientError, OSError) as error:
                log.warning("cannot acknowledge an event, so Slack will repeat it: %s", error)

        self._receive(Envelope(request.payload, acknowledge))
