"""Keep a turn's log up to date while the program runs."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

from oah.adapters.pty.signals.database import DatabaseSource
from oah.adapters.pty.signals.files import LogFiles
from oah.adapters.pty.signals.transcript import TranscriptSource
from oah.core.dialogue.config.signals import SignalRules
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.step import StepOutcome
from oah.ports.agent import AgentSpec, TurnControl

_POLL_SECONDS = 0.2
_PAUSE_RATIO = 5
"""A slow read is followed by a pause this many times as long."""


class SignalReader:
    """Polls a program's log for one turn. Create it just before the prompt is submitted."""

    def __init__(self, rules: SignalRules, spec: AgentSpec, scratch: Path, prompt: str, *, ref: str | None) -> None:
        files = LogFiles(spec, scratch, rules.root)
        self.rules = rules
        self.log = TurnLog()
        self.changed_at = self._next_poll = time.monotonic()
        self._source = (
            DatabaseSource(files, rules, prompt)
            if rules.database
            else TranscriptSource(files, rules, prompt, ref=ref, cwd=spec.cwd)
        )

    @property
    def ref(self) -> str | None:
        """The reference of the conversation that received the prompt, if known."""
        return self._source.ref if self.log.started else None

    def poll(self, control: TurnControl, *, force: bool = False) -> bool:
        """Read new events if a poll is due, and report their steps. Return whether there were any."""
        started_at = time.monotonic()
        if started_at < self._next_poll and not force:
            return False
        signals = self._source.read()
        for signal in signals:
            self.log.apply(signal)
        for step in self.log.take_steps():
            # Programs log the interrupt key as a refusal, even if the tool was already running.
            interrupted = step.outcome is StepOutcome.DENIED and control.cancel_requested()
            control.on_step(replace(step, outcome=StepOutcome.FAILED) if interrupted else step)
        now = time.monotonic()
        self._next_poll = now + max(_POLL_SECONDS, (now - started_at) * _PAUSE_RATIO)
        if signals:
            self.changed_at = now
        return bool(signals)
