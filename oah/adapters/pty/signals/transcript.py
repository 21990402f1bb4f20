"""Find the transcript that receives a turn's prompt, and follow it."""

from __future__ import annotations

import os
from collections import defaultdict

from oah.adapters.pty.confined_files import ConfinedFile
from oah.adapters.pty.signals.files import MAX_READ_BYTES, FileTail, LogFiles
from oah.core.dialogue.config.signals import Signal, SignalRules
from oah.core.dialogue.terminal.screen import fold_text


class TranscriptSource:
    """Reports the events that are logged after its creation, from the prompt onwards.

    `ref` is the conversation's reference. It changes if the prompt appears in a new transcript.
    """

    def __init__(self, files: LogFiles, rules: SignalRules, prompt: str, *, ref: str | None, cwd: str) -> None:
        self.ref = ref
        self._files, self._rules = files, rules
        self._prompt, self._cwd = fold_text(prompt), os.path.realpath(cwd)
        self._initial_sizes = files.find((*rules.files, *rules.extra_files))
        self._tails: dict[ConfinedFile, FileTail] = {}
        self._directories: defaultdict[ConfinedFile, set[str]] = defaultdict(set)
        self._transcript: ConfinedFile | None = None

    def read(self) -> list[Signal]:
        """Return the new events. Those of the transcript come last, so that they decide the outcome."""
        signals = self._find_prompt() if self._transcript is None else self._read(self._transcript)
        if self._transcript is None:
            return []
        extra_files = self._files.find(self._rules.extra_files, self.ref)
        signals = [signal for file in extra_files for signal in self._read(file)] + signals
        return [self._with_turn_cost(signal, self._transcript) for signal in signals]

    def _with_turn_cost(self, signal: Signal, transcript: ConfinedFile) -> Signal:
        """Turn a conversation's total cost into this turn's, by subtracting the total saved before the turn."""
        total = signal.values.get("total_cost")
        if signal.event != "usage" or not isinstance(total, float):
            return signal
        end = self._initial_sizes.get(transcript, 0)
        start = max(end - MAX_READ_BYTES, 0)
        rules = [rule for rule in self._rules.rules if rule.event == "saved_cost"]
        records = reversed(FileTail(transcript, start).read(end - start))
        totals = (
            saved.values.get("total_cost") for record in records for rule in rules for saved in rule.apply(record)
        )
        before = next((each for each in totals if isinstance(each, float)), 0.0)
        return Signal("usage", {**signal.values, "cost": total - before})

    def _read(self, file: ConfinedFile) -> list[Signal]:
        tail = self._tails.setdefault(file, FileTail(file, self._initial_sizes.get(file, 0)))
        return [signal for record in tail.read() for signal in self._rules.extract(record)]

    def _find_prompt(self) -> list[Signal]:
        for file, size in self._files.find(self._rules.files).items():
            if size == self._initial_sizes.get(file):
                continue
            ref = self._files.ref_of(file, self._rules.files)
            is_own = not self._files.shared or (ref is not None and ref == self.ref)
            if not is_own and (self.ref is not None or file in self._initial_sizes):
                continue
            signals = self._read(file)
            self._directories[file] |= {os.path.normpath(each.text()) for each in signals if each.event == "directory"}
            prompts = [index for index, each in enumerate(signals) if each.event == "prompt" and each.text()]
            exact = [index for index in prompts if fold_text(signals[index].text()) == self._prompt]
            # Programs may rewrite a prompt, so only a transcript of unknown origin has to match it.
            if prompts and (is_own or (exact and self._directories[file] <= {self._cwd})):
                self._transcript, self.ref = file, ref or self.ref
                return signals[exact[-1] if exact else prompts[0] :]
        return []
