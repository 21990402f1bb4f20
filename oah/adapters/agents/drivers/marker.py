"""Driver for a long-lived interpreter that runs each input from a file and prints a marker when the turn ends."""

import re
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import timedelta

from oah.adapters.agents.drivers.base import PtyAgent
from oah.adapters.agents.drivers.output_collector import OutputCollector
from oah.adapters.agents.drivers.turn_monitor import TurnMonitor
from oah.adapters.agents.terminal.matching import Match, Matcher, TerminalEof, compile_re2
from oah.core.dialogue.marker import (
    begin_pattern,
    end_pattern,
    find_input_error,
    parse_end_marker,
    prompt_pattern,
    render_turn_command,
)
from oah.core.dialogue.outcome import TurnFacts
from oah.core.dialogue.terminal.text import BoundedOutput
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.errors import AgentError, LeaseError, Unavailable
from oah.ports.agent import MAX_RESULT_BYTES, TurnControl, TurnRequest, TurnResult, TurnStatus
from oah.ports.terminal import ExitCause

_WRITE_TIMEOUT = timedelta(seconds=10)
_PROMPT_BUSY_CODE = "composer_not_empty"
_PROMPT_WAIT_SECONDS = 10.0
"""Seconds to wait for an attached user to finish a line at the prompt."""
_KEY_QUIET_SECONDS = 0.2
"""Seconds to wait after a user's last key press.

If the user sent several lines, or a line and Ctrl-C, the latest prompt may acknowledge only the first of them.
"""
_EXITED_NOTE = "the interpreter exited, so the next run starts a new one in the session's initial directory"
_EXIT_TIMEOUT = timedelta(seconds=2)
_ERROR_EXCERPT_CHARACTERS = 500
"""Characters of output to include in a startup error."""
MAX_INPUT_BYTES = MAX_RESULT_BYTES


class _BufferListener:
    """pexpect listener that appends text to an output buffer."""

    def __init__(self, answer: BoundedOutput) -> None:
        self.write = answer.feed

    def flush(self) -> None:
        """Do nothing. pexpect requires this method."""


class MarkerAgent(PtyAgent):
    """Agent for profiles of kind `marker`."""

    _matcher: Matcher
    _turn = 0
    _status = 0
    _idle = False

    @property
    def warm(self) -> bool:
        return self._idle and self.is_alive()

    def start(self) -> None:
        """Spawn the program and wait for its first prompt, cleaning up on failure.

        Raises the errors documented on `AgentFactory.open`.
        """
        self.prepare()
        self.begin_recording()
        try:
            process = self.spawn((*self.profile.argv, *self.conversation.begin()))
            process.terminal.prompt = re.compile(prompt_pattern(self.nonce).encode())
            self._matcher = Matcher(process.terminal)
            self._await_ready()
        except BaseException:
            empty = self.close(timedelta(0))
            if not empty:
                raise AgentError("processes survived a failed agent start", code="agent_unkillable") from None
            raise
        self._idle = True

    def _await_ready(self) -> None:
        ready = compile_re2(end_pattern(self.nonce, 0))
        end = time.monotonic() + self.profile.ready.total_seconds()
        output = BoundedOutput(_ERROR_EXCERPT_CHARACTERS)
        self._matcher.set_listener(_BufferListener(output))
        while True:
            seen = self._matcher.expect([ready])
            if isinstance(seen, Match):
                self._matcher.set_listener(None)
                return
            reason = self._startup_failure(gone=isinstance(seen, TerminalEof))
            if not reason and time.monotonic() > end:
                reason = f"not ready after {self.profile.ready.total_seconds():g} s"
            if reason:
                self.conversation.raise_if_refused(output.text())
                raise AgentError(f"{reason}: {output.text().strip() or '(no output)'}", code="agent_not_ready")

    def _startup_failure(self, *, gone: bool) -> str:
        """Return why startup failed, or an empty string if it can still succeed.

        Raises LeaseError `fenced` or Unavailable `host_lost`.
        """
        process = self.started_process
        notice = process.wait(_EXIT_TIMEOUT) if gone else process.poll()
        if notice is None:
            return "the program closed its terminal before it was ready" if gone else ""
        if notice.cause in (ExitCause.DEADLINE, ExitCause.LATE):
            raise LeaseError("the deadman timer killed the agent during startup", code="fenced")
        if notice.cause is ExitCause.HOST_LOST:
            raise Unavailable("the PTY host was lost during agent startup", code="host_lost")
        return f"the program ended before it was ready (exit status {notice.exit_code})"

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        fault = find_input_error(request.input, limit=MAX_INPUT_BYTES)
        process = self.process
        if fault is not None or process is None:
            code, reason = fault or ("agent_lost", "the agent is not running")
            return TurnResult(
                status=TurnStatus.FAILED,
                error_code=code,
                error_message=reason,
                keep_warm=self.warm,
                tree_empty=process is None,
                recording=self.finish_recording(),
            )
        if control.cancel_requested():
            return TurnResult(status=TurnStatus.CANCELLED, keep_warm=self.warm, recording=self.finish_recording())
        self._idle = False
        self._turn += 1
        self.conversation.save_checkpoint(request.run_id)
        monitor = self.create_monitor(process, request, control)
        collector = self.create_collector(request, control, monitor)
        try:
            with ExitStack() as turn:
                turn.callback(self.steering.end)
                self._inject(request, monitor, turn)
                facts = self._read_until_marker(monitor, collector, request, control)
        except AgentError as error:
            monitor.raise_if_fenced()
            if error.code == _PROMPT_BUSY_CODE and process.poll() is None and not monitor.killed:
                return self._abort_before_input(error, cancelled=monitor.cancelled)
            if process.poll() is None:
                monitor.kill()
                # A closed terminal may be the first sign of a lost host, which is not an agent failure.
                facts = replace(self.collect_facts(monitor), fault=(error.code, error.message))
            else:
                facts = self.collect_facts(monitor)
        result = self.finish_turn(monitor, collector, facts)
        if facts.exited and result.error_code == "exit_nonzero":
            result = replace(result, error_message=f"{result.error_message}; {_EXITED_NOTE}")
        if self.steering.may_have_unread_input:  # unread steering text would leak into the next run
            result = replace(result, keep_warm=False)
        self._idle = result.keep_warm
        return result

    def _abort_before_input(self, error: AgentError, *, cancelled: bool) -> TurnResult:
        """Return the result of a turn whose input was never typed. The agent stays warm."""
        self._idle, recording = True, self.finish_recording()
        if cancelled:
            return TurnResult(status=TurnStatus.CANCELLED, keep_warm=self.warm, recording=recording)
        return TurnResult(
            status=TurnStatus.FAILED,
            error_code=error.code,
            error_message=error.message,
            keep_warm=self.warm,
            recording=recording,
        )

    def _inject(self, request: TurnRequest, watch: TurnMonitor, turn: ExitStack) -> None:
        """Type the line that starts the turn. No output is dropped from then until `turn` closes."""
        process = self.started_process
        text = request.input if request.input.endswith("\n") else request.input + "\n"
        self.write_scratch_file("input", text)
        process.terminal.mask = process.terminal.mask.including(request.secrets.values())
        self.write_run_env({**request.secrets, **request.env})
        self.record_input(request.input)
        line = render_turn_command(
            self.profile.inject,
            nonce=self.nonce,
            turn=self._turn,
            status=self._status,
            run_id=request.run_id,
            attempt=request.attempt,
        )
        with self._lock_idle_prompt(watch):
            turn.enter_context(process.terminal.lossless())
            process.terminal.set_echo(on=False)
            process.terminal.write(line.encode() + b"\n", _WRITE_TIMEOUT)

    @contextmanager
    def _lock_idle_prompt(self, watch: TurnMonitor) -> Generator[None]:
        """Hold the input lock once no user is typing, has an unfinished line or is running a command.

        A program may discard input that arrives before its next prompt. Raises AgentError `composer_not_empty`.
        """
        terminal = self.started_process.terminal
        end = time.monotonic() + _PROMPT_WAIT_SECONDS
        while True:
            with terminal.input_lock:
                is_quiet = time.monotonic() - terminal.pressed_at >= _KEY_QUIET_SECONDS
                if is_quiet and not terminal.draft and not terminal.awaiting_prompt:
                    yield
                    return
            if time.monotonic() >= end or watch.cancelled or watch.poll_finished():
                obstacle = "partly typed line is pending" if terminal.draft else "command is still running"
                raise AgentError(f"an attached user's {obstacle} at the prompt", code=_PROMPT_BUSY_CODE)
            time.sleep(0.05)

    def _read_until_marker(
        self, watch: TurnMonitor, collector: OutputCollector, request: TurnRequest, control: TurnControl
    ) -> TurnFacts:
        begin, end = (
            compile_re2(begin_pattern(self.nonce, self._turn)),
            compile_re2(end_pattern(self.nonce, self._turn)),
        )
        patterns = [end, begin]
        blocked_input = self.watch_input(request, control, collector)
        self._matcher.set_listener(None)
        # A script that exits immediately can do so before its start marker has been read.
        while not watch.poll_finished() or (begin in patterns and self.started_process.empty):
            seen = self._matcher.expect(patterns)
            if seen is None and begin in patterns and watch.poll_finished():
                break
            if isinstance(seen, TerminalEof):
                self._handle_eof(watch)
                break
            if isinstance(seen, Match) and seen.index == 1:
                patterns = [end]
                request.delivered(InjectionOutcome.CONFIRMED)
                self._matcher.set_listener(collector)
                self.steering.begin()
            elif isinstance(seen, Match):
                mark = parse_end_marker(seen.groups[0] or "0", seen.groups[1])
                self._status = mark.status
                self._matcher.set_listener(None)
                return self.collect_facts(watch, status=mark.status, message=mark.message)
            blocked_input.poll()
            collector.tick()
            self.steering.write_pending(self.started_process.terminal)
        self.drain(self._matcher)
        self._matcher.set_listener(None)
        return self.collect_facts(watch)

    def _handle_eof(self, watch: TurnMonitor) -> None:
        """Wait briefly for the process to exit after EOF, and kill it if it has only detached from its terminal."""
        process = self.started_process
        if process.wait(_EXIT_TIMEOUT) is None:
            watch.kill()
