"""Fold the events from a program's log into one turn's reply, error, steps and usage."""

from collections.abc import Callable, Mapping

from oah.core.dialogue.config.signals import Signal
from oah.core.dialogue.tool_calls import MAX_ERROR_CHARACTERS, ToolCalls
from oah.core.model.providers.prices import PRICE_OPTIONS, ModelCall
from oah.core.model.providers.provider_error import ProviderError, classify_provider_error
from oah.core.model.providers.usage import UNKNOWN_USAGE, Usage
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport

REFUSAL_WARNING = "the agent stopped at a refused call, so its work may be unfinished"
_ERROR_LINES = 6
_MAX_WARNINGS = 10
_MAX_MODEL_LENGTH = 300


def describe_fallback(model: str) -> str:
    """Return the warning for a turn in which the program has replaced the chosen model."""
    return f"the program switched to the fallback model {model[:_MAX_MODEL_LENGTH]}"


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
        exits_with_turn: The program stops all work when its turn ends. Work that is aborted then stays unfinished.
        prompt: The first prompt, as the program logged it.
        last_message: The model's last message, joined with those that it continues.
        warnings: Problems that the program logged and went on with.
        begins: How often the program has started to work.
        is_recurring: The latest turn only answers a recurring event, such as a monitor's line.
        fallback_model: The model that has replaced the chosen one.
    """

    def __init__(self) -> None:
        self.started = self.ended = self.fatal = False
        self.error: tuple[str, str] | None = None
        self.prompt = self.last_message = ""
        self.prompt_count = 0
        self.begins = 0
        self.is_recurring = False
        self.has_compacted = False
        self.fallback_model = ""
        self.exits_with_turn = False
        self.tools = ToolCalls()
        self.warnings: list[str] = []
        self._subagents: set[str] = set()
        self._background: set[str] = set()
        self._result = ""
        self._cut = self._provisional = self._woken = self._idle = False
        self._prompts: set[str] = set()
        self._messages: dict[str, str] = {}
        self._earlier_replies: list[str] = []
        self._reply: list[str] = []
        self._commentary = ""
        self._calls: dict[str | int, ModelCall] = {}
        self._model_calls = 0
        self._model_running = False
        self._steps: list[StepReport] = []
        self._unread_text: list[str] = []

    @property
    def reply(self) -> str:
        """The text after the last tool call, or else the text before it. A steered turn can have several replies."""
        replies = [*self._earlier_replies, "".join(self._reply) or self._commentary]
        return self._result or "\n\n".join(filter(None, replies))

    @property
    def denied(self) -> str | None:
        """The name of the last tool, if its call was denied."""
        return self.tools.denied

    @property
    def stopped_at_refusal(self) -> bool:
        """Whether the last call was denied, and the model has said nothing since."""
        return self.denied is not None and not self._reply

    @property
    def awaits_subagent(self) -> bool:
        """Whether a subagent is working."""
        return bool(self._subagents)

    @property
    def has_background_commands(self) -> bool:
        """Whether a command is running for which the model did not wait."""
        return bool(self._background) or any(call.nested for call in self.tools.open.values())

    @property
    def does_several_things(self) -> bool:
        """Whether a subagent, a background command or more than one call is in progress."""
        return (
            bool(self._subagents or self._background) or sum(not call.script for call in self.tools.open.values()) > 1
        )

    @property
    def usage(self) -> Usage:
        """The total of all model calls."""
        return sum((call.usage for call in self._calls.values()), UNKNOWN_USAGE)

    @property
    def calls(self) -> list[ModelCall]:
        """The model calls that have token counts."""
        return [call for call in self._calls.values() if call.usage.total_tokens]

    @property
    def used_tools(self) -> bool:
        """Whether the model called a tool."""
        return bool(self.tools.seen)

    @property
    def awaits_tool(self) -> bool:
        """Whether the turn is waiting for a tool's result."""
        return self.tools.block_model and not self.ended

    @property
    def is_final(self) -> bool:
        """Whether the program has confirmed the end, and no tool can have started work that wakes it again."""
        return self._idle and self.error is None and not self.used_tools

    def apply(self, signal: Signal) -> None:
        """Apply the next event."""
        if handler := _HANDLERS.get(signal.event):
            handler(self, signal)
        self._idle = self.started and self.ended and (self._idle or signal.event == "idle")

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
        if not self._model_running and not self.tools.block_model:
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

    def _demote_reply(self) -> None:
        self._commentary, self._reply = "".join(self._reply) or self._commentary, []
        self.ended = self._cut = self._provisional = self._woken = False

    def _on_begin(self, signal: Signal) -> None:
        self.begins += 1
        self.is_recurring = bool(signal.values.get("recurring"))
        self._woken = self.ended
        self.ended = False

    def _on_blocked(self, signal: Signal) -> None:
        if not self.started:
            self.error = "prompt_blocked", signal.text().strip()[:MAX_ERROR_CHARACTERS]
            self.ended = True

    def _on_prompt(self, signal: Signal) -> None:
        key = signal.text("id")
        if not signal.text() or (key and key in self._prompts):
            return
        self._prompts.add(key)
        self.prompt_count += 1
        self.is_recurring = False
        self.prompt = self.prompt or signal.text()
        if (self.ended or self._woken) and self._reply:
            self._earlier_replies.append("".join(self._reply))
            self._reply, self._commentary = [], ""
        self.started, self.ended, self._woken, self._provisional = True, False, False, False
        self.start_model_call()

    def _on_message(self, signal: Signal) -> None:
        key, text = signal.text("id"), signal.text()
        known = self._messages.get(key, "") if key else ""
        if text.strip() and text != known:
            self._messages[key] = text
            if self._woken or self._provisional:
                self._demote_reply()
            self._append_text(text.removeprefix(known), "" if known or self._cut else "\n\n")
            self.last_message = self.last_message + text if self._cut else text
            self._cut, self._provisional = bool(signal.values.get("cut")), bool(signal.values.get("provisional"))
            self.ended = False

    def _on_note(self, signal: Signal) -> None:
        self._earlier_replies.append(signal.text())
        self._unread_text.append(signal.text())

    def _on_warning(self, signal: Signal) -> None:
        self._warn(signal.text()[:MAX_ERROR_CHARACTERS])

    def _on_fallback(self, signal: Signal) -> None:
        if model := signal.text("model"):
            self.fallback_model = model
            self._warn(describe_fallback(model))

    def _warn(self, text: str) -> None:
        if text and text not in self.warnings:
            self.warnings = [*self.warnings, text][:_MAX_WARNINGS]

    def _on_compaction(self, _: Signal) -> None:
        self.has_compacted = True

    def _on_result(self, signal: Signal) -> None:
        self._result = signal.text()

    def _on_line(self, signal: Signal) -> None:
        self._append_text(signal.text(), "\n")

    def _on_usage(self, signal: Signal) -> None:
        cost, self._provisional = signal.values.get("cost"), False
        usage = Usage(
            input_tokens=signal.count("input"),
            output_tokens=signal.count("output"),
            cached_tokens=signal.count("cached"),
            # Programs log a cost of 0 for models whose price they do not know.
            cost_usd=cost if cost and isinstance(cost, int | float) else None,
        ).sanitized()
        options = signal.table("options")
        self._calls[signal.text("id") or len(self._calls)] = ModelCall(
            usage=usage,
            requested_model=signal.text("requested_model")[:_MAX_MODEL_LENGTH],
            served_model=signal.text("model")[:_MAX_MODEL_LENGTH],
            cache_write_tokens=signal.count("cache_write") or 0,
            cache_write_1h_tokens=signal.count("cache_write_1h") or 0,
            price_options={name: value for name, value in options.items() if name in PRICE_OPTIONS},
            is_foreign=bool(signal.values.get("foreign")),
        )

    def _on_tool_start(self, signal: Signal) -> None:
        if not self.tools.is_new(signal):
            return
        if not signal.values.get("nested"):
            self._record_response()
            self._demote_reply()
        self._steps += self.tools.start(signal)

    def _on_tool_end(self, signal: Signal) -> None:
        self._on_tool_start(signal)
        if self.exits_with_turn and self.ended and signal.values.get("nested") and signal.values.get("failed"):
            return
        if signal.text("id") in self.tools.open:
            self._steps += self.tools.end(signal)
            if not self.ended:
                self.start_model_call()

    def _on_task_start(self, signal: Signal) -> None:
        if key := signal.text("id"):
            self.is_recurring = False
            (self._background if signal.values.get("background") else self._subagents).add(key)

    def _on_task_end(self, signal: Signal) -> None:
        if self.exits_with_turn and self.ended and signal.values.get("aborted"):
            return
        text = signal.text()
        self._background = {key for key in self._background if key not in text}
        self._subagents = {key for key in self._subagents if key not in text and not signal.values.get("subagents")}

    def _on_error(self, signal: Signal) -> None:
        message = signal.text()[:MAX_ERROR_CHARACTERS] or "the model request failed"
        self.error = (
            classify_provider_error(message, status=signal.count("status"), kind=signal.text("kind")).value,
            message,
        )
        self.ended, self.fatal = True, bool(signal.values.get("fatal"))
        self._end_model_call(StepOutcome.FAILED)

    def _on_end(self, _: Signal) -> None:
        self.ended = True


_HANDLERS: Mapping[str, Callable[[TurnLog, Signal], None]] = {
    "begin": TurnLog._on_begin,
    "blocked": TurnLog._on_blocked,
    "note": TurnLog._on_note,
    "warning": TurnLog._on_warning,
    "fallback": TurnLog._on_fallback,
    "compaction": TurnLog._on_compaction,
    "request": lambda log, signal: log.tools.add_request(signal),
    "result": TurnLog._on_result,
    "task_start": TurnLog._on_task_start,
    "task_end": TurnLog._on_task_end,
    "prompt": TurnLog._on_prompt,
    "message": TurnLog._on_message,
    "line": TurnLog._on_line,
    "usage": TurnLog._on_usage,
    "tool_start": TurnLog._on_tool_start,
    "tool_end": TurnLog._on_tool_end,
    "error": TurnLog._on_error,
    "end": TurnLog._on_end,
}
