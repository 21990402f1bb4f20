"""Find the transcript that receives a turn's prompt, and follow it."""

import os
from collections import defaultdict

from oah.adapters.agents.host.sandbox import session_roots
from oah.adapters.agents.logs.files import MAX_READ_BYTES, FileTail, LogFiles
from oah.core.dialogue.config.signals import Signal, SignalRules
from oah.core.dialogue.terminal.screen import fold_text
from oah.core.dialogue.transcripts.resume_rules import is_valid_session_ref
from oah.files.confined import ConfinedFile


class TranscriptSource:
    """Reports the events that are logged after its creation, from the prompt onwards.

    `ref` is the conversation's reference. It changes if the prompt appears in a new transcript.
    """

    def __init__(self, files: LogFiles, rules: SignalRules, prompt: str, *, ref: str | None, cwd: str) -> None:
        self.ref = ref
        self._files, self._rules = files, rules
        self._prompt, self._cwd = fold_text(prompt), session_roots.resolve(cwd)
        self._initial_sizes = files.find((*rules.files, *rules.extra_files, *rules.subagent_files))
        self._tails: dict[ConfinedFile, FileTail] = {}
        self._unclaimed: defaultdict[ConfinedFile, list[Signal]] = defaultdict(list)
        self._usage_defaults: defaultdict[ConfinedFile, dict[str, object]] = defaultdict(dict)
        self._subagents: list[str] = []
        self._transcript: ConfinedFile | None = None

    def read(self) -> list[Signal]:
        """Return the events that were logged since the last call.

        Events from the profile's `extra_files` come first, so that the transcript decides the turn's outcome.
        """
        self._follow_move()
        signals = self._find_prompt() if self._transcript is None else self._read(self._transcript)
        if self._transcript is None:
            return []
        signals += self._read_subagents(signals)
        extra_files = self._files.find(self._rules.extra_files, self.ref)
        signals = [*self._read(file) for file in extra_files] + signals
        return [self._with_turn_cost(signal, self._transcript) for signal in signals]

    def _follow_move(self) -> None:
        """Continue at the same offsets if the conversation has moved, as when the program enters a worktree."""
        if self.ref is None or (self._transcript is not None and self._transcript.exists()):
            return
        known = {file.path.name: file for file in (*self._initial_sizes, *self._tails) if self.ref in file.name}
        for file in self._files.find((*self._rules.files, *self._rules.extra_files), self.ref):
            old = known.get(file.path.name, file)
            if old != file and not old.exists():
                self._initial_sizes[file] = self._initial_sizes.pop(old, 0)
                self._tails[file] = self._tails.pop(old, FileTail(file, self._initial_sizes[file]))
                self._tails[file].file = file
                self._transcript = file if old == self._transcript else self._transcript

    def _read_subagents(self, signals: list[Signal]) -> list[Signal]:
        """Return the usage, tool results and state of subagents. Their messages are not part of the reply."""
        self._add_subagents(signals)
        found = []
        for ref in self._subagents:  # The list grows if a subagent has started others.
            files = self._files.find(self._rules.subagent_files, ref)
            # The search for the prompt may already have read the start of these files.
            own = [each for file in files for each in self._unclaimed.pop(file, []) + self._read(file)]
            self._add_subagents(own)
            events = {"usage": "usage", "tool_end": "tool_end", "begin": "task_start", "end": "task_end"}
            task = {"begin": {"id": ref}, "end": {"text": ref}}
            found += [
                Signal(events[each.event], {**each.values, **task.get(each.event, {})})
                for each in own
                if each.event in events
            ]
        return found

    def _add_subagents(self, signals: list[Signal]) -> None:
        for ref in (each.text("id") for each in signals if each.event == "subagent"):
            if ref != self.ref and ref not in self._subagents and is_valid_session_ref(ref):
                self._subagents.append(ref)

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
        return [self._with_defaults(signal, file) for record in tail.read() for signal in self._rules.extract(record)]

    def _with_defaults(self, signal: Signal, file: ConfinedFile) -> Signal:
        """Give a model call its model and service tier, which a program may log before the prompt."""
        if signal.event == "usage_defaults":
            self._usage_defaults[file].update(signal.values)
        if signal.event != "usage":
            return signal
        stated = {name: value for name, value in signal.values.items() if value is not None}
        return Signal("usage", self._usage_defaults[file] | stated)

    def _find_prompt(self) -> list[Signal]:
        for file, size in self._files.find(self._rules.files).items():
            if size == self._initial_sizes.get(file):
                continue
            ref = self._files.ref_of(file, self._rules.files)
            is_shared = self._files.shared or self._files.is_moved(file)
            is_own = not is_shared or (ref is not None and ref == self.ref)
            if not is_own and (self.ref is not None or file in self._initial_sizes):
                continue
            signals = self._unclaimed[file]
            signals += self._read(file)
            if ref != self.ref and any(each.event == "foreign" for each in signals):
                continue
            directories = {os.path.normpath(each.text()) for each in signals if each.event == "directory"}
            prompts = [index for index, each in enumerate(signals) if each.event == "prompt" and each.text()]
            exact = [index for index in prompts if fold_text(signals[index].text()) == self._prompt]
            # Programs may rewrite a prompt, so only a transcript of unknown origin has to match it.
            if prompts and (is_own or (exact and directories <= {self._cwd})):
                self._transcript, self.ref = file, ref or self.ref
                return signals[exact[-1] if exact else prompts[0] :]
            if is_own and ref == (self.ref or ref) and _ended_without_prompt(signals):
                self._transcript, self.ref = file, ref or self.ref
                return signals
        return []


def _ended_without_prompt(signals: list[Signal]) -> bool:
    """Return whether the events are those of a command or a refused prompt."""
    events = [each.event for each in signals]
    return "blocked" in events or ("begin" in events and "end" in events[events.index("begin") :])
