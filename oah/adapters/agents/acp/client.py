"""Synchronous ACP client on the `agent-client-protocol` package.

Each client has a private event loop that runs only inside `poll`, in the calling thread. A waiting agent
therefore needs no thread, and a program that writes faster than the worker reads is blocked by its pipe.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack, suppress
from io import FileIO
from pathlib import PurePath
from typing import Any

from acp import RequestError, schema
from acp.connection import Connection

import oah
from oah.adapters.agents.protocol.interface import (
    PEEK_SECONDS,
    PROTOCOL_VERSION,
    Call,
    UserRequest,
    mentions_other_calls,
)
from oah.adapters.agents.protocol.pipes import MAX_MESSAGE_BYTES, create_pipes, open_streams
from oah.core.dialogue.direct.content import quote_file
from oah.core.dialogue.protocol.content import order_blocks
from oah.core.dialogue.protocol.fields import Json, get_object, get_text
from oah.core.dialogue.protocol.permissions import PermissionOption
from oah.core.dialogue.protocol.steps import SUBAGENT_FIELD
from oah.core.dialogue.protocol.turn import RpcError
from oah.errors import AgentError


class AcpClient:
    """Connection to an agent program that speaks the Agent Client Protocol (ACP). Implements `Client`."""

    takes_literal_text = False

    def __init__(self, directory: PurePath, *, uid: int | None) -> None:
        """Create the pipes in `directory`. Raises OSError."""
        self.session_id = ""
        self._lock = threading.Lock()
        self._loop = asyncio.new_event_loop()
        self._cleanup = ExitStack()
        self._arrived = asyncio.Event()
        self._received: list[Json | UserRequest] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._disconnected = False
        try:
            self._incoming, outgoing = create_pipes(directory, self._cleanup, uid=uid)
            self._connection = self._loop.run_until_complete(self._connect(outgoing))
        except BaseException:
            self._cleanup.close()
            self._loop.close()
            raise

    async def _connect(self, outgoing: FileIO) -> Connection:
        reader, writer = await open_streams(self._incoming, outgoing, self._cleanup)
        return Connection(self._handle, writer, reader)

    # Messages to the program, which are sent by the next `poll`

    def initialize(self, *, subagents: bool) -> Call:
        """Negotiate the protocol. No file or terminal access is offered, so tools run with the agent's privileges."""
        session = schema.ClientSessionCapabilities(notices=schema.NoticeCapabilities())
        request = schema.InitializeRequest(
            protocol_version=PROTOCOL_VERSION,
            client_capabilities=schema.ClientCapabilities.model_validate(
                {"session": session, "elicitation": {"form": {}}, "subagents": {} if subagents else None}
            ),
            client_info=schema.Implementation(name="oah", version=oah.__version__),
        )
        return self._call("initialize", request)

    def authenticate(self, method: str) -> Call:
        """Select an authentication method."""
        return self._call("authenticate", schema.AuthenticateRequest(method_id=method))

    def new_session(self, settings: Json) -> Call:
        """Start a conversation."""
        return self._call("session/new", schema.NewSessionRequest.model_validate(settings))

    def load_session(self, settings: Json, *, replay: bool) -> Call:
        """Resume the conversation `session_id`. With `replay`, the program repeats it as updates."""
        request = schema.LoadSessionRequest.model_validate({**settings, "sessionId": self.session_id})
        return self._call("session/load" if replay else "session/resume", request)

    def set_mode(self, mode: str) -> Call:
        """Select the session's mode."""
        return self._call("session/set_mode", schema.SetSessionModeRequest(session_id=self.session_id, mode_id=mode))

    def set_title(self, title: str) -> Call:
        """Name the conversation."""
        return self._call("session/set_title", schema.SetSessionTitleRequest(session_id=self.session_id, title=title))

    def prompt(
        self, text: str, files: Sequence[Json] = (), *, is_literal: bool = True, is_command: bool = False
    ) -> Call:
        """Start a turn. The response arrives when it ends."""
        if not is_literal:  # An adapter may move embedded files to the end of the message.
            files = [{"type": "text", "text": quote_file(each)} if "resource" in each else each for each in files]
        return self._call("session/prompt", self._build_prompt(order_blocks(text, files, is_literal=is_literal)))

    def steer(self, text: str) -> Call:
        """Add text to the running turn through the steering extension, without ever starting another turn."""
        meta = {"steering": {"idleBehavior": "promptRequired"}}
        return self._call("_session/steering", self._build_prompt([{"type": "text", "text": text}], meta))

    def cancel(self) -> None:
        """Ask the program to end the running turn."""
        self._start(lambda: self._connection.send_notification("session/cancel", {"sessionId": self.session_id}))

    def answer(self, request: UserRequest, response: Json | None) -> None:
        """Respond to a request, or dismiss it with None. Does nothing if the program has withdrawn it."""
        dismissal: Json = {"action": "cancel"} if request.options is None else {"outcome": {"outcome": "cancelled"}}
        with self._lock:
            if not request.response.done():
                request.response.set_result(response or dismissal)

    def _build_prompt(self, blocks: Sequence[Json], meta: Json | None = None) -> schema.PromptRequest:
        return schema.PromptRequest.model_validate({"sessionId": self.session_id, "prompt": blocks, "_meta": meta})

    def _call(self, method: str, request: Any) -> Call:
        call, params = Call(), request.model_dump(mode="json", by_alias=True, exclude_none=True)

        async def send() -> None:
            try:
                call.response = get_object(await self._connection.send_request(method, params))
            except RequestError as error:
                code: object = error.code  # The library passes on whatever the program sent.
                call.response = RpcError(code if isinstance(code, int) else 0, str(error), error.data)

        self._start(send)
        return call

    def _start(self, send: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with self._lock:
            if not self._loop.is_closed():
                task = self._loop.create_task(send())
                self._tasks.add(task)
                task.add_done_callback(self._finish_task)

    def _finish_task(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._disconnected |= task.cancelled() or task.exception() is not None
        self._arrived.set()

    # Messages from the program

    def poll(self, seconds: float) -> list[Json | UserRequest]:
        """Exchange messages for up to `seconds`, and return new session updates and requests in order.

        Raises AgentError `agent_protocol_error` if the connection is unusable.
        """
        with self._lock:
            if self._disconnected:
                raise AgentError(
                    f"the ACP connection was closed, or a message was invalid or exceeded {MAX_MESSAGE_BYTES} bytes",
                    code="agent_protocol_error",
                )
            self._loop.run_until_complete(self._wait(seconds))
            self._arrived.clear()
            received, self._received = self._received, []
            return received

    def has_other_calls(self, call_id: str) -> bool:
        with self._lock:
            if self._disconnected:
                return True
            self._loop.run_until_complete(asyncio.sleep(PEEK_SECONDS))
            return mentions_other_calls(self._received, call_id)

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when the program has written."""
        return self._incoming.fileno()

    async def _wait(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._arrived.wait(), seconds)

    async def _handle(self, method: str, params: Any, is_notification: bool) -> Json | None:  # noqa: FBT001
        if method == "session/request_permission":
            offered = schema.RequestPermissionRequest.model_validate(params).options
            return await self._ask(
                params, tuple(PermissionOption(each.option_id, each.kind, each.name) for each in offered)
            )
        if method == "elicitation/create" and get_text(params, "mode") == "form":
            return await self._ask(params, None)
        if not is_notification:
            raise RequestError.method_not_found(method)
        # Of a subagent's session, only the tool calls belong to the turn.
        is_own = self.session_id in ("", get_text(params, "sessionId"))
        if method == "session/update" and (is_own or get_text(params, "update", "toolCallId")):
            self._received.append({**get_object(params, "update"), **({} if is_own else {SUBAGENT_FIELD: True})})
            self._arrived.set()
        elif method.startswith("_") and is_own:  # An extension, which may carry the program's state.
            self._received.append({**get_object(params), "sessionUpdate": method})
            self._arrived.set()
        return None

    async def _ask(self, params: Json, options: tuple[PermissionOption, ...] | None) -> Json:
        response: asyncio.Future[Json] = self._loop.create_future()
        self._received.append(UserRequest(params, options, response))
        self._arrived.set()
        return await response

    def close(self) -> None:
        """Close the pipes, which tells the program to exit. Idempotent."""
        self._disconnected = True
        with self._lock:
            if not self._loop.is_closed():
                self._loop.run_until_complete(self._shut_down())
                self._loop.close()

    async def _shut_down(self) -> None:
        await self._connection.close()
        self._cleanup.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
