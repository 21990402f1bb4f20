"""Convert the messages of `codex app-server`."""

import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass

from oah.core.dialogue.direct.content import ModelQuestion, quote_file, read_answers
from oah.core.dialogue.direct.decisions import Decision, ToolRequest
from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.turn import INTERNAL_ERROR, RpcError
from oah.core.dialogue.tool_calls import MAX_ERROR_CHARACTERS, unwrap_shell
from oah.core.dialogue.user_configuration import OWN_MODE


@dataclass(frozen=True, slots=True)
class Mode:
    """The settings of one permission mode: when Codex asks for approval, and which sandbox it uses.

    A thread names the sandbox in `sandbox`, and a turn in `sandbox_policy`. The turn's value overrides a repository's
    settings.
    """

    approval_policy: str | None
    sandbox: str | None
    sandbox_policy: Json | None
    reviewer: str | None = "user"


MODES = {
    "read-only": Mode("on-request", "read-only", {"type": "readOnly", "networkAccess": False}),
    "workspace-write": Mode(
        "on-request", "workspace-write", {"type": "workspaceWrite", "writableRoots": [], "networkAccess": False}
    ),
    "agent-full-access": Mode("never", "danger-full-access", {"type": "dangerFullAccess"}),
}
"""The modes that a profile can select. They have the names that the ACP adapter uses."""
PROGRAMS_MODE = Mode(None, None, None, None)
"""Leaves every choice to the program."""
_SANDBOXES = {"workspaceWrite": "workspace-write", "dangerFullAccess": "danger-full-access"}

_TOOLS = {
    "commandExecution": ("Run a command", "execute"),
    "fileChange": ("Edit files", "edit"),
    "imageView": ("View an image", "read"),
    "webSearch": ("Search the web", "search"),
    "imageGeneration": ("Generate an image", "other"),
    "mcpToolCall": ("Call an MCP tool", "execute"),
    "collabAgentToolCall": ("Use a subagent", "other"),
}
"""The title and kind of each type of item that is a tool call. Kinds, names and choices are the ACP adapter's."""
_NAMES = {"unifiedExecStartup": "exec_command", "unifiedExecInteraction": "write_stdin", "imageView": "view_image"}
"""The names by an item's source or type. The step of any other call is named after its kind."""
_PERSISTENCE = {"session": "Allow for this session", "always": "Always allow"}
_INPUT_FIELDS = ("cwd", "server", "tool", "arguments", "query", "path", "prompt")
_DECISIONS = {
    "accept": ("allow_once", "Yes"),
    "decline": ("reject_once", "No, continue without running it"),
    "cancel": ("reject_once", "No, and tell Codex what to do differently"),
}
_DEFAULT_DECISIONS = ("accept", "acceptForSession", "cancel")
_HARMLESS_WARNING = re.compile(
    r"will use the bundled bubblewrap"
    r"|^Model metadata for .* not found"  # Every turn with a gateway's own model name has this one.
    r"|disabled in the following folders until the project is trusted"  # It precedes the thread, which decides trust.
    r"|^This session was recorded with model"  # The user has chosen another model.
    r"|^Heads up: Long threads"  # It follows every compaction.
)
_REVIEW = re.compile(r"/review(?:\s+(.*))?", re.DOTALL)


def find_mode(name: str) -> Mode | None:
    """Return the named mode."""
    return PROGRAMS_MODE if name == OWN_MODE else MODES.get(name)


def repeat_choices(opened: Json) -> Json:
    """Return the parameters that give a Codex thread the model and permissions of an earlier thread.

    `opened` is the program's response to the request that opened the earlier thread.
    """
    choices = {name: opened.get(name) for name in ("model", "modelProvider", "approvalPolicy", "approvalsReviewer")}
    if profile := get_text(opened, "activePermissionProfile", "id"):
        return {**choices, "permissions": profile}
    return {**choices, "sandbox": _SANDBOXES.get(get_text(opened, "sandbox", "type"), "read-only")}


def convert_file(block: Json) -> Json:
    """Return the input item for an attached file."""
    if block["type"] != "image":
        return {"type": "text", "text": quote_file(block)}
    return {"type": "image", "url": f"data:{block['mimeType']};base64,{block['data']}"}


def parse_command(text: str) -> tuple[str, Json] | None:
    """Return the method and parameters for a slash command that the protocol has a request for."""
    if text.strip() == "/compact":
        return "thread/compact/start", {}
    if found := _REVIEW.fullmatch(text.strip()):
        target = {"type": "custom", "instructions": found[1]} if found[1] else {"type": "uncommittedChanges"}
        return "review/start", {"target": target, "delivery": "inline"}
    return None


def describe_item(item: Json, *, ended: bool) -> Json | None:
    """Return the fields of a tool call, or None for any other item."""
    if (tool := _TOOLS.get(get_text(item, "type"))) is None:
        return None
    title, kind = tool
    given = {field: item[field] for field in _INPUT_FIELDS if item.get(field) is not None}
    if server := get_text(item, "server"):
        title = f"{server}: {get_text(item, 'tool')}"
    if command := get_text(item, "command"):
        given["command"] = unwrap_shell(command)
    outcome = "completed" if item.get("status", "completed") == "completed" else "failed"
    changes = get_list(item, "changes")
    return {
        "toolCallId": get_text(item, "id"),
        "name": _NAMES.get(get_text(item, "source") or get_text(item, "type")),
        "kind": kind,
        "title": title,
        "status": outcome if ended else "in_progress",
        "rawInput": given,
        "rawOutput": item.get("aggregatedOutput") or item.get("result") or item.get("error"),
        "content": [*_list_diffs(get_object(change)) for change in changes],
        "locations": [{"path": path} for change in changes if (path := get_text(change, "kind", "move_path"))],
    }


def _list_diffs(change: Json) -> list[Json]:
    """Return the old and new text of a file, or of each hunk. Only an update's `diff` is a unified diff."""
    text = get_text(change, "diff")
    match get_text(change, "kind", "type"):
        case "add":
            pairs = [("", text)]
        case "delete":
            pairs = [(text, "")]
        case _:
            hunks = re.split(r"^@@.*\n", text, flags=re.MULTILINE)[1:]
            pairs = [(select_side(hunk, "-"), select_side(hunk, "+")) for hunk in hunks] or [("", text)]
    return [{"type": "diff", "path": get_text(change, "path"), "oldText": old, "newText": new} for old, new in pairs]


def select_side(hunk: str, sign: str) -> str:
    """Return a hunk's old text for the sign `-`, and its new text for `+`."""
    return "".join(line[1:] + "\n" for line in hunk.split("\n") if line.startswith((" ", sign)))


def parse_approval(params: Json) -> ToolRequest:
    """Parse a request to run a command, reach a host or change files. The call's item has the changes."""
    call: dict[str, object] = {"toolCallId": get_text(params, "itemId")}
    command = unwrap_shell(get_text(params, "command"))
    extra = {name: params[name] for name in ("networkApprovalContext", "additionalPermissions") if params.get(name)}
    if extra:  # A question about a command shows nothing but that command.
        call |= {"kind": "other", "title": command or "Network access", "rawInput": {**extra, "cwd": params.get("cwd")}}
    elif command:
        call |= {"kind": "execute", "rawInput": {"command": command, "cwd": params.get("cwd")}}
    elif root := get_text(params, "grantRoot"):
        call["title"] = f"Write below {root}"
    offered = get_list(params, "availableDecisions") or _DEFAULT_DECISIONS
    decisions = [decision for each in offered if (decision := _parse_decision(each, params)) is not None]
    return ToolRequest(call, tuple(decisions), {"decision": "cancel"})


def _parse_decision(offered: object, params: Json) -> Decision | None:
    response = {"decision": offered}
    if offered == "acceptForSession":
        return Decision("allow_always", f"Yes, and {_describe_lasting_permission(params)}", response)
    match get_text(offered, "applyNetworkPolicyAmendment", "network_policy_amendment", "action"):
        case "allow":
            return Decision("allow_always", "Yes, and allow this host in the future", response)
        case "deny":
            return Decision("reject_always", "No, and block this host in the future", response)
        case _:
            pass
    if isinstance(offered, str) and offered in _DECISIONS:
        return Decision(*_DECISIONS[offered], response)
    words = get_list(offered, "acceptWithExecpolicyAmendment", "execpolicy_amendment")
    prefix = unwrap_shell(shlex.join(map(str, words)))
    if prefix and prefix.isprintable():
        return Decision("allow_always", f"Yes, and don't ask again for commands that start with `{prefix}`", response)
    return None


def _describe_lasting_permission(params: Json) -> str:
    if params.get("networkApprovalContext"):
        return "allow this host for this conversation"
    if params.get("additionalPermissions"):
        return "allow these permissions for this session"
    return "don't ask again for " + ("this command in this session" if params.get("command") else "these files")


def parse_permissions_request(params: Json) -> ToolRequest:
    """Parse a request to widen the sandbox for the rest of the turn."""
    wanted = get_object(params, "permissions")
    call = {
        "toolCallId": get_text(params, "itemId"),
        "name": "request_permissions",
        "kind": "other",
        "title": "Additional sandbox permissions",
        "rawInput": wanted,
    }
    refusal: Json = {"permissions": {}}
    grant = {"permissions": wanted, "scope": "turn"}
    decisions = (
        Decision("allow_once", "Yes", grant),
        Decision("allow_once", "Yes, grant for this turn with strict auto review", {**grant, "strictAutoReview": True}),
        Decision("allow_always", "Yes, grant these permissions for this session", {**grant, "scope": "session"}),
        Decision("reject_once", "No", refusal),
    )
    return ToolRequest(call, decisions, refusal)


def parse_mcp_approval(params: Json, open_calls: Sequence[Json]) -> ToolRequest:
    """Parse a request to call an MCP tool. It names no item, so its call is found by the server and arguments."""
    server, arguments = get_text(params, "serverName"), get_object(params, "_meta", "tool_params")
    matching = (
        each
        for each in reversed(open_calls)
        if get_text(each, "rawInput", "server") == server and get_object(each, "rawInput", "arguments") == arguments
    )
    unmatched = {
        "toolCallId": f"mcp-{server}",
        "kind": "execute",
        "title": get_text(params, "message"),
        "rawInput": {"server": server, "arguments": arguments},
    }
    offered = get_list(params, "_meta", "persist") or [get_text(params, "_meta", "persist")]
    lasting = (
        Decision("allow_always", label, {"action": "accept", "_meta": {"persist": scope}})
        for scope, label in _PERSISTENCE.items()
        if scope in offered
    )
    refusal = {"action": "cancel"}
    decisions = (Decision("allow_once", "Yes", {"action": "accept"}), *lasting, Decision("reject_once", "No", refusal))
    return ToolRequest(next(matching, unmatched), decisions, refusal)


def list_questions(params: Json) -> list[ModelQuestion]:
    """Return the questions of a request for the user's input."""
    return [
        ModelQuestion(get_text(each, "question"), get_list(each, "options")) for each in get_list(params, "questions")
    ]


def answer_questions(params: Json, answer: Json) -> Json:
    """Return the response to a request for the user's input, given the user's answered form."""
    questions = enumerate(get_list(params, "questions"))
    return {"answers": {get_text(each, "id"): {"answers": read_answers(answer, number)} for number, each in questions}}


def describe_warning(method: str, params: Json) -> str:
    """Return the run's warning for a notification, or an empty text if it reports no problem."""
    match method:
        case "mcpServer/startupStatus/updated" if params.get("status") == "failed":
            text = f"the MCP server {get_text(params, 'name')} did not start: {get_text(params, 'error')}"
        case "warning":
            text = get_text(params, "message")
        case "configWarning":
            text = " ".join(filter(None, (get_text(params, "summary"), get_text(params, "details"))))
        case _:
            text = ""
    return "" if _HARMLESS_WARNING.search(text) else text[:MAX_ERROR_CHARACTERS]


def convert_turn(turn: Json) -> Json | RpcError:
    """Return the response to a prompt, given its finished turn."""
    status = get_text(turn, "status")
    if status == "failed":
        kind = get_text(turn, "error", "codexErrorInfo")
        return RpcError(INTERNAL_ERROR, get_text(turn, "error", "message"), {"errorKind": kind})
    return {"stopReason": {"completed": "end_turn", "interrupted": "cancelled"}.get(status, status)}
