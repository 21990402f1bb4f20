"""A deterministic model server for the OpenAI (chat, responses), Anthropic and Google APIs, streamed or not.

Agent programs are checked against it without credentials or a network.

The default reply is ``ANSWER turns=<user messages so far> heard=<end of the last one>``. Directives in the last user
message change it:

* ``[[say:TEXT]]`` replies with TEXT. `MockModel.script` does so for text that should stay out of the prompt.
* ``[[long:CHARACTERS]]`` appends numbered lines.
* ``[[wait:SECONDS]]`` delays the response.
* ``[[fail:STATUS]]`` returns the provider's error for that status; 400 means that the context is too long.
* ``[[use:NAME {json}]]`` calls a tool and replies once its result arrives.

`MockModel.plan` returns a directive for a sequence of responses, which may be cut or have unusual stop reasons.

A request with `WRONG_KEY` gets 401. Every response reports `TOKENS` input and output tokens.
"""

import contextlib
import itertools
import json
import re
import threading
import time
from collections import deque
from collections.abc import Generator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal

MODEL = "mock-model"
TOKENS = 9
WRONG_KEY = "dummy-wrong-key"
ERRORS = {  # status: Anthropic type, OpenAI code, Google status, message
    400: ("invalid_request_error", "context_length_exceeded", "INVALID_ARGUMENT", "prompt is too long"),
    401: ("authentication_error", "invalid_api_key", "UNAUTHENTICATED", "Incorrect API key provided"),
    429: ("rate_limit_error", "rate_limit_exceeded", "RESOURCE_EXHAUSTED", "Rate limit reached"),
    500: ("api_error", "server_error", "INTERNAL", "Internal server error"),
}
_DIRECTIVE = re.compile(r"\[\[(say|script|long|wait|fail|use):(.*?)\]\](?!\])", re.DOTALL)
_COMPACTION = "compaction_trigger"
_PAUSE_SECONDS = 0.01
_PLAN = re.compile(r"\[\[plan:(\d+)\]\]")
_CONTEXT = re.compile(r"<([A-Za-z_-]+)>.*?</\1>", re.DOTALL)
"""Matches tagged context that agent programs add to user messages."""

_numbers = itertools.count(1)
Json = dict[str, Any]
Event = tuple[str | None, Json | str]


@dataclass(frozen=True, slots=True)
class ModelRequest:
    """A recorded request with its path, user messages and body."""

    path: str
    texts: tuple[str, ...]
    body: Json
    key: str = ""
    """The bearer token or API key."""
    received_at: float = field(default_factory=time.time, compare=False)

    @property
    def last(self) -> str:
        """The user's last text."""
        return self.texts[-1] if self.texts else ""

    @property
    def tools(self) -> list[Json]:
        """The tools on offer, which a request may also declare among its input items."""
        return [tool for holder in (self.body, *_items(self.body)) for tool in holder.get("tools") or ()]


@dataclass(frozen=True, slots=True)
class Response:
    """One response of the model: text, a tool call or an error.

    Attributes:
        thought_tokens: Reasoning tokens to report in the Google API, in addition to `TOKENS`.
        error: The code and message to send with `status`, instead of those in `ERRORS`.
        tool: The tool to call, as `NAME` or `NAMESPACE.NAME`. In Anthropic's API, `text` precedes the call.
        arguments: A JSON object, or text for a free-form tool.
        stop: Why the text ends. With `disconnect`, the stream closes before its final event.
    """

    text: str = ""
    wait: float = 0.0
    thought_tokens: int = 0
    status: int = 200
    error: tuple[str, str] | None = None
    tool: str = ""
    arguments: Json | str = field(default_factory=dict)
    stop: Literal["end", "length", "filter", "disconnect"] = "end"

    @property
    def pieces(self) -> list[str]:
        step = max(12, len(self.text) // 8)
        return [self.text[at : at + step] for at in range(0, len(self.text), step)]


def _text_of(content: Any) -> str:
    if isinstance(content, str):
        return content
    if isinstance(content, list):
        return "\n".join(filter(None, map(_text_of, content)))
    return str(content.get("text") or "") if isinstance(content, dict) else ""


def _is_result(item: Json) -> bool:
    parts = item.get("content", item.get("parts"))
    inside = [part for part in parts if isinstance(part, dict)] if isinstance(parts, list) else []
    return (
        item.get("role") == "tool"
        or item.get("type") in ("function_call_output", "custom_tool_call_output")
        or any(part.get("type") == "tool_result" or "functionResponse" in part for part in inside)
    )


def _items(body: Json) -> list[Json]:
    found = body.get("messages") or body.get("input") or body.get("contents") or []
    return [{"role": "user", "content": found}] if isinstance(found, str) else [i for i in found if isinstance(i, dict)]


def _texts(items: list[Json]) -> tuple[str, ...]:
    user_texts = (
        _CONTEXT.sub("", _text_of(item.get("content", item.get("parts")))).strip()
        for item in items
        if item.get("role") == "user"
    )
    return tuple(text for text in user_texts if text)


def _answer(items: list[Json], texts: tuple[str, ...], scripts: list[str]) -> Response:
    if items and items[-1].get("type") == _COMPACTION:
        return Response(tool=_COMPACTION)
    last = texts[-1] if texts else ""
    # Programs merge an unanswered prompt into the next message, so only the last line with directives counts.
    directives = dict(_DIRECTIVE.findall(last[last.rfind("\n", 0, max(last.rfind("[["), 0)) + 1 :]))
    excerpt = " ".join(_DIRECTIVE.sub("", last).split())[-80:]
    text = directives.get("say") or f"ANSWER turns={len(texts)} heard={excerpt}"
    if "script" in directives:
        text = scripts[int(directives["script"])]
    if "long" in directives:
        count = int(directives["long"])
        text += "\n" + "".join(f"row {row} of a long answer\n" for row in range(count // 20))[:count]
    name, _, arguments = directives.get("use", "").partition(" ")
    since_prompt = itertools.takewhile(lambda item: not _texts([item]), reversed(items))
    if any(map(_is_result, since_prompt)):
        name = ""
    return Response(
        text,
        wait=float(directives.get("wait", 0)),
        status=int(directives.get("fail", 200)),
        tool=name,
        arguments=json.loads(arguments) if name else {},
    )


# API formats: each returns a full response and its stream events


def _completions(answer: Response, number: int) -> tuple[Json, list[Event]]:
    usage = {"prompt_tokens": TOKENS, "completion_tokens": TOKENS, "total_tokens": 2 * TOKENS}
    head = {"id": f"chat-{number}", "created": 1, "model": MODEL}
    if answer.tool:
        function = {"name": answer.tool, "arguments": json.dumps(answer.arguments)}
        call = {"id": f"call_{number}", "type": "function", "function": function}
        message: Json = {"role": "assistant", "content": None, "tool_calls": [call]}
        deltas: list[Json] = [{"role": "assistant", "tool_calls": [{"index": 0, **call}]}]
        reason = "tool_calls"
    else:
        message = {"role": "assistant", "content": answer.text}
        deltas = [{"role": "assistant", "content": ""}, *({"content": piece} for piece in answer.pieces)]
        reason = {"length": "length", "filter": "content_filter"}.get(answer.stop, "stop")

    def chunk(delta: Json, finish: str | None = None) -> Json:
        choice = {"index": 0, "delta": delta, "finish_reason": finish}
        return {**head, "object": "chat.completion.chunk", "choices": [choice], **({"usage": usage} if finish else {})}

    choice = {"index": 0, "message": message, "finish_reason": reason}
    whole = {**head, "object": "chat.completion", "choices": [choice], "usage": usage}
    return whole, [*((None, chunk(delta)) for delta in deltas), (None, chunk({}, reason)), (None, "[DONE]")]


def _tool_call_item(answer: Response, number: int) -> Json:
    namespace, _, name = answer.tool.rpartition(".")
    item = {"id": f"fc_{number}", "call_id": f"call_{number}", "name": name, "status": "completed"}
    if namespace:
        item["namespace"] = namespace
    if isinstance(answer.arguments, str):
        return {**item, "type": "custom_tool_call", "input": answer.arguments}
    return {**item, "type": "function_call", "arguments": json.dumps(answer.arguments)}


def _responses(answer: Response, number: int) -> tuple[Json, list[Event]]:
    part = {"type": "output_text", "text": answer.text, "annotations": []}
    if answer.tool == _COMPACTION:
        item: Json = {"type": "compaction", "id": f"cmp_{number}", "encrypted_content": "summary"}
    elif answer.tool:
        item = _tool_call_item(answer, number)
    else:
        item = {"type": "message", "id": f"msg_{number}", "role": "assistant", "status": "completed", "content": [part]}
    usage = {"input_tokens": TOKENS, "output_tokens": TOKENS, "total_tokens": 2 * TOKENS}
    usage |= {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 0}}  # type: ignore[dict-item]
    head = {"id": f"resp_{number}", "object": "response", "created_at": 1, "model": MODEL}
    whole = {**head, "status": "completed", "output": [item], "usage": usage}
    where = {"item_id": item["id"], "output_index": 0}
    events: list[Json] = [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": [], "usage": None}}
    ]
    if "input" in item:
        events.append({"type": "response.output_item.added", "output_index": 0, "item": {**item, "input": ""}})
    elif "arguments" in item:
        events += [
            {"type": "response.output_item.added", "output_index": 0, "item": {**item, "arguments": ""}},
            {"type": "response.function_call_arguments.done", **where, "arguments": item["arguments"]},
        ]
    elif "content" in item:
        where["content_index"] = 0
        opened = {**item, "status": "in_progress", "content": []}
        events.append({"type": "response.output_item.added", "output_index": 0, "item": opened})
        events.append({"type": "response.content_part.added", **where, "part": {**part, "text": ""}})
        events += ({"type": "response.output_text.delta", **where, "delta": piece} for piece in answer.pieces)
        events.append({"type": "response.output_text.done", **where, "text": answer.text})
        events.append({"type": "response.content_part.done", **where, "part": part})
    events.append({"type": "response.output_item.done", "output_index": 0, "item": item})
    if reason := {"length": "max_output_tokens", "filter": "content_filter"}.get(answer.stop):
        whole |= {"status": "incomplete", "incomplete_details": {"reason": reason}}
    events.append({"type": f"response.{whole['status']}", "response": whole})
    return whole, [(str(each["type"]), {**each, "sequence_number": at}) for at, each in enumerate(events)]


def _messages(answer: Response, number: int) -> tuple[Json, list[Event]]:
    head = {"id": f"msg_{number}", "type": "message", "role": "assistant", "model": MODEL, "stop_sequence": None}
    blocks: list[tuple[Json, Json, list[Json]]] = []
    reason = "tool_use" if answer.tool else {"length": "max_tokens", "filter": "refusal"}.get(answer.stop, "end_turn")
    if answer.text or not answer.tool:
        deltas: list[Json] = [{"type": "text_delta", "text": piece} for piece in answer.pieces]
        blocks.append(({"type": "text", "text": answer.text}, {"type": "text", "text": ""}, deltas))
    if answer.tool:
        call: Json = {"type": "tool_use", "id": f"toolu_{number}", "name": answer.tool, "input": answer.arguments}
        deltas = [{"type": "input_json_delta", "partial_json": json.dumps(answer.arguments)}]
        blocks.append((call, {**call, "input": {}}, deltas))
    usage = {"input_tokens": TOKENS, "output_tokens": TOKENS}
    whole = {**head, "content": [block for block, _, _ in blocks], "stop_reason": reason, "usage": usage}
    events: list[Json] = [
        {"type": "message_start", "message": {**head, "content": [], "stop_reason": None, "usage": usage}}
    ]
    for index, (_, empty, deltas) in enumerate(blocks):
        events.append({"type": "content_block_start", "index": index, "content_block": empty})
        events += ({"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas)
        events.append({"type": "content_block_stop", "index": index})
    events += [
        {"type": "message_delta", "delta": {"stop_reason": reason, "stop_sequence": None}, "usage": usage},
        {"type": "message_stop"},
    ]
    return whole, [(str(each["type"]), each) for each in events]


def _google(answer: Response, number: int) -> tuple[Json, list[Event]]:
    def candidate(part: Json, *, last: bool) -> Json:
        found: Json = {"index": 0, "content": {"role": "model", "parts": [part]}}
        if last:
            found["finishReason"] = {"length": "MAX_TOKENS", "filter": "SAFETY"}.get(answer.stop, "STOP")
        usage = {"promptTokenCount": TOKENS, "candidatesTokenCount": TOKENS, "totalTokenCount": 2 * TOKENS}
        usage["thoughtsTokenCount"] = answer.thought_tokens
        return {"candidates": [found], "usageMetadata": usage, "modelVersion": MODEL, "responseId": f"r{number}"}

    if answer.tool:
        whole = candidate({"functionCall": {"name": answer.tool, "args": answer.arguments}}, last=True)
        return whole, [(None, whole)]
    count = len(answer.pieces)
    events: list[Event] = [
        (None, candidate({"text": piece}, last=at == count)) for at, piece in enumerate(answer.pieces, 1)
    ]
    return candidate({"text": answer.text}, last=True), events


def _error(status: int, override: tuple[str, str] | None, *, google: bool) -> Json:
    kind, code, google_status, message = ERRORS.get(status, ERRORS[500])
    if override is not None:
        kind = code = override[0]
        message = override[1]
    if google:
        return {"error": {"code": status, "status": google_status, "message": message}}
    return {"type": "error", "error": {"type": kind, "code": code, "message": message}}


_DIALECTS = {
    "/chat/completions": _completions,
    "/responses": _responses,
    "/messages": _messages,
    ":generateContent": _google,
    ":streamGenerateContent": _google,
}


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: _Server

    def log_message(self, *args: Any, **kwargs: Any) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError, TimeoutError):
            super().handle()

    def do_GET(self) -> None:
        listed = {"id": MODEL, "object": "model", "type": "model", "display_name": MODEL, "created": 1, "owned_by": "x"}
        known = self.path.split("?")[0].endswith("/models")
        self._send_json(200 if known else 404, {"object": "list", "has_more": False, "data": [listed]} if known else {})

    def do_HEAD(self) -> None:
        self._send_json(200, {})

    def do_POST(self) -> None:
        body = self._body()
        path = self.path.split("?")[0].rstrip("/")
        if path.endswith(("/count_tokens", ":countTokens")):
            return self._send_json(200, {"input_tokens": TOKENS, "totalTokens": TOKENS})
        render = next((render for end, render in _DIALECTS.items() if path.endswith(end)), None)
        if render is None:
            return self._send_json(404, {"error": {"type": "not_found_error", "message": f"no {path}"}})
        items = _items(body)
        key = self.headers["Authorization"] or self.headers["X-Api-Key"] or self.headers["X-Goog-Api-Key"] or ""
        request = ModelRequest(path, _texts(items), body, key.removeprefix("Bearer "))
        answer = self.server.model.find_rejection(request) or self.server.model.next_planned(request)
        answer = answer or _answer(items, request.texts, self.server.model.scripts)
        self.server.model.requests.append(request)
        self.server.model.closing.wait(answer.wait)
        self.server.model.pass_gates(request)
        status = 401 if any(WRONG_KEY in value for value in self.headers.values()) else answer.status
        if status != 200:
            return self._send_json(status, _error(status, answer.error, google=render is _google))
        whole, events = render(answer, next(_numbers))
        if answer.stop == "disconnect":
            events = events[: -2 if render in (_messages, _completions) else -1]
        if body.get("stream") or path.endswith(":streamGenerateContent"):
            return self._stream(events)
        return self._send_json(200, whole)

    def _body(self) -> Json:
        if (self.headers.get("Transfer-Encoding") or "").lower() == "chunked":
            raw = b""
            while size := int(self.rfile.readline().split(b";")[0] or b"0", 16):
                raw += self.rfile.read(size)
                self.rfile.readline()
            self.rfile.readline()
        else:
            raw = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        found = json.loads(raw or b"{}")
        return found if isinstance(found, dict) else {}

    def _send_json(self, status: int, value: Json) -> None:
        data = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        if status != 200:
            self.send_header("retry-after-ms", "10")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)

    def _stream(self, events: list[Event]) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        self.close_connection = True
        for name, value in events:
            data = value if isinstance(value, str) else json.dumps(value)
            head = f"event: {name}\n" if name else ""
            self.wfile.write(f"{head}data: {data}\n\n".encode())
            self.wfile.flush()
            self.server.model.closing.wait(self.server.model.pause_seconds)


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 128
    model: MockModel


class MockModel:
    """A running mock server. `url` is its base URL, and `requests` records all requests.

    It waits `pause_seconds` after each event of a stream, so that a program gets the reply in pieces.
    """

    def __init__(self, *, pause_seconds: float = _PAUSE_SECONDS) -> None:
        self.pause_seconds = pause_seconds
        self.requests: list[ModelRequest] = []
        self.scripts: list[str] = []
        self._plans: list[deque[Response]] = []
        self.closing = threading.Event()
        self._gates: dict[str, threading.Event] = {}
        self._rejected: list[str] = []
        self._server = _Server(("127.0.0.1", 0), _Handler)
        self._server.model = self
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, name="mock-llm", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Release waiting requests and stop the server."""
        self.closing.set()
        self.let_go()
        self._server.shutdown()
        self._server.server_close()

    def script(self, reply: str) -> str:
        """Return a directive that makes the model reply with exactly this text."""
        self.scripts.append(reply)
        return f"[[script:{len(self.scripts) - 1}]]"

    def plan(self, *responses: Response | str) -> str:
        """Return a directive that makes the model answer its conversation's next requests with these responses."""
        self._plans.append(deque(Response(each) if isinstance(each, str) else each for each in responses))
        return f"[[plan:{len(self._plans) - 1}]]"

    def reject(self, word: str) -> None:
        """Answer every request that contains a word with status 400, as a content filter does."""
        self._rejected.append(word)

    def find_rejection(self, request: ModelRequest) -> Response | None:
        """Return the error for a request that contains a rejected word."""
        is_rejected = any(word in json.dumps(request.body) for word in self._rejected)
        return Response(status=400, error=("content_filter", "the content was rejected")) if is_rejected else None

    def next_planned(self, request: ModelRequest) -> Response | None:
        """Take the next response of the conversation's latest plan. Requests for a title are not part of it."""
        prompts = [each for each in _items(request.body) if each.get("role") == "user" or "recipient" in each]
        numbers = _PLAN.findall(json.dumps([each for each in prompts if not _is_result(each) or _texts([each])]))
        for_title = not request.tools or '"title"' in json.dumps(request.body.get("text"))
        responses = self._plans[int(numbers[-1])] if numbers and not for_title else None
        return responses.popleft() if responses else None

    def forget(self) -> None:
        """Drop the recorded requests and the unused responses of all plans."""
        self.requests.clear()
        for responses in self._plans:
            responses.clear()

    def hold(self, *words: str) -> None:
        """Block requests whose user messages contain any of `words` until `let_go` is called."""
        self._gates.update((word, threading.Event()) for word in words)

    def let_go(self) -> None:
        """Answer the requests that `hold` has blocked, and block no further ones."""
        gates, self._gates = self._gates, {}
        for gate in gates.values():
            gate.set()

    def pass_gates(self, request: ModelRequest) -> None:
        """Block while the request is held."""
        for word, gate in self._gates.items():
            if any(word in text for text in request.texts):
                gate.wait()

    def requests_containing(self, text: str) -> list[ModelRequest]:
        """Return the requests whose last user message contains `text`."""
        return [each for each in list(self.requests) if text in each.last]


@contextlib.contextmanager
def mock_model(*, pause_seconds: float = _PAUSE_SECONDS) -> Generator[MockModel]:
    """Run a mock server for the duration of the block."""
    model = MockModel(pause_seconds=pause_seconds)
    try:
        yield model
    finally:
        model.close()
