"""Derive a turn's steps from tool call updates.

The protocol does not report model calls. A model step covers each period in which no tool call is open and no
script runs. A *script* is code with which a model makes several calls, and gets their results together.
"""

from collections.abc import Sequence
from typing import Any

from oah.core.dialogue.protocol.fields import Json, get_list, get_object, get_text
from oah.core.dialogue.protocol.permissions import list_edits
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport

SUBAGENT_FIELD = "bySubagent"
"""A client adds it to the update of a tool call that a subagent has made."""
_OUTCOMES = {"completed": StepOutcome.COMPLETED, "failed": StepOutcome.FAILED}
_KINDS_WITH_INPUT = ("read", "edit", "search", "execute", "fetch")
_MAX_STREAMED_CHARACTERS = 100_000
"""The most characters of a tool call's streamed output to collect.

This is far more than a step stores, so that a secret near the stored text's end is still whole when it is masked.
"""


class StepLog:
    """Tracks the open calls of one turn and queues step reports."""

    def __init__(self, *, script_prefixes: tuple[str, ...] = (), mcp_input_keys: Sequence[str] = ()) -> None:
        self._script_prefixes = script_prefixes
        self._mcp_input_keys = mcp_input_keys
        self._reports: list[StepReport] = []
        self._open_tools: dict[str, dict[str, Any]] = {}
        self._outputs: dict[str, str] = {}
        self._started_tools: set[str] = set()
        self._ended_tools: set[str] = set()
        self._model_call: str | None = None
        self._is_in_script = False
        self.denied = False
        """Whether permission for a tool call was refused."""
        self._start_model_call()

    @property
    def tool_count(self) -> int:
        """The number of tool calls so far."""
        return len(self._open_tools) + len(self._ended_tools)

    @property
    def has_open_tools(self) -> bool:
        """Whether a tool call has started and not ended."""
        return bool(self._open_tools)

    @property
    def has_reports(self) -> bool:
        """Whether `take_reports` would return any."""
        return bool(self._reports)

    def has_other_tools(self, call_id: str) -> bool:
        """Return whether a tool call besides this one is open."""
        return bool(self._open_tools.keys() - {call_id})

    def update_tool(self, update: Json) -> Json:
        """Apply a partial update to a tool call and return all of its known fields."""
        call_id = get_text(update, "toolCallId")
        if call_id in self._ended_tools:
            return update
        is_new = call_id not in self._open_tools
        call = self._open_tools.setdefault(call_id, {})
        has_new_input = update.get("rawInput") not in (None, call.get("rawInput"))
        call.update((key, value) for key, value in update.items() if value is not None)
        if chunk := get_text(update, "_meta", "terminal_output_delta", "data") or get_text(
            update, "_meta", "terminal_output", "data"
        ):
            self._outputs[call_id] = (self._outputs.get(call_id, "") + chunk)[:_MAX_STREAMED_CHARACTERS]
        if call_id not in self._started_tools and not (is_new and _awaits_input(call)):
            self._start_tool(call_id, call)
        elif has_new_input and not is_new:
            self._report_start(call_id, call)
        if outcome := _OUTCOMES.get(get_text(update, "status")):
            self._end_tool(call_id, outcome, _describe_output(call, self._outputs.pop(call_id, "")))
        return call

    def deny_tool(self, call_id: str) -> None:
        """End a tool call whose permission was refused."""
        self.denied = True
        if call_id in self._open_tools:
            self._end_tool(call_id, StepOutcome.DENIED, {})

    def end_script(self) -> None:
        """Record that the model has got a script's results. The program then reports its usage, or the model speaks."""
        was_in_script, self._is_in_script = self._is_in_script, False
        if was_in_script and not self._open_tools:
            self._start_model_call()

    def end_model_call(self, outcome: StepOutcome) -> None:
        """End the model step if one is open."""
        if self._model_call is not None:
            self._reports.append(StepReport(self._model_call, StepKind.MODEL, "model", outcome))
            self._model_call = None

    def take_reports(self) -> list[StepReport]:
        """Return the reports since the previous call."""
        reports, self._reports = self._reports, []
        return reports

    def _start_tool(self, call_id: str, call: Json) -> None:
        self.end_model_call(StepOutcome.COMPLETED)
        self._started_tools.add(call_id)
        self._is_in_script |= self._is_scripted(call)
        self._report_start(call_id, call)

    def _report_start(self, call_id: str, call: Json) -> None:
        name = get_text(call, "name") or get_text(call, "_meta", "toolName") or get_text(call, "kind")
        self._reports.append(StepReport(call_id, StepKind.TOOL, name or "tool", data=self._describe(call)))

    def _end_tool(self, call_id: str, outcome: StepOutcome, output: Json) -> None:
        data = {**self._describe(self._open_tools.pop(call_id)), **output}
        self._ended_tools.add(call_id)
        self._reports.append(StepReport(call_id, StepKind.TOOL, outcome=outcome, data=data))
        if not (self._open_tools or self._is_in_script):
            self._start_model_call()

    def _is_scripted(self, call: Json) -> bool:
        return get_text(call, "toolCallId").startswith(self._script_prefixes) and not call.get(SUBAGENT_FIELD)

    def _describe(self, call: Json) -> Json:
        data = dict(_describe_input(call))
        if self._is_scripted(call):
            data["scripted"] = True
        names = [get_text(call, "rawInput", key) for key in self._mcp_input_keys]
        if names and all(names):
            data["mcp_tool"] = "__".join(["mcp", *names])
        return data

    def _start_model_call(self) -> None:
        self._model_call = f"oah-model-{self.tool_count}"
        self._reports.append(StepReport(self._model_call, StepKind.MODEL, "model"))


def _awaits_input(call: Json) -> bool:
    """Return whether the model is still writing the call's input, which a later update brings."""
    return call.get("status") == "pending" and call.get("rawInput") == {} and call.get("kind") in _KINDS_WITH_INPUT


def _describe_input(call: Json) -> Json:
    data: dict[str, object] = {"input": call.get("rawInput") or get_text(call, "title")}
    diffs = [each for each in get_list(call, "content") if get_text(each, "type") == "diff"]
    if edits := list_edits(call):
        data["edits"] = list(edits)
    if diffs:  # Large edits are cut or left out.
        data["files"] = list(dict.fromkeys(get_text(each, "path") for each in diffs))
    extensions = get_object(call, "_meta").values()
    if call.get(SUBAGENT_FIELD) or any(get_text(each, "parentToolUseId") for each in extensions):
        data["subagent"] = True
    return data


def _describe_output(call: Json, streamed: str) -> Json:
    texts = (get_text(each, "content", "text") for each in get_list(call, "content"))
    output = call.get("rawOutput") or "\n".join(filter(None, texts)) or streamed
    return {"output": output} if output else {}
