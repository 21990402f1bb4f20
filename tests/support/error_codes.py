"""Collect the error codes, with an example of each message, from the source."""

import ast
import re

from oah import errors
from oah.api.problems import _STATUS
from oah.core.model.timeout import TimeoutReason
from tests.support.source import dotted, python, tree

CODE_PARAMETERS = ("code", "error_code")
MESSAGE_PARAMETERS = ("message", "error_message", "detail", "reason")
# Codes whose message the source builds indirectly.
DESCRIPTIONS = {
    "agent_blocked": "the program shows a login or a fatal dialog",
    "agent_exited": "the agent's program ended during the turn",
    "agent_failed": "the agent's program reported an error",
    "agent_not_ready": "the program did not become ready for input",
    "agent_raised": "the Python input raised an exception",
    "agent_stopped": "the agent stopped before it finished its reply",
    "agent_takes_no_messages": "the agent would execute a message instead of reading it",
    "already_answered": "the question has already been answered",
    "attempts_spent": "the message has used all its delivery attempts",
    "blobs_unavailable": "the blob store cannot be read or written",
    "branch_refused": "OAH does not push to this branch, or cannot continue this pull request",
    "command_refused": "the input is a command of this agent, and the run does not set `command`",
    "deadman_required": "only tests may start a PTY host without the deadman",
    "delivery_failed": "the agent did not accept the typed input",
    "election_absent": "the Kubernetes Lease cannot be found",
    "election_refused": "Kubernetes denied access to the Lease",
    "empty_input": "the input has no text",
    "handler_error": "the bus handler raised an exception",
    "input_rejected": "the input cannot be given to this agent",
    "input_too_large": "the input exceeds the size limit",
    "invalid_hook": "a hook's definition is not valid",
    "invalid_path": "the file path is not valid",
    "invalid_profile": "the profile is not valid",
    "kubernetes_absent": "the Kubernetes object does not exist",
    "kubernetes_refused": "Kubernetes denied the request",
    "kubernetes_unavailable": "the Kubernetes API cannot serve the request",
    "kubernetes_unreachable": "the Kubernetes API cannot be reached",
    "method_not_allowed": "the route does not support this HTTP method",
    "no_reply": "the turn ended without a reply",
    "output_invalid": "the reply does not match the run's `output_schema`",
    "prompt_blocked": "the program or one of its hooks refused the prompt",
    "provider_authentication": "the model provider rejected the key",
    "provider_context_too_long": "the conversation exceeds the model's context",
    "provider_error": "the model provider returned another error",
    "provider_quota": "the quota or credit at the model provider is exhausted",
    "provider_rate_limit": "the model provider limited the request rate",
    "provider_unavailable": "the model provider is overloaded or unreachable",
    "redis_in_use": "another deployment uses this Redis database and key prefix",
    "redis_unsupported": "the Redis server lacks a feature that OAH needs",
    "publish_conflict": "the session's work conflicts with commits on the server",
    "pull_request_failed": "the forge did not find, open or update the pull request",
    "repository_unrelated": "the repository's new URL, or the branch to continue, has an unrelated history",
    "repository_unreachable": "the git server or its API is unavailable, or limits the rate of requests",
    "repository_ref_not_found": "the repository does not have the requested branch, tag, commit or directory",
    "run_not_active": "the run is not active",
    "server_error": "the API returned a server error without a code",
    "session_closed": "the session is closed",
    "subagent_unfinished": "the program exited before its subagent finished",
    "worker_lost": "the run's worker stopped responding",
    "workload_absent": "no Kubernetes workload matches the pool",
    "workload_ambiguous": "several Kubernetes workloads match the pool",
}


def error_codes():
    """Return a row for each code: the code, its HTTP statuses and a message."""
    messages = DESCRIPTIONS | {str(reason): reason.error.message for reason in TimeoutReason}
    statuses = {}
    for kind in vars(errors).values():
        if isinstance(kind, type) and issubclass(kind, errors.OahError) and "code" in vars(kind):
            messages[kind.code] = kind.__doc__.splitlines()[0]
            statuses[kind.code] = _statuses(kind.__name__)
    for code, callee, message in _uses():
        if not messages.get(code):
            messages[code] = message
        statuses.setdefault(code, set()).update(_statuses(callee))
    return [
        [f"`{code}`", ", ".join(sorted(statuses.get(code, ()))) or "-", messages[code].replace("<", "&lt;") or "-"]
        for code in sorted(messages)
    ]


def _uses():
    modules = [tree(path) for path in sorted(python()) if not {"testing", "gateway"} & set(path.parts[-3:])]
    signatures = {"RunError": ["code", "message"]}
    constants = {}
    for module in modules:
        constants |= _assignments(module.body)
        for node in ast.walk(module):
            if isinstance(node, ast.FunctionDef):
                names = [each.arg for each in node.args.args if each.arg != "self"]
                if set(names) & set(CODE_PARAMETERS) and set(names) & set(MESSAGE_PARAMETERS):
                    signatures[node.name] = names
    for module in modules:
        assigned = [node for node in ast.walk(module) if isinstance(node, ast.Assign)]
        for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
            callee = (dotted(call.func) or "").rpartition(".")[2]
            arguments = dict(zip(signatures.get(callee, ["message"]), call.args, strict=False))
            arguments |= {each.arg: each.value for each in call.keywords}
            if code := _first(arguments, CODE_PARAMETERS):
                nearby = sorted(
                    (node for node in assigned if 0 < call.lineno - node.lineno < 8), key=lambda n: n.lineno
                )
                names = {name: value for name, value in constants.items() if name.isupper()} | _assignments(nearby)
                if re.fullmatch(r"[a-z_]+", text := _text(code, names)):
                    yield text, callee, " ".join(_text(_first(arguments, MESSAGE_PARAMETERS), names).split())


def _first(arguments, names):
    return next((arguments[name] for name in names if name in arguments), None)


def _assignments(nodes):
    return {dotted(node.targets[0]) or "": node.value for node in nodes if isinstance(node, ast.Assign)}


def _text(node, names):
    match node:
        case ast.Constant(value=str(value)):
            return value
        case ast.JoinedStr(values=parts):
            return "".join(_text(part, {}) or "…" for part in parts)
        case ast.Name(id=name):
            return _text(names.get(name), {})
    return ""


def _statuses(class_name):
    kind = getattr(errors, class_name, None)
    return set([str(status) for base, status in _STATUS if isinstance(kind, type) and issubclass(kind, base)][:1])
