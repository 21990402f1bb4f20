"""Driver that starts one process per run. The exit status is the outcome and the output is the result."""

import json
from datetime import timedelta

from oah.adapters.agents.drivers.base import PtyAgent
from oah.adapters.agents.terminal.matching import SLICE_SECONDS, Matcher, TerminalEof
from oah.core.dialogue.marker import find_input_error
from oah.errors import AgentError, Unavailable
from oah.ports.agent import MAX_RESULT_BYTES, TurnControl, TurnRequest, TurnResult, TurnStatus

_MAX_ARGUMENT_BYTES = 100_000
"""Longer shell input is passed in a file, because Linux limits one argument to 128 KiB."""
_SHELLS = ("sh", "bash", "dash", "/bin/sh", "/bin/bash")


class CommandAgent(PtyAgent):
    """Agent for profiles of kind `command`. No process runs between turns."""

    @property
    def warm(self) -> bool:
        """Always False: the process exits at the end of each turn."""
        return False

    def start(self) -> None:
        """Create the directories and start recording. The process is spawned in `turn`."""
        self.prepare()
        self.begin_recording()

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        fault = find_input_error(request.input, limit=MAX_RESULT_BYTES)
        if fault is not None:
            return self.fail_turn(AgentError(fault[1], code=fault[0]))
        if control.cancel_requested():
            recording = self.finish_recording()
            self.release_resources()
            return TurnResult(status=TurnStatus.CANCELLED, tree_empty=True, recording=recording)
        self.record_input(request.input)
        try:
            self.write_scratch_file("input", request.input)
            process = self.spawn(self._build_argv(request.input), request.env, lossless=True)
        except (AgentError, Unavailable) as error:
            return self.fail_turn(error)
        monitor = self.create_monitor(process, request, control)
        collector = self.create_collector(request, control, monitor)
        matcher = Matcher(process.terminal)
        matcher.set_listener(collector)
        blocked_input = self.watch_input(request, control, collector)
        self.steering.begin()
        while not monitor.poll_finished():
            if isinstance(matcher.expect([]), TerminalEof):
                process.wait(timedelta(seconds=SLICE_SECONDS))
            blocked_input.poll()
            collector.tick()
            self.steering.write_pending(process.terminal)
        self.drain(matcher)
        self.steering.end()
        return self.finish_turn(monitor, collector, self.collect_facts(monitor))

    def _build_argv(self, text: str) -> tuple[str, ...]:
        argv = self.profile.argv
        is_shell = argv[0] in _SHELLS and argv[-2:] == ("-c", "{input}")
        if is_shell and (arguments := _parse_json_argv(text)):
            return arguments
        if is_shell and (interpreter := _parse_shebang(text)):
            return (*interpreter, str(self.scratch / "input"))
        if is_shell and len(text.encode()) > _MAX_ARGUMENT_BYTES:
            text = '. "$OAH_SCRATCH/input"'
        return tuple(part.replace("{input}", text) if "{input}" in part else part for part in argv)


def _parse_shebang(text: str) -> list[str]:
    """Return the interpreter and its optional argument from a `#!` line, split as Linux does."""
    return text[2:].partition("\n")[0].strip().split(maxsplit=1) if text.startswith("#!") else []


def _parse_json_argv(text: str) -> tuple[str, ...]:
    """Parse the input as a JSON list of strings. Return an empty tuple for any other input."""
    if not text.lstrip().startswith("["):
        return ()
    try:
        arguments = json.loads(text)
    except ValueError:
        return ()
    if not isinstance(arguments, list) or not arguments or not all(isinstance(word, str) for word in arguments):
        return ()
    return tuple(arguments)
