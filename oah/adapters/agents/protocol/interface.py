"""The interface of a client that exchanges messages with an agent program.

It follows the Agent Client Protocol (ACP). A client for another protocol translates to and from ACP's messages.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Protocol

from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.dialogue.protocol.permissions import PermissionOption
from oah.core.dialogue.protocol.rules import ProtocolRules
from oah.core.dialogue.protocol.turn import RpcError
from oah.ports.agent import AgentSpec

PROTOCOL_VERSION = 1
PEEK_SECONDS = 0.01


@dataclass(slots=True)
class Call:
    """A request to the program. `response` is None until `Client.poll` has received it."""

    response: Json | RpcError | None = None


class PendingResponse(Protocol):
    """The future of a response. It is done once the request is answered or withdrawn."""

    def done(self) -> bool: ...

    def set_result(self, result: Json, /) -> None: ...


@dataclass(frozen=True, slots=True)
class UserRequest:
    """The program's request that a user grant a permission or, if `options` is None, fill in a form.

    Answer it with `Client.answer`.
    """

    params: Json
    options: tuple[PermissionOption, ...] | None
    response: PendingResponse


class Client(Protocol):
    """Connection to one program. Any thread may call `close`; the other methods are for the thread that drives it.

    Messages to the program are sent by the next `poll`.
    """

    session_id: str
    takes_literal_text: bool
    """Whether the program can be told not to expand the paths in a text. It is known after `initialize`."""

    def initialize(self, *, subagents: bool) -> Call:
        """Negotiate the protocol."""

    def authenticate(self, method: str) -> Call:
        """Select an authentication method."""

    def new_session(self, settings: Json) -> Call:
        """Start a conversation."""

    def load_session(self, settings: Json, *, replay: bool) -> Call:
        """Resume the conversation `session_id`. With `replay`, the program repeats it as updates."""

    def set_mode(self, mode: str) -> Call:
        """Select the session's mode."""

    def set_title(self, title: str) -> Call:
        """Name the conversation."""

    def prompt(
        self, text: str, files: Sequence[Json] = (), *, is_literal: bool = True, is_command: bool = False
    ) -> Call:
        """Start a turn. The response arrives when it ends.

        With `is_literal`, a program that `takes_literal_text` expands no path in the whole message. Without it, `text`
        follows the files, because the program expands only a message's last block. Such a program also runs a
        slash command only with `is_command`.
        """

    def steer(self, text: str) -> Call:
        """Add literal text to the running turn, without ever starting another turn."""

    def cancel(self) -> None:
        """Ask the program to end the running turn."""

    def answer(self, request: UserRequest, response: Json | None) -> None:
        """Respond to a request, or dismiss it with None. Does nothing if the program has withdrawn it."""

    def poll(self, seconds: float) -> list[Json | UserRequest]:
        """Exchange messages for up to `seconds`, and return new session updates and requests in order.

        Raises AgentError `agent_protocol_error` if the connection is unusable.
        """

    def has_other_calls(self, call_id: str) -> bool:
        """Return whether the unread messages have a user request, or the start of a tool call other than `call_id`.

        The messages stay queued for the next `poll`. Also returns True if the connection is unusable.
        """

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when the program has written."""

    def close(self) -> None:
        """Close the pipes, which tells the program to exit. Idempotent."""


@dataclass(frozen=True, slots=True)
class Connected:
    """A new client, with the extra arguments and environment variables that its program must be started with.

    `omitted` has prefixes of the profile's arguments to leave out.
    """

    client: Client
    arguments: tuple[str, ...] = ()
    omitted: tuple[str, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)


class Connect(Protocol):
    """Creates the client for a profile's protocol."""

    def __call__(
        self,
        rules: ProtocolRules,
        spec: AgentSpec,
        scratch: PurePath,
        *,
        config: Json,
        mode: str,
        warn: Callable[[str], None],
    ) -> Connected:
        """Create a client with its pipes in `scratch`. Raises OSError, or AgentError `scratch_unwritable`."""


def mentions_other_calls(messages: Iterable[Json | UserRequest], call_id: str) -> bool:
    """Return whether the messages have a request, or the start of another tool call."""
    return any(
        isinstance(each, UserRequest)
        or (get_text(each, "sessionUpdate") == "tool_call" and get_text(each, "toolCallId") != call_id)
        for each in messages
    )
