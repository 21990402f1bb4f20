"""Convert the messages of Claude Code's stream-json protocol."""

from oah.core.dialogue.direct.claude_permissions import (
    Site,
    list_lasting_permissions,
    list_plan_permissions,
    select_mode,
)
from oah.core.dialogue.direct.content import ModelQuestion, quote_file, read_answers
from oah.core.dialogue.direct.decisions import Decision, ToolRequest
from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.turn import INTERNAL_ERROR, RpcError

_KINDS = {
    "Bash": "execute",
    "Read": "read",
    "Edit": "edit",
    "Write": "edit",
    "NotebookEdit": "edit",
    "Glob": "search",
    "Grep": "search",
    "WebFetch": "fetch",
    "WebSearch": "fetch",
    "Agent": "think",
    "EnterPlanMode": "switch_mode",
    "ExitPlanMode": "switch_mode",
}
_TITLES = {
    "Read": ("Read {}", "file_path"),
    "Edit": ("Edit {}", "file_path"),
    "Write": ("Write {}", "file_path"),
    "WebFetch": ("Fetch {}", "url"),
    "WebSearch": ('Search "{}"', "query"),
    "Agent": ("{}", "description"),
    "Skill": ("Load skill: {}", "skill"),
    "ExitPlanMode": ("Approve Plan", ""),
}
"""A title's template, and the field of the input that fills it."""
_REFUSAL = {"behavior": "deny", "message": "The user refused this tool call."}
_PLAN_REFUSAL = {"behavior": "deny", "message": "The user chose to keep planning.", "interrupt": True}


def convert_file(block: Json) -> Json:
    """Return the content block for an attached file."""
    if block["type"] != "image":
        return {"type": "text", "text": quote_file(block)}
    return {"type": "image", "source": {"type": "base64", "media_type": block["mimeType"], "data": block["data"]}}


def describe_call(call_id: str, name: str, given: Json, cwd: str) -> Json:
    """Return the fields of a tool call. Its kind and title are the ACP adapter's, because answer rules match them."""
    kind = _KINDS.get(name, "other")
    call = {
        "toolCallId": call_id,
        "name": name,
        "kind": kind,
        "title": _find_title(name, given, cwd),
        "rawInput": given,
    }
    path = get_text(given, "file_path") or get_text(given, "notebook_path")
    if not path or kind not in ("read", "edit"):
        return call
    if name not in ("Write", "Edit"):
        return {**call, "locations": [{"path": path}]}
    new = get_text(given, "content" if name == "Write" else "new_string")
    diff = {"type": "diff", "path": path, "oldText": get_text(given, "old_string"), "newText": new}
    return {**call, "content": [diff]}


def _find_title(name: str, given: Json, cwd: str) -> str:
    template, field = _TITLES.get(name, (name, ""))
    value = get_text(given, field)
    if field and not value:
        return name
    return template.replace("{}", value.removeprefix(f"{cwd}/") if field == "file_path" else value)


def describe_result(block: Json) -> Json:
    """Return the update that ends a tool call, given its `tool_result` block."""
    texts = (get_text(each, "text") for each in get_list(block, "content"))
    return {
        "toolCallId": get_text(block, "tool_use_id"),
        "status": "failed" if block.get("is_error") else "completed",
        "rawOutput": get_text(block, "content") or "\n".join(filter(None, texts)),
    }


def parse_tool_request(request: Json, site: Site) -> ToolRequest:
    """Parse a `can_use_tool` request."""
    name, given = get_text(request, "tool_name"), get_object(request, "input")
    call = describe_call(get_text(request, "tool_use_id"), name, given, site.cwd)
    allow: Json = {"behavior": "allow", "updatedInput": given}
    approval = allow
    if name == "ExitPlanMode":
        approval = {**allow, "updatedPermissions": [select_mode("default")]}
        offered = list_plan_permissions(site, has_plan=bool(get_text(given, "plan").strip()))
    else:
        offered = list_lasting_permissions(request, site)
    refusal = _PLAN_REFUSAL if name == "ExitPlanMode" else _REFUSAL
    lasting = (Decision("allow_always", each.label, {**allow, "updatedPermissions": each.updates}) for each in offered)
    decisions = (Decision("allow_once", "Yes", approval), *lasting, Decision("reject_once", "No", refusal))
    return ToolRequest(call, decisions, refusal)


def list_questions(request: Json) -> list[ModelQuestion]:
    """Return the model's questions, if a `can_use_tool` request is about any."""
    asked = get_list(request, "input", "questions") if request.get("tool_name") == "AskUserQuestion" else []
    return [
        ModelQuestion(get_text(each, "question"), get_list(each, "options"), bool(get_object(each).get("multiSelect")))
        for each in asked
    ]


def answer_tool(tool: ToolRequest, answer: Json) -> Json:
    """Return the response to a tool request. A refusal with a reason lets the turn go on, even for a plan."""
    if reason := get_text(answer, "reason"):
        return {"behavior": "deny", "message": f"The user refused this tool call, and said: {reason}"}
    return tool.respond(answer)


def answer_questions(request: Json, answer: Json) -> Json:
    """Return the response to a `can_use_tool` request with the model's questions, given the user's answered form."""
    if answer.get("action") != "accept":
        return {"behavior": "deny", "message": "The user declined to answer."}
    texts = {each.text: ", ".join(read_answers(answer, number)) for number, each in enumerate(list_questions(request))}
    answers = {question: text for question, text in texts.items() if text}
    return {"behavior": "allow", "updatedInput": {**get_object(request, "input"), "answers": answers}}


def list_failed_servers(init: Json) -> list[str]:
    """Return the MCP servers that the `init` message of a turn lists as failed."""
    return [get_text(each, "name") for each in get_list(init, "mcp_servers") if get_text(each, "status") == "failed"]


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
        kind = f"{get_text(result, 'api_error_code')} {get_text(result, 'api_error')}".strip()
        data = {"errorKind": kind} if kind else None
        return RpcError(status if isinstance(status, int) else INTERNAL_ERROR, read_error(result), data)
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
