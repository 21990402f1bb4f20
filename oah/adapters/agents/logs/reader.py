"""Keep a turn's log up to date while the program runs.

Drivers follow logs instead of installing hooks. Logs need no change to the program's configuration, and hooks lack
token counts and, in some programs, errors.
"""

import time
from dataclasses import replace

from oah.adapters.agents.logs.database import DatabaseSource
from oah.adapters.agents.logs.files import LogFiles
from oah.adapters.agents.logs.tool_hook import ToolHook
from oah.adapters.agents.logs.transcript import TranscriptSource
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.config.signals import SignalRules
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.runs.step import StepOutcome
from oah.core.parsing.values import parse_duration
from oah.errors import AgentError
from oah.ports.agent import AgentSpec, TurnControl

BACKGROUND_SECONDS = 60
"""Default wait for background commands after the reply."""
_POLL_SECONDS = 0.2
_PAUSE_RATIO = 5
"""A slow read is followed by a pause this many times as long."""


def parse_background_wait(spec: AgentSpec) -> float | None:
    """Return the session's wait for background commands, or None to leave them running. Raises AgentError."""
    text = spec.env.get("OAH_BACKGROUND_WAIT") or str(BACKGROUND_SECONDS)
    try:
        return None if text == "keep" else parse_duration(text)
    except ValueError:
        raise AgentError(
            f"invalid OAH_BACKGROUND_WAIT {text!r}: expected a duration or keep", code="spawn_failed"
        ) from None


class SignalReader:
    """Polls a program's log for one turn. Create it just before the prompt is submitted."""

    def __init__(
        self,
        rules: SignalRules,
        files: SessionFiles,
        prompt: str,
        *,
        ref: str | None,
        hook: ToolHook | None = None,
    ) -> None:
        logs = LogFiles(files, rules.root)
        self.rules = rules
        self.log = TurnLog()
        self._hook = hook
        self._background_wait = parse_background_wait(files.spec)
        self.changed_at = self._waits_since = self._next_poll = time.monotonic()
        self._source = (
            DatabaseSource(logs, rules, prompt)
            if rules.database
            else TranscriptSource(logs, rules, prompt, ref=ref, cwd=files.spec.start_directory)
        )

    @property
    def ref(self) -> str | None:
        """The reference of the conversation that received the prompt, if known."""
        return self._source.ref if self.log.started else None

    @property
    def has_unfinished_work(self) -> bool:
        """Whether a subagent or background command would go on working outside the run."""
        return self.log.awaits_subagent or (self.log.has_background_commands and self._background_wait is not None)

    @property
    def keeps_turn_open(self) -> bool:
        """Whether the turn must stay open because a subagent or a background command is still working.

        A background command may never end, so the wait for it is limited.
        """
        if self.log.error is not None or not self.has_unfinished_work:
            return False
        return self.log.awaits_subagent or time.monotonic() - self._waits_since < (self._background_wait or 0)

    def poll(self, control: TurnControl, *, force: bool = False) -> bool:
        """Read new log events if a poll is due or `force` is set, and return whether there were any.

        The run steps that the events describe are reported to `control`.
        """
        changed, steps = self.read(force=force), self.log.take_steps()
        if changed and self._hook is not None:
            self._hook.report_denials(control)
        for step in steps:
            # Programs log the interrupt key as a refusal, even if the tool was already running.
            interrupted = step.outcome is StepOutcome.DENIED and control.cancel_requested()
            control.on_step(replace(step, outcome=StepOutcome.FAILED) if interrupted else step)
        return changed

    def read(self, *, force: bool = False) -> bool:
        """Update the log if a poll is due. Return whether there were new events."""
        started_at = time.monotonic()
        if started_at < self._next_poll and not force:
            return False
        signals = self._source.read()
        for signal in signals:
            self.log.apply(signal)
            if not self.log.is_recurring:
                self._waits_since = time.monotonic()
        now = time.monotonic()
        self._next_poll = now + max(_POLL_SECONDS, (now - started_at) * _PAUSE_RATIO)
        if signals:
            self.changed_at = now
        return bool(signals)
