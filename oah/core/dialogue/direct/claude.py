"""Convert the messages of Claude Code's stream-json protocol."""

from __future__ import annotations

from oah.core.dialogue.direct.content import ModelQuestion, quote_file, read_answers
from oah.core.dialogue.direct.decisions import Decision, ToolRequest
from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.turn import INTERNAL_ERROR, RpcError

_KINDS = {
    "Bash": "execute",
    "Read": "read",
    "Edit": "edit",
    "Write": "edit",
    "Glob": "search",
    "Grep": "search",
    "WebFetch": "fetch",
    "WebSearch": "fetch",
    "Agent": "think",
    "EnterPlanMode": "switch_mode",
    "ExitPlanMode": "switch_mode",
}
_REFUSAL = {"behavior": "deny", "message": "The user refused this tool call."}
_PLAN_REFUSAL = {"behavior": "deny", "message": "The user chose to keep planning.", "interrupt": True}


def convert_file(block: Json) -> Json:
    """Return the content block for an attached file."""
    if block["type"] != "image":
        return {"type": "text", "text": quote_file(block)}
    return {"type": "image", "source": {"type": "base64", "media_type": block["mimeType"], "data": block["data"]}}


def describe_call(call_id: str, name: str, given: Json) -> Json:
    """Return the fields of a tool call."""
    path, kind = get_text(given, "file_path"), _KINDS.get(name, "other")
    call = {"toolCallId": call_id, "name": name, "kind": kind, "title": f"{name} {path}".strip(), "rawInput": given}
    if kind != "edit" or not path:
        return call
    new = get_text(given, "content" if name == "Write" else "new_string")
    diff = {"type": "diff", "path": path, "oldText": get_text(given, "old_string"), "newText": new}
    return {**call, "content": [diff]}


def describe_result(block: Json) -> Json:
    """Return the update that ends a tool call, given its `tool_result` block."""
    texts = (get_text(each, "text") for each in get_list(block, "content"))
    return {
        "toolCallId": get_text(block, "tool_use_id"),
        "status": "failed" if block.get("is_error") else "completed",
        "rawOutput": get_text(block, "content") or "\n".join(filter(None, texts)),
    }


def parse_tool_request(request: Json) -> ToolRequest:
    """Parse a `can_use_tool` request."""
    name, given = get_text(request, "tool_name"), get_object(request, "input")
    call = describe_call(get_text(request, "tool_use_id"), name, given)
    allow = {"behavior": "allow", "updatedInput": given}
    if name == "ExitPlanMode":
        decisions = [
            Decision("allow_once", "Yes, manually approve edits", _switch_mode(allow, "default")),
            Decision("allow_always", "Yes, auto-accept edits", _switch_mode(allow, "acceptEdits")),
            Decision("reject_once", "No, keep planning", _PLAN_REFUSAL),
        ]
        return ToolRequest(call, tuple(decisions), _PLAN_REFUSAL)
    decisions = [Decision("allow_once", "Yes", allow), Decision("reject_once", "No", _REFUSAL)]
    grants = get_list(request, "permission_suggestions")
    labels = [_describe_grant(each, is_edit=call["kind"] == "edit") for each in grants]
    if labels and all(labels) and not (request.get("suppress_always_allow_rule") or request.get("matched_ask_rule")):
        label = f"Yes, and allow {', '.join(labels)}"
        decisions.append(Decision("allow_always", label, {**allow, "updatedPermissions": grants}))
    return ToolRequest(call, tuple(decisions), _REFUSAL)


def _switch_mode(response: Json, mode: str) -> Json:
    return {**response, "updatedPermissions": [{"type": "setMode", "mode": mode, "destination": "session"}]}


def _describe_grant(grant: object, *, is_edit: bool) -> str:
    """Name a lasting permission that the program suggests. Returns an empty text for one that must not be offered."""
    match grant:
        case {"type": "addRules", "behavior": "allow", "rules": list(rules)}:
            names = ((get_text(each, "toolName"), get_text(each, "ruleContent")) for each in rules)
            return ", ".join(f"{tool}({pattern})" if pattern else tool for tool, pattern in names)
        case {"type": "addDirectories", "directories": list(directories)}:
            return ", ".join(f"access to {each}" for each in directories)
        case {"type": "setMode", "mode": "acceptEdits", "destination": "session"} if is_edit:
            return "all edits"
        case _:
            return ""


def list_questions(request: Json) -> list[ModelQuestion]:
    """Return the model's questions, if a `can_use_tool` request is about any."""
    asked = get_list(request, "input", "questions") if request.get("tool_name") == "AskUserQuestion" else []
    return [
        ModelQuestion(get_text(each, "question"), get_list(each, "options"), bool(get_object(each).get("multiSelect")))
        for each in asked
    ]


def answer_questions(request: Json, answer: Json) -> Json:
    """Return the response to those questions, given that to their form."""
    if answer.get("action") != "accept":
        return {"behavior": "deny", "message": "The user declined to answer."}
    texts = {each.text: ", ".join(read_answers(answer, number)) for number, each in enumerate(list_questions(request))}
    answers = {question: text for question, text in texts.items() if text}
    return {"behavior": "allow", "updatedInput": {**get_object(request, "input"), "answers": answers}}


def read_error(result: Json) -> str:
    """Return the text of a `result` message that reports an error."""
    return get_text(result, "result") or " ".join(map(str, get_list(result, "errors"))) or get_text(result, "subtype")


def convert_result(result: Json) -> Json | RpcError:
    """Return the response to a prompt, given the `result` message that ends its turn."""
    if get_text(result, "terminal_reason").startswith("aborted"):
        return {"stopReason": "cancelled"}
    if result.get("stop_reason") == "refusal":
        return {"stopReason": "refusal"}
    if result.get("is_error"):
        status = result.get("api_error_status")
        return RpcError(status if isinstance(status, int) else INTERNAL_ERROR, read_error(result))
    return {"stopReason": "max_tokens" if result.get("stop_reason") == "max_tokens" else "end_turn"}


def count_tokens(result: Json) -> Json:
    """Return the tokens of all models since the previous `result`. Unlike the transcript, they include a compaction."""
    rows = [get_object(each) for each in get_object(result, "model_usage_since_last_result").values()]

    def total(name: str) -> int:
        return sum(count for row in rows if isinstance(count := row.get(name), int))

    counts = {
        "inputTokens": total("inputTokens"),
        "outputTokens": total("outputTokens"),
        "cachedReadTokens": total("cacheReadInputTokens"),
        "cachedWriteTokens": total("cacheCreationInputTokens"),
    }
    return {**counts, "totalTokens": sum(counts.values())} if rows else {}
