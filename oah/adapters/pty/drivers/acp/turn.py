"""Drive one ACP prompt until it is answered or needs a user's permission."""

from __future__ import annotations

from collections import deque

from oah.adapters.pty.drivers.acp.client import AcpClient, Call, PermissionRequest
from oah.adapters.pty.drivers.output_collector import OutputCollector
from oah.adapters.pty.drivers.steering_queue import SteeringMessage, SteeringQueue
from oah.adapters.pty.drivers.turn_monitor import TurnMonitor
from oah.adapters.pty.signals.checkpoint import Checkpoint
from oah.adapters.pty.terminal.io import PtyTerminal
from oah.adapters.pty.terminal.matching import SLICE_SECONDS
from oah.core.dialogue.acp.fields import Json, get_text
from oah.core.dialogue.acp.permissions import PermissionPrompt
from oah.core.dialogue.acp.turn import TurnState
from oah.core.dialogue.acp.usage import UsageMeter
from oah.core.model.question import Question
from oah.ports.agent import TurnControl
from oah.ports.store.commands import InputDelivery

DRAIN_SECONDS = 0.01
"""Poll interval for messages that are already in the pipe."""
MAX_DRAIN_POLLS = 100
_PROGRESS_UPDATES = frozenset({"agent_thought_chunk", "tool_call", "tool_call_update", "plan"})


class AcpTurn:
    """One prompt. It may be continued by another slot thread after each question."""

    def __init__(
        self,
        client: AcpClient,
        prompt: Call,
        state: TurnState,
        *,
        meter: UsageMeter,
        checkpoint: Checkpoint,
        collector: OutputCollector,
        terminal: PtyTerminal,
        steering: SteeringQueue,
    ) -> None:
        self.prompt = prompt
        self.state = state
        self.collector = collector
        self._client = client
        self._meter = meter
        self._checkpoint = checkpoint
        self._terminal = terminal
        self._steering = steering
        self._permissions: deque[tuple[PermissionRequest, PermissionPrompt]] = deque()
        self._steered: dict[SteeringMessage, Call] = {}
        self._cancel_sent = False

    def run(self, monitor: TurnMonitor, control: TurnControl) -> Question | None:
        """Return the next question for a user, or None once the turn or the process has ended. Raises AgentError."""
        self.collector.set_progress_callback(control.on_output)
        while self.prompt.response is None and not monitor.poll_finished():
            if monitor.cancelled:
                self._cancel()
            else:
                self._forward_steering()
            self._receive(SLICE_SECONDS, monitor)
            question = None if monitor.cancelled else self._next_question(control)
            self.report_steps(control)
            if question is not None:
                self.collector.publish_progress()
                return question
        for _ in range(MAX_DRAIN_POLLS):  # the program may have responded just before it exited
            if self.prompt.response is not None or not self._receive(DRAIN_SECONDS, monitor):
                break
        self._dismiss_permissions()
        return None

    def answer(self, answer: str) -> None:
        """Answer the oldest permission request. Raises InvalidRequest `answer_unfit`."""
        request, prompt = self._permissions[0]
        option = prompt.select(answer)
        self._permissions.popleft()
        self._client.answer(request, option)
        self._terminal.display(f"[answer] {option.name}\n")
        if option.denies:
            self.state.steps.deny_tool(get_text(request.tool_call, "toolCallId"))

    def report_steps(self, control: TurnControl) -> None:
        """Pass new step reports to the worker."""
        for report in self.state.steps.take_reports():
            control.on_step(report)

    def _receive(self, seconds: float, monitor: TurnMonitor) -> bool:
        messages = self._client.poll(seconds)
        for message in messages:
            if isinstance(message, PermissionRequest):
                prompt = PermissionPrompt(self.state.steps.update_tool(message.tool_call), message.options)
                self._permissions.append((message, prompt))
                self._terminal.display(f"\n[permission] {prompt.question.text}\n")
            else:
                self._apply(message, monitor)
        if self.state.answered:
            self._checkpoint.set_answered(answered=True)
        self._settle_steering()
        self.collector.tick()
        return bool(messages)

    def _apply(self, update: Json, monitor: TurnMonitor) -> None:
        kind, text = get_text(update, "sessionUpdate"), self.state.apply(update)
        self._meter.observe(update)
        if text or kind in _PROGRESS_UPDATES:
            monitor.record_progress()
        if text:
            self.collector.append_progress(text)
            self._terminal.display(text)
        elif kind in ("tool_call", "notice"):
            self._terminal.display(f"\n[{kind}] {get_text(update, 'title')}\n")

    def _next_question(self, control: TurnControl) -> Question | None:
        """Apply the answer rules to the oldest request, and return its question if a user must answer it."""
        if not self._permissions or self.prompt.response is not None:
            return None
        request, prompt = self._permissions[0]
        if request.decision.done() or not request.options:
            self._client.answer(self._permissions.popleft()[0], None)
            return None
        answer = control.answer(prompt.question)
        if answer is None:
            return prompt.question
        self.answer(answer)
        return None

    def _cancel(self) -> None:
        if not self._cancel_sent:
            self._cancel_sent = True
            self._client.cancel()
        self._dismiss_permissions()

    def _dismiss_permissions(self) -> None:
        while self._permissions:
            self._client.answer(self._permissions.popleft()[0], None)

    def _forward_steering(self) -> None:
        while (message := self._steering.pop()) is not None:
            self._steered[message] = self._client.steer(message.text)
            self._terminal.display(f"\n> {message.text}\n")

    def _settle_steering(self) -> None:
        for message, call in list(self._steered.items()):
            if call.response is not None:
                del self._steered[message]
                injected = get_text(call.response, "outcome") == "injected"
                if message.delivery is None:
                    self._steering.settle(message, InputDelivery.DELIVERED if injected else InputDelivery.MISSED)
