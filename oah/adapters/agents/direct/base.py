"""Track the open requests in both directions, which is the same for each protocol."""

import itertools
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import Future

from oah.adapters.agents.direct.connection import TRUNCATED, LineConnection
from oah.adapters.agents.protocol import pipes
from oah.adapters.agents.protocol.interface import (
    PEEK_SECONDS,
    PROTOCOL_VERSION,
    Call,
    UserRequest,
    mentions_other_calls,
)
from oah.core.dialogue.protocol.activity import ACTIVITY_UPDATE
from oah.core.dialogue.protocol.fields import Json
from oah.core.dialogue.protocol.permissions import PermissionOption
from oah.core.dialogue.protocol.program_info import PROGRAM_UPDATE
from oah.core.dialogue.protocol.turn import METHOD_NOT_FOUND, RpcError
from oah.errors import AgentError

CAPABILITIES = {
    "protocolVersion": PROTOCOL_VERSION,
    "agentCapabilities": {
        "sessionCapabilities": {"resume": {}, "title": {}},
        "promptCapabilities": {"image": True, "embeddedContext": True},
    },
}
"""What both programs can do, as the response to ACP's `initialize`."""

type OnResponse = Callable[[Json | RpcError], None]


class DirectClient(ABC):
    """The shared part of `oah.adapters.agents.protocol.interface.Client`. `warn` adds a warning to the run."""

    def __init__(self, connection: LineConnection, warn: Callable[[str], None]) -> None:
        self.session_id = ""
        self.takes_literal_text = False
        self._connection = connection
        self._warn = warn
        self._turn = Call({})
        self._numbers = itertools.count(1)
        self._awaited: dict[str, OnResponse] = {}
        self._asked: dict[str, tuple[UserRequest, Callable[[Json], None]]] = {}
        self._received: list[Json | UserRequest] = []

    @abstractmethod
    def _handle(self, message: Json) -> None:
        """Process a message from the program. An unknown notification is ignored."""

    @abstractmethod
    def _is_report(self, message: Json) -> bool:
        """Return whether a message only reports work that is done, so that no decision depends on its content."""

    def authenticate(self, method: str) -> Call:
        """Refuse, because the programs read their credentials from variables and files."""
        return Call(RpcError(METHOD_NOT_FOUND, f"the protocol has no authentication method {method!r}"))

    def poll(self, seconds: float) -> list[Json | UserRequest]:
        # It returns early only if there is news, so that an empty result means an empty pipe.
        deadline = time.monotonic() + seconds
        before = len(self._awaited), self._turn.response
        self._exchange(0)
        while not self._received and before == (len(self._awaited), self._turn.response):
            if (left := deadline - time.monotonic()) <= 0:
                break
            self._exchange(left)
        received, self._received = self._received, []
        return received

    def has_other_calls(self, call_id: str) -> bool:
        try:
            self._exchange(PEEK_SECONDS)
        except AgentError:
            return True
        return mentions_other_calls(self._received, call_id)

    def answer(self, request: UserRequest, response: Json | None) -> None:
        for key, (asked, respond) in self._asked.items():
            if asked is request:
                self._withdraw(key)
                respond(response or {})
                return

    def fileno(self) -> int:
        return self._connection.fileno()

    def close(self) -> None:
        self._connection.close()

    def _exchange(self, seconds: float) -> None:
        for message in self._connection.exchange(seconds):
            if TRUNCATED in message:
                self._accept_truncated(message)
            self._handle(message)

    def _accept_truncated(self, message: Json) -> None:
        """Warn of a truncated report. Any other message ends the connection: nobody may approve half a request."""
        limit = pipes.MAX_MESSAGE_BYTES
        if not self._is_report(message):
            self.close()
            raise AgentError(f"a message of the program exceeded {limit} bytes", code="agent_protocol_error")
        self._warn(f"the program's report of a tool call exceeded {limit} bytes, so its step may lack details")

    def _expect(self, on_response: OnResponse) -> str:
        """Register `on_response` for a new request to the program, and return the ID to send with that request."""
        key = f"oah-{next(self._numbers)}"
        self._awaited[key] = on_response
        return key

    def _resolve(self, key: str, response: Json | RpcError) -> None:
        if (on_response := self._awaited.pop(key, None)) is not None:
            on_response(response)

    def _ask(
        self, key: str, params: Json, options: tuple[PermissionOption, ...] | None, respond: Callable[[Json], None]
    ) -> None:
        """Queue the program's request for a permission or a form, so that the next `poll` returns it.

        `key` identifies the request. `options` is None for a form. `respond` is called with the ACP response, which is
        empty if the request was dismissed.
        """
        request = UserRequest(params, options, Future[Json]())
        self._asked[key] = request, respond
        self._received.append(request)

    def _withdraw(self, key: str) -> None:
        if key in self._asked:
            self._asked.pop(key)[0].response.set_result({})

    def _warn_of_refusal(self, name: str) -> None:
        self._warn(f"OAH refused the program's request {name[:80]!r}, which it does not support")

    def _update(self, kind: str, fields: Json) -> None:
        self._received.append({"sessionUpdate": kind, **fields})

    def _introduce(self, *, model: str = "", version: str = "", fallback: str = "") -> None:
        self._update(PROGRAM_UPDATE, {"model": model, "version": version, "fallback": fallback})

    def _report_activity(self, *, is_working: bool) -> None:
        self._update(ACTIVITY_UPDATE, {"is_working": is_working})

    def _say(self, text: str, message_id: str) -> None:
        self._update("agent_message_chunk", {"content": {"text": text}, "messageId": message_id})


def complete(call: Call, convert: Callable[[Json], Json] = dict) -> OnResponse:
    """Return a callback that gives a call its converted response, or its error."""

    def on_response(response: Json | RpcError) -> None:
        call.response = response if isinstance(response, RpcError) else convert(response)

    return on_response
