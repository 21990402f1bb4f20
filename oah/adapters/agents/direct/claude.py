"""Drive `claude -p` with stream-json on its input and output."""

import uuid
from collections.abc import Callable, Sequence

from oah.adapters.agents.direct.base import CAPABILITIES, DirectClient, OnResponse, complete
from oah.adapters.agents.direct.connection import LineConnection
from oah.adapters.agents.protocol.interface import Call
from oah.core.dialogue.direct import claude
from oah.core.dialogue.direct.claude_permissions import Site
from oah.core.dialogue.direct.content import build_form
from oah.core.dialogue.input.commands import is_slash_command
from oah.core.dialogue.input.mentions import has_mention
from oah.core.dialogue.protocol.content import order_blocks
from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.steps import SUBAGENT_FIELD
from oah.core.dialogue.protocol.turn import RpcError
from oah.core.dialogue.user_configuration import OWN_MODE
from oah.core.parsing.versions import is_older

STATE_EVENTS_ENV = {"CLAUDE_CODE_EMIT_SESSION_STATE_EVENTS": "1"}
_NO_STATE_WARNING = "the program does not report when it is idle, so the run may have ended before its subagents"
_NO_CONVERSATION = "No conversation found"
_LITERAL_TEXT_VERSION = "2.1.248"
"""The first version that can be told not to expand paths in a prompt. Earlier ones ignore `client_composed`."""
_UNAUTHORIZED = 401
_KEY_RETRIES = 5
"""How often the program may retry a rejected key before OAH ends the turn.

By itself, it would retry for minutes. These retries take about 20 seconds, which is enough to renew a login.
"""


class ClaudeClient(DirectClient):
    """Connection to one `claude -p` process. Implements `Client`.

    The command line names the conversation, so the program must get `arguments`.

    One prompt can produce several `result` messages, because each subagent's report wakes the model. The response is
    the last result before the program says that it is idle. It says so only with `STATE_EVENTS_ENV`.
    That state misses a subagent which a background command has woken, and in old versions every background subagent.
    """

    def __init__(
        self, connection: LineConnection, warn: Callable[[str], None], *, resume: str | None, settings: Json, site: Site
    ) -> None:
        """Resume the conversation `resume`, or start one. `settings` are fields of the `initialize` request."""
        super().__init__(connection, warn)
        self.session_id = resume or str(uuid.uuid4())
        self.arguments = (f"--{'resume' if resume else 'session-id'}={self.session_id}",)
        self._settings = settings
        self._site = site
        self._startup = Call()
        self._resume_error: RpcError | None = None
        self._streamed_message = ""
        self._queued_inputs: set[str] = set()
        self._state = ""
        """The program's latest state, or empty if it has reported none."""
        self._subagents: set[str] = set()
        self._ended_tasks: set[str] = set()
        """The background tasks that have ended, but may still be counted as working subagents.

        Old versions of the program send no `task_notification` for a report that joins the parent's next request.
        """
        self._result: Json | RpcError | None = None
        self._rejection: RpcError | None = None
        """The result of a turn that was interrupted because the provider kept rejecting its key."""
        self._rejections = 0
        self._has_compacted = False

    # Messages to the program

    def initialize(self, *, subagents: bool) -> Call:
        self._control("initialize", self._settings, complete(self._startup, self._read_capabilities))
        return self._startup

    def _read_capabilities(self, response: Json) -> Json:
        self.takes_literal_text = not is_older(get_text(response, "claude_code_version"), _LITERAL_TEXT_VERSION)
        return CAPABILITIES

    def new_session(self, settings: Json) -> Call:
        return Call({"sessionId": self.session_id})

    def load_session(self, settings: Json, *, replay: bool) -> Call:
        return Call(self._resume_error or {})

    def set_mode(self, mode: str) -> Call:
        if mode == OWN_MODE:
            return Call({})
        call = Call()
        self._control("set_permission_mode", {"mode": mode}, complete(call))
        return call

    def set_title(self, title: str) -> Call:
        call = Call()
        self._control("rename_session", {"title": title}, complete(call))
        return call

    def prompt(
        self, text: str, files: Sequence[Json] = (), *, is_literal: bool = True, is_command: bool = False
    ) -> Call:
        self._turn = Call()
        self._result = self._rejection = None
        self._queued_inputs.clear()
        self._send_input(text, files, is_literal=is_literal and not is_command)
        return self._turn

    def steer(self, text: str) -> Call:
        if self._turn.response is not None:
            return Call({})
        self._queued_inputs.add(self._send_input(text, (), is_literal=True))
        return Call({"outcome": "injected"})

    def cancel(self) -> None:
        turn = self._turn

        def end_turn(_: object) -> None:
            if turn is self._turn and self._state:  # No `result` follows if the model only waited for subagents.
                self._result = {"stopReason": "cancelled"}
                self._subagents.clear()
                self._follow_state()

        self._queued_inputs.clear()
        self._control("interrupt", {"cancel_queued": True}, end_turn)

    def _send_input(self, text: str, files: Sequence[Json], *, is_literal: bool) -> str:
        key = str(uuid.uuid4())
        content = order_blocks(text, [claude.convert_file(each) for each in files], is_literal=is_literal)
        needs_switch = is_slash_command(text) or any(has_mention(get_text(block, "text")) for block in content)
        # The switch can also delay the program's own reminders until the first tool call, so other text lacks it.
        switch = {"client_composed": True} if is_literal and needs_switch else {}
        self._connection.send({"type": "user", "uuid": key, "message": {"role": "user", "content": content}, **switch})
        return key

    def _control(self, subtype: str, fields: Json, on_response: OnResponse) -> None:
        request = {"subtype": subtype, **fields}
        self._connection.send({"type": "control_request", "request_id": self._expect(on_response), "request": request})

    # Messages from the program

    def _handle(self, message: Json) -> None:
        match get_text(message, "type"):
            case "control_response" | "control_request" | "control_cancel_request":
                self._handle_control(message)
            case "stream_event":
                self._handle_event(get_object(message, "event"), is_own=not message.get("parent_tool_use_id"))
            case "assistant" | "user":
                self._handle_message(message)
            case "command_lifecycle":
                track = self._queued_inputs.add if message.get("state") == "queued" else self._queued_inputs.discard
                track(get_text(message, "command_uuid"))
            case "system":
                self._handle_system(message)
            case "result":
                self._handle_result(message)
            case _:
                pass

    def _is_report(self, message: Json) -> bool:
        return message.get("type") == "user"

    def _handle_control(self, message: Json) -> None:
        key = get_text(message, "request_id")
        match message:
            case {"type": "control_cancel_request"}:
                self._withdraw(key)
            case {"type": "control_response", "response": dict(body)}:
                error = RpcError(0, get_text(body, "error")) if body.get("subtype") == "error" else None
                self._resolve(get_text(body, "request_id"), error or get_object(body, "response"))
            case {"type": "control_request"}:
                self._handle_request(key, get_object(message, "request"))
            case _:
                pass

    def _handle_request(self, key: str, request: Json) -> None:
        def respond(response: Json, subtype: str = "success") -> None:
            body = {"subtype": subtype, "request_id": key, **response}
            self._connection.send({"type": "control_response", "response": body})

        name = get_text(request, "subtype")
        if questions := claude.list_questions(request):
            form = build_form(questions)
            self._ask(key, form, None, lambda answer: respond({"response": claude.answer_questions(request, answer)}))
        elif name == "can_use_tool":
            tool = claude.parse_tool_request(request, self._site)
            params = {"toolCall": tool.call}
            self._ask(key, params, tool.options, lambda answer: respond({"response": claude.answer_tool(tool, answer)}))
        elif name == "elicitation" and request.get("mode", "form") == "form":
            form = {"message": get_text(request, "message"), "requestedSchema": get_object(request, "requested_schema")}
            self._ask(key, form, None, lambda answer: respond({"response": answer or {"action": "cancel"}}))
        else:
            self._warn_of_refusal(name)
            respond({"error": f"{name} is not supported"}, "error")

    def _handle_event(self, event: Json, *, is_own: bool) -> None:
        if is_own and event.get("type") == "message_start":
            self._streamed_message = get_text(event, "message", "id")
            self._subagents -= self._ended_tasks
            self._ended_tasks.clear()
        elif is_own and (text := get_text(event, "delta", "text")):
            self._say(text, self._streamed_message)
        elif event.get("type") == "content_block_delta":
            self._update("agent_thought_chunk", {})

    def _handle_message(self, message: Json) -> None:
        self._queued_inputs.discard(get_text(message, "uuid"))
        message_id = get_text(message, "message", "id")
        is_subagent = bool(message.get("parent_tool_use_id"))
        is_reply = message["type"] == "assistant" and not (is_subagent or message.get("error"))
        for block in map(get_object, get_list(message, "message", "content")):
            match block:
                case {"type": "text", "text": str(text)} if is_reply and message_id != self._streamed_message:
                    self._say(text, message_id)
                case {"type": "tool_use", "id": str(call_id), "name": str(name)}:
                    given = get_object(block, "input")
                    call = claude.describe_call(call_id, name, given, self._site.cwd)
                    self._update("tool_call", {**call, SUBAGENT_FIELD: True} if is_subagent else call)
                case {"type": "tool_result"}:
                    self._update("tool_call_update", claude.describe_result(block))
                case _:
                    pass

    def _handle_system(self, message: Json) -> None:
        if mode := get_text(message, "permissionMode"):
            self._update("current_mode_update", {"currentModeId": mode})
        match message:
            case {"subtype": "init", "session_id": str(session_id)}:  # `/clear` starts another conversation.
                self.session_id = session_id
                self._introduce(model=get_text(message, "model"), version=get_text(message, "claude_code_version"))
                for name in claude.list_failed_servers(message):
                    self._warn(f"the MCP server {name} did not start")
            case {"subtype": "api_retry"}:
                self._handle_retry(message)
            case {"subtype": "compact_boundary"}:
                self._has_compacted = True
            case {"subtype": "informational", "content": str(text)}:
                self._update("notice", {"title": text})
            case _:
                self._handle_activity(message)

    def _handle_retry(self, retry: Json) -> None:
        earlier = 0 if retry.get("attempt") == 1 else self._rejections
        self._rejections = earlier + 1 if retry.get("error_status") == _UNAUTHORIZED else 0
        if self._rejections > _KEY_RETRIES and self._rejection is None:
            self._rejection = RpcError(_UNAUTHORIZED, "Failed to authenticate: the provider rejects the API key (401)")
            self.cancel()

    def _handle_activity(self, message: Json) -> None:
        match message:
            case {"subtype": "session_state_changed", "state": str(state)}:
                self._state = state
                self._follow_state()
            case {"subtype": "task_started"} if not self._state:
                self._warn(_NO_STATE_WARNING)
            case {"subtype": "task_started", "task_type": "local_agent" | "local_workflow", "task_id": str(task)}:
                self._subagents.add(task)
                self._ended_tasks.discard(task)
                self._follow_state()
            case {"subtype": "task_updated", "task_id": str(task), "patch": {"end_time": _}}:
                self._ended_tasks.add(task)
            case {"subtype": "task_notification", "task_id": str(task)}:
                self._subagents.discard(task)
                self._follow_state()
            case _:
                pass

    def _handle_result(self, result: Json) -> None:
        if self._startup.response is None:
            self._fail_startup(claude.read_error(result))
            return
        tokens = claude.count_tokens(result) if self._has_compacted else {}
        cost = {"amount": result.get("total_cost_usd"), "currency": "USD"}
        self._update("usage_update", {"cost": cost, "_meta": {"usage": tokens}})
        self._has_compacted = False
        if not self._queued_inputs:
            self._result = claude.convert_result(result)
            self._respond_if_idle()

    @property
    def _is_working(self) -> bool:
        return self._state not in ("idle", "") or bool(self._subagents)

    def _follow_state(self) -> None:
        self._report_activity(is_working=self._is_working)
        self._respond_if_idle()

    def _respond_if_idle(self) -> None:
        """Complete the prompt with the latest result, if the program is idle and no input is queued.

        If a background command has started a further turn, that turn's result has replaced the earlier one.
        """
        if not self._is_working and self._result is not None and not self._queued_inputs:
            self._turn.response = self._rejection or self._result

    def _fail_startup(self, reason: str) -> None:
        """Report a missing conversation as the failure of `load_session`, after which the worker starts a new one."""
        error = RpcError(0, reason)
        if _NO_CONVERSATION in reason:
            self._resume_error = error
            self._startup.response = CAPABILITIES
        else:
            self._startup.response = error
