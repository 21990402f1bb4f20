"""Fold the events from a program's log into one turn's reply, error, steps and usage."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from oah.core.dialogue.config.signals import Signal
from oah.core.model.provider_error import ProviderError, classify_provider_error
from oah.core.model.step import StepKind, StepOutcome, StepReport
from oah.core.model.usage import UNKNOWN_USAGE, Usage

MAX_ERROR_CHARACTERS = 2_000
_ERROR_LINES = 6


def find_provider_error(output: str) -> tuple[str, str] | None:
    """Return the code and message if the last lines of a failed program's output name a provider error."""
    for line in reversed([line.strip() for line in output.splitlines() if line.strip()][-_ERROR_LINES:]):
        if (error := classify_provider_error(line)) is not ProviderError.OTHER:
            return error.value, line[:MAX_ERROR_CHARACTERS]
    return None


class TurnLog:
    """The state of one turn. Events with an ID may repeat.

    Attributes:
        started: The program has logged the prompt.
        ended: The latest event ends the turn. A retry, tool call or steering message can still reopen it.
        error: Code and message of a provider error that no later response has superseded.
        fatal: The program is retrying `error`, but retries cannot help.
        denied: The name of the last tool, if its call was denied.
    """

    def __init__(self) -> None:
        self.started = self.ended = self.fatal = False
        self.error: tuple[str, str] | None = None
        self.denied: str | None = None
        self._prompts: set[str] = set()
        self._messages: dict[str, str] = {}
        self._earlier_replies: list[str] = []
        self._reply: list[str] = []
        self._commentary = ""
        self._usage: dict[str | int, Usage] = {}
        self._tools: dict[str, str] = {}
        self._running_tools: set[str] = set()
        self._model_calls = 0
        self._model_running = False
        self._steps: list[StepReport] = []
        self._unread_text: list[str] = []

    @property
    def reply(self) -> str:
        """The text after the last tool call, or else the text before it. A steered turn can have several replies."""
        return "\n\n".join(filter(None, [*self._earlier_replies, "".join(self._reply) or self._commentary]))

    @property
    def usage(self) -> Usage:
        """The total of all model calls."""
        return sum(self._usage.values(), UNKNOWN_USAGE)

    @property
    def used_tools(self) -> bool:
        """Whether the model called a tool."""
        return bool(self._tools)

    @property
    def awaits_tool(self) -> bool:
        """Whether the turn is waiting for a tool's result."""
        return bool(self._running_tools) and not self.ended

    def apply(self, signal: Signal) -> None:
        """Apply the next event."""
        if handler := _HANDLERS.get(signal.event):
            handler(self, signal)

    def take_steps(self) -> list[StepReport]:
        """Return the step starts and ends since the last call."""
        steps, self._steps = self._steps, []
        return steps

    def take_text(self) -> str:
        """Return the model's text since the last call, including commentary between tool calls."""
        parts, self._unread_text = self._unread_text, []
        return "".join(parts)

    def start_model_call(self) -> None:
        """Open a model step. Programs log only responses, so a call is assumed whenever no tool is running."""
        if not self._model_running and not self._running_tools:
            self._model_calls += 1
            self._model_running = True
            self._steps.append(StepReport(f"model-{self._model_calls}", StepKind.MODEL, "model"))

    def _end_model_call(self, outcome: StepOutcome) -> None:
        if self._model_running:
            self._model_running = False
            self._steps.append(StepReport(f"model-{self._model_calls}", StepKind.MODEL, "model", outcome))

    def _record_response(self) -> None:
        if self.error is not None:  # The program's own retry succeeded.
            self.error = None
            self.start_model_call()
        self._end_model_call(StepOutcome.COMPLETED)

    def _append_text(self, text: str, separator: str) -> None:
        if self._reply:
            text = separator + text
        elif self._commentary or self._earlier_replies:
            self._unread_text.append("\n\n")
        self._reply.append(text)
        self._unread_text.append(text)
        self._record_response()

    def _on_prompt(self, signal: Signal) -> None:
        key = signal.text("id")
        if not signal.text() or (key and key in self._prompts):
            return
        self._prompts.add(key)
        if self.ended and self._reply:
            self._earlier_replies.append("".join(self._reply))
            self._reply, self._commentary = [], ""
        self.started, self.ended = True, False
        self.start_model_call()

    def _on_message(self, signal: Signal) -> None:
        key, text = signal.text("id"), signal.text()
        known = self._messages.get(key, "") if key else ""
        if text.strip() and text != known:
            self._messages[key] = text
            self._append_text(text.removeprefix(known), "" if known else "\n\n")
            self.ended = False

    def _on_line(self, signal: Signal) -> None:
        self._append_text(signal.text(), "\n")

    def _on_usage(self, signal: Signal) -> None:
        cost = signal.values.get("cost")
        self._usage[signal.text("id") or len(self._usage)] = Usage(
            input_tokens=signal.count("input"),
            output_tokens=signal.count("output"),
            cached_tokens=signal.count("cached"),
            # Programs log a cost of 0 for models whose price they do not know.
            cost_usd=cost if cost and isinstance(cost, int | float) else None,
        ).sanitized()

    def _on_tool_start(self, signal: Signal) -> None:
        call, name = signal.text("id"), signal.text("name")
        if not call or not name or call in self._tools:
            return
        self._record_response()
        self._commentary, self._reply = "".join(self._reply) or self._commentary, []
        self.ended = False
        self._tools[call] = name
        self._running_tools.add(call)
        self._steps.append(StepReport(call, StepKind.TOOL, name, data={"input": signal.values.get("input")}))

    def _on_tool_end(self, signal: Signal) -> None:
        self._on_tool_start(signal)
        call = signal.text("id")
        if call not in self._running_tools:
            return
        self._running_tools.remove(call)
        name, outcome = self._tools[call], StepOutcome.FAILED if signal.values.get("failed") else StepOutcome.COMPLETED
        self.denied = None
        if signal.values.get("denied"):
            self.denied, outcome = name, StepOutcome.DENIED
        data = {} if outcome is StepOutcome.COMPLETED else {"error": signal.text()[:MAX_ERROR_CHARACTERS]}
        self._steps.append(StepReport(call, StepKind.TOOL, name, outcome, data))
        if not self.ended:
            self.start_model_call()

    def _on_error(self, signal: Signal) -> None:
        message = signal.text()[:MAX_ERROR_CHARACTERS] or "the model request failed"
        self.error = classify_provider_error(message, status=signal.count("status")).value, message
        self.ended, self.fatal = True, bool(signal.values.get("fatal"))
        self._end_model_call(StepOutcome.FAILED)

    def _on_end(self, _: Signal) -> None:
        self.ended = True


_HANDLERS: Mapping[str, Callable[[TurnLog, Signal], None]] = {
    "prompt": TurnLog._on_prompt,
    "message": TurnLog._on_message,
    "line": TurnLog._on_line,
    "usage": TurnLog._on_usage,
    "tool_start": TurnLog._on_tool_start,
    "tool_end": TurnLog._on_tool_end,
    "error": TurnLog._on_error,
    "end": TurnLog._on_end,
}
