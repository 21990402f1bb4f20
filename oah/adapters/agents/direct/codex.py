"""Drive `codex app-server`, whose JSON-RPC protocol has threads, turns and items."""

from collections.abc import Callable, Sequence

import oah
from oah.adapters.agents.direct.base import CAPABILITIES, DirectClient, OnResponse, complete
from oah.adapters.agents.direct.connection import LineConnection
from oah.adapters.agents.protocol.interface import Call
from oah.core.dialogue.config.versions import extract_version
from oah.core.dialogue.direct import codex
from oah.core.dialogue.direct.content import ModelQuestion, build_form, read_answers
from oah.core.dialogue.direct.decisions import ToolRequest
from oah.core.dialogue.launch import merge_config
from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.steps import SUBAGENT_FIELD
from oah.core.dialogue.protocol.turn import METHOD_NOT_FOUND, RpcError
from oah.core.dialogue.turn_log import describe_fallback

_PROGRESS = ("item/reasoning/summaryTextDelta", "item/reasoning/textDelta", "item/commandExecution/outputDelta")
_REPORTS = ("item/completed", "turn/diff/updated", *_PROGRESS)
_THREAD_EVENTS = ("turn/started", "turn/completed", "thread/closed")


class CodexClient(DirectClient):
    """Connection to one `codex app-server` process. Implements `Client`.

    The session is one thread. Of a subagent's thread, only tool calls and requests count.

    The program is working while any thread has a turn.
    """

    def __init__(self, connection: LineConnection, warn: Callable[[str], None], *, config: Json, mode: str) -> None:
        """Prepare a thread. `config` overrides the program's `config.toml`."""
        super().__init__(connection, warn)
        self.takes_literal_text = True
        self._config = config
        self._mode = codex.find_mode(mode) or codex.MODES["read-only"]
        self._active_turns: dict[str, str] = {}
        """The ID of each thread's running turn."""
        self._is_prompt_accepted = False
        self._once_started: list[Callable[[], None]] = []
        """Actions that need the ID of a turn that has not started yet."""
        self._streamed_messages: set[str] = set()
        self._open_calls: dict[str, Json] = {}

    @property
    def _turn_id(self) -> str:
        return self._active_turns.get(self.session_id, "")

    # Messages to the program

    def initialize(self, *, subagents: bool) -> Call:

        def acknowledge(server: Json) -> Json:
            self._introduce(version=extract_version(get_text(server, "userAgent").partition("/")[2]) or "")
            self._connection.send({"method": "initialized"})
            return CAPABILITIES

        client = {"name": "oah", "version": oah.__version__}
        return self._call("initialize", {"clientInfo": client, "capabilities": {"experimentalApi": True}}, acknowledge)

    def new_session(self, settings: Json) -> Call:
        return self._call("thread/start", self._describe_thread(settings["cwd"]), self._enter_thread)

    def load_session(self, settings: Json, *, replay: bool) -> Call:
        params = {**self._describe_thread(settings["cwd"]), "threadId": self.session_id, "excludeTurns": True}
        if self._mode is codex.PROGRAMS_MODE:
            return self._resume_as_new({**params, "cwd": settings["cwd"]})
        if params["model"] or params["modelProvider"]:
            return self._call("thread/resume", params, self._enter_thread)
        return self._resume_with_default_model(params)

    def _resume_with_default_model(self, params: Json) -> Call:
        """Name the configured provider, because the thread would otherwise keep its earlier model and effort."""
        call = Call()

        def resume(read: Json | RpcError) -> None:
            provider = None if isinstance(read, RpcError) else get_text(read, "config", "model_provider") or "openai"
            self._request("thread/resume", {**params, "modelProvider": provider}, complete(call, self._enter_thread))

        self._request("config/read", {"cwd": params["cwd"]}, resume)
        return call

    def _resume_as_new(self, params: Json) -> Call:
        """Resume in the mode that the program chooses for a new thread, because a resumed one keeps its earlier mode.

        To learn that mode, this starts a temporary thread with all MCP servers disabled.
        """
        call = Call()

        def then(step: Callable[[Json], None]) -> OnResponse:
            return lambda response: complete(call)(response) if isinstance(response, RpcError) else step(response)

        def start_trial(read: Json) -> None:
            servers = {name: {"enabled": False} for name in get_object(read, "config", "mcp_servers")}
            trial = {**self._describe_thread(params["cwd"]), "config": {**self._config, "mcp_servers": servers}}
            self._request("thread/start", {**trial, "ephemeral": True}, then(resume))

        def resume(trial: Json) -> None:
            self._call("thread/unsubscribe", {"threadId": get_text(trial, "thread", "id")})
            self._request(
                "thread/resume", {**params, **codex.repeat_choices(trial)}, complete(call, self._enter_thread)
            )

        self._request("config/read", {"cwd": params["cwd"]}, then(start_trial))
        return call

    def _enter_thread(self, opened: Json) -> Json:
        self._introduce(model=get_text(opened, "model"))
        return {"sessionId": get_text(opened, "thread", "id")}

    def set_mode(self, mode: str) -> Call:
        # The next turn carries the mode.
        if (found := codex.find_mode(mode)) is None:
            return Call(RpcError(0, f"expected one of {', '.join(codex.MODES)}"))
        self._mode = found
        return Call({})

    def set_title(self, title: str) -> Call:
        return self._call("thread/name/set", {"threadId": self.session_id, "name": title})

    def prompt(
        self, text: str, files: Sequence[Json] = (), *, is_literal: bool = True, is_command: bool = False
    ) -> Call:
        turn = self._turn = Call()

        def on_response(response: Json | RpcError) -> None:
            self._is_prompt_accepted = True
            if isinstance(response, RpcError):
                turn.response = response

        self._is_prompt_accepted = False
        self._once_started.clear()
        self._streamed_messages.clear()
        command = codex.parse_command(text) if is_command else None
        method, params = command or ("turn/start", self._describe_turn(text, files))
        self._request(method, {"threadId": self.session_id, **params}, on_response)
        return turn

    def steer(self, text: str) -> Call:
        if self._turn.response is not None and not self._turn_id:
            return Call({})
        call = Call()

        def send() -> None:
            params = {"expectedTurnId": self._turn_id, "input": [{"type": "text", "text": text}]}
            on_response = complete(call, lambda _: {"outcome": "injected"})
            self._request("turn/steer", {"threadId": self.session_id, **params}, on_response)

        self._when_started(send)
        return call

    def cancel(self) -> None:

        def send() -> None:
            for thread, turn in self._active_turns.items():
                self._call("turn/interrupt", {"threadId": thread, "turnId": turn})

        if self._turn.response is None:
            self._when_started(send)
        else:
            send()

    def _when_started(self, action: Callable[[], None]) -> None:
        if self._turn_id:
            action()
        else:
            self._once_started.append(action)

    def _describe_thread(self, cwd: str) -> Json:
        """Return a thread's settings. A resumed thread would otherwise keep its earlier model and provider."""
        # Given a `cwd` without an entry, the program would trust it. Otherwise it takes that of its process.
        is_programs = self._mode is codex.PROGRAMS_MODE
        trust = {} if is_programs else {"projects": {cwd: {"trust_level": "trusted"}}}
        return {
            "cwd": None if is_programs else cwd,
            "config": merge_config(trust, self._config),
            "model": self._config.get("model"),
            "modelProvider": self._config.get("model_provider"),
            "approvalPolicy": self._mode.approval_policy,
            "approvalsReviewer": self._mode.reviewer,
            "sandbox": self._mode.sandbox,
        }

    def _describe_turn(self, text: str, files: Sequence[Json] = ()) -> Json:
        return {
            "threadId": self.session_id,
            "input": [{"type": "text", "text": text}, *map(codex.convert_file, files)],
            "approvalPolicy": self._mode.approval_policy,
            "approvalsReviewer": self._mode.reviewer,
            "sandboxPolicy": self._mode.sandbox_policy,
        }

    def _call(self, method: str, params: Json, convert: Callable[[Json], Json] = dict) -> Call:
        call = Call()
        self._request(method, params, complete(call, convert))
        return call

    def _request(self, method: str, params: Json, on_response: OnResponse) -> None:
        self._connection.send({"id": self._expect(on_response), "method": method, "params": params})

    # Messages from the program

    def _handle(self, message: Json) -> None:
        params = get_object(message, "params")
        match message:
            case {"id": key, "method": str(method)}:
                self._handle_request(key, method, params)
            case {"id": str(key), "error": dict(error)}:
                code = error.get("code")
                self._resolve(key, RpcError(code if isinstance(code, int) else 0, get_text(error, "message")))
            case {"id": str(key)}:
                self._resolve(key, get_object(message, "result"))
            case {"method": str(method)}:
                self._handle_notification(method, params)
            case _:
                pass

    def _is_report(self, message: Json) -> bool:
        return message.get("method") in _REPORTS

    def _handle_notification(self, method: str, params: Json) -> None:
        is_own = params.get("threadId") == self.session_id
        if method in _THREAD_EVENTS:
            self._follow_thread(get_text(params, "threadId"), params, has_started=method == "turn/started")
        if method in ("item/started", "item/completed"):
            self._handle_item(get_object(params, "item"), ended=method == "item/completed", is_own=is_own)
        elif method == "serverRequest/resolved":
            self._withdraw(str(params.get("requestId")))
        elif method in _PROGRESS:
            self._update("agent_thought_chunk", {})
        elif method == "hook/completed" and get_text(params, "run", "status") == "blocked":
            reasons = (get_text(each, "text") for each in get_list(params, "run", "entries"))
            self._update("notice", {"title": " ".join(reasons)})
        elif warning := codex.describe_warning(method, params):
            self._warn(warning)
        elif is_own:
            self._handle_own_turn(method, params)

    def _follow_thread(self, thread: str, params: Json, *, has_started: bool) -> None:
        if has_started:
            self._active_turns[thread] = get_text(params, "turn", "id")
        else:
            self._active_turns.pop(thread, None)
        self._report_activity(is_working=bool(self._active_turns))

    def _handle_own_turn(self, method: str, params: Json) -> None:
        if method == "item/agentMessage/delta":
            self._streamed_messages.add(get_text(params, "itemId"))
            self._say(get_text(params, "delta"), get_text(params, "itemId"))
        elif method == "turn/started":
            self._is_prompt_accepted = True
            actions, self._once_started = self._once_started, []
            for action in actions:
                action()
        elif method == "turn/completed" and self._turn.response is None and self._is_prompt_accepted:
            self._turn.response = codex.convert_turn(get_object(params, "turn"))
        elif method == "thread/tokenUsage/updated":
            self._update("usage_update", {})
        elif method == "model/rerouted":
            self._introduce(fallback=get_text(params, "toModel"))
            self._warn(describe_fallback(get_text(params, "toModel")))

    def _handle_item(self, item: Json, *, ended: bool, is_own: bool) -> None:
        item_id = get_text(item, "id")
        if (call := codex.describe_item(item, ended=ended)) is not None:
            update = call if is_own else {**call, SUBAGENT_FIELD: True}
            self._update("tool_call_update" if ended else "tool_call", update)
            self._open_calls[item_id] = call
            if ended:
                del self._open_calls[item_id]
        elif ended and is_own and item.get("type") == "agentMessage":
            if asked := get_list(item, "questions"):
                questions = [ModelQuestion(get_text(each, "title"), get_list(each, "options")) for each in asked]
                self._ask_without_blocking(item_id, questions)
            elif item_id not in self._streamed_messages:
                self._say(get_text(item, "text"), item_id)

    def _ask_without_blocking(self, key: str, questions: Sequence[ModelQuestion]) -> None:
        """Pass on questions for which the model does not wait. The answers are its next input."""

        def check(response: Json | RpcError) -> None:
            if isinstance(response, RpcError):
                self._warn(f"the agent did not get the answer to its question: {response}")

        def respond(answer: Json) -> None:
            texts = ((each.text, ", ".join(read_answers(answer, number))) for number, each in enumerate(questions))
            if reply := "\n\n".join(f"> {question}\n{text}" for question, text in texts if text):
                self._request("turn/start", self._describe_turn(reply), check)

        self._ask(key, {**build_form(questions), "_meta": {"codex": {"delivery": "async"}}}, None, respond)

    def _handle_request(self, key: object, method: str, params: Json) -> None:
        def respond(result: Json) -> None:
            self._connection.send({"id": key, "result": result})

        if (tool := self._parse_tool_request(method, params)) is not None:
            self._ask(str(key), {"toolCall": tool.call}, tool.options, lambda answer: respond(tool.respond(answer)))
        elif method == "mcpServer/elicitation/request" and params.get("mode") == "form":
            self._ask(str(key), params, None, lambda answer: respond(answer or {"action": "cancel"}))
        elif method == "item/tool/requestUserInput":
            form = build_form(codex.list_questions(params))
            self._ask(str(key), form, None, lambda answer: respond(codex.answer_questions(params, answer)))
        else:
            self._warn_of_refusal(method)
            error = {"code": METHOD_NOT_FOUND, "message": f"{method} is not supported"}
            self._connection.send({"id": key, "error": error})

    def _parse_tool_request(self, method: str, params: Json) -> ToolRequest | None:
        match method:
            case "item/commandExecution/requestApproval" | "item/fileChange/requestApproval":
                return codex.parse_approval(params)
            case "item/permissions/requestApproval":
                return codex.parse_permissions_request(params)
            case "mcpServer/elicitation/request" if get_text(params, "_meta", "codex_approval_kind") == "mcp_tool_call":
                return codex.parse_mcp_approval(params, list(self._open_calls.values()))
            case _:
                return None
