"""Driver for full-screen programs, which reads their state from the screen and reports dialogs as questions.

Input is typed first and submitted once it appears. During a turn, the slot thread does all of the driver's terminal
I/O, so writes cannot interleave. The idle pump takes over between turns and while a turn waits for an answer. All
decisions are pure functions in `oah.core.dialogue`.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta

from oah.adapters.agents.drivers.agent_files import session_arguments, write_start_files
from oah.adapters.agents.drivers.attachments import load_attachments
from oah.adapters.agents.drivers.base import DRAIN_SECONDS, DriverContext
from oah.adapters.agents.drivers.coding_agent import CodingAgent, warn_of_missing_log
from oah.adapters.agents.drivers.recorded_reply import read_recorded_reply
from oah.adapters.agents.drivers.screen_turn import InputRefused, ScreenTurn, summarize_screen
from oah.adapters.agents.drivers.turn_monitor import TurnMonitor
from oah.adapters.agents.host_client.process import PtyProcess
from oah.adapters.agents.terminal.emulator import ScreenEmulator
from oah.adapters.agents.terminal.matching import compile_re2
from oah.adapters.agents.terminal.screen_terminal import PUMP_INTERVAL, ScreenTerminal
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.screen_profile import ScreenProfile, parse_screen_profile
from oah.core.dialogue.input.readiness import InputReadiness, check_input_readiness
from oah.core.dialogue.marker import find_input_error
from oah.core.dialogue.outcome import TurnFacts
from oah.core.dialogue.screens.classify import ScreenState
from oah.core.dialogue.terminal.screen import Screen
from oah.core.dialogue.turn_log import REFUSAL_WARNING, find_provider_error
from oah.core.policy.messaging.input_backoff import InputBackoff
from oah.errors import AgentError, Conflict, LeaseError, Unavailable
from oah.ports.agent import MAX_RESULT_BYTES, AgentSpec, TurnControl, TurnRequest, TurnResult, TurnStatus
from oah.ports.terminal import ExitCause

_EXIT_TIMEOUT = timedelta(seconds=2)
_INTERRUPTED = 130
"""Status of an interrupted turn after which the program is ready again. Shells use the same value for SIGINT."""
_REPAINT_SECONDS = 2.0
"""Time within which a program is expected to close a dialog that was answered."""


class ScreenAgent(CodingAgent):
    """Agent for profiles of kind `screen`."""

    _idle = False
    _idle_since = 0.0
    _screen: ScreenTerminal | None = None
    _current_turn: ScreenTurn | None = None

    def __init__(self, spec: AgentSpec, profile: Profile, context: DriverContext) -> None:
        super().__init__(spec, profile, context)
        self.rules: ScreenProfile = parse_screen_profile(profile.tables, compile_re2, source=profile.source)
        self.model: ScreenEmulator = ScreenEmulator(rows=profile.rows, columns=profile.cols)
        self.throttle = InputBackoff()

    @property
    def warm(self) -> bool:
        return self._idle and self.is_alive()

    @property
    def waiting(self) -> bool:
        """Whether a turn is waiting for an answer."""
        return self._current_turn is not None and self.is_alive()

    def has_pending_question(self) -> bool:
        screen_turn = self._current_turn
        return screen_turn is None or screen_turn.is_question_pending()

    def is_question_untouched(self) -> bool:
        return self.has_pending_question() and time.monotonic() - self.screen.terminal.pressed_at >= _REPAINT_SECONDS

    @property
    def screen(self) -> ScreenTerminal:
        """The terminal with its screen emulator."""
        assert self._screen is not None
        return self._screen

    def snapshot(self) -> Screen:
        """Return the current screen. Safe to call from any thread."""
        return self.model.capture()

    def resize(self, *, rows: int, columns: int) -> None:
        """Resize the emulator and the terminal, and record the new size."""
        self.model.resize(rows=rows, columns=columns)
        super().resize(rows=rows, columns=columns)

    # Startup

    def start(self) -> None:
        """Spawn the program and wait until it is ready or shows a question, cleaning up on failure.

        Raises the errors documented on `AgentFactory.open`.
        """
        self.prepare()
        self.begin_recording()
        try:
            write_start_files(self.files, self.rules.files)
            self.write_launch_files()
            arguments = (*self.launch.argv, *self.conversation.begin(), *session_arguments(self.spec))
            process = self.spawn((*self.profile.argv, *arguments), self.launch.env)
            self._screen = ScreenTerminal(process.terminal, self.model, self.rules)
            self._await_ready(self._screen)
        except BaseException:
            empty = self.close(timedelta(0))
            if not empty:
                raise AgentError("processes survived a failed agent start", code="agent_unkillable") from None
            raise
        self._idle = True
        self.context.idle_pump.register(self)

    def _await_ready(self, screen: ScreenTerminal) -> None:
        begun, banner = time.monotonic(), self.rules.banner
        while True:
            alive = screen.pump(PUMP_INTERVAL)
            if banner is not None and any(map(banner.search, screen.capture().lines)):
                banner = None
            found = self._input_readiness(screen, awaits_banner=banner is not None)
            waited = timedelta(seconds=time.monotonic() - begun)
            if found in (InputReadiness.FREE, InputReadiness.TAKEN, InputReadiness.ASKS) or self._can_assume_ready(
                screen, waited
            ):
                return
            self._check_start(screen, gone=not alive, blocked=found is InputReadiness.BLOCKED)
            if waited >= self.profile.ready:
                raise self._not_ready_error(f"not ready after {self.profile.ready.total_seconds():g} s")

    def _input_readiness(self, screen: ScreenTerminal, *, awaits_banner: bool) -> InputReadiness:
        turn, reading = self.rules.turn, screen.classify()
        settle = turn.unseen if awaits_banner else turn.settle  # The program's settings may hide its banner.
        return check_input_readiness(
            reading, quiet=screen.stable_seconds(reading), settle=settle, rules=turn, blind=self.rules.injection.blind
        )

    def _can_assume_ready(self, screen: ScreenTerminal, waited: timedelta) -> bool:
        """Return whether an unrecognised startup screen has lasted long enough to count as ready.

        The first turn reports that screen as a question. A blank screen never counts as ready.
        """
        if waited < self.rules.release or screen.quiet_seconds < self.rules.turn.settle.total_seconds():
            return False
        return screen.classify().condition is ScreenState.UNRECOGNISED and bool(screen.capture().text.strip())

    def _check_start(self, screen: ScreenTerminal, *, gone: bool, blocked: bool) -> None:
        """Raise if the program has exited, closed its terminal or shown a blocking dialog."""
        process = self.started_process
        notice = process.wait(_EXIT_TIMEOUT) if gone else process.poll()
        if notice is None and not gone and not blocked:
            return
        if notice is None and blocked:
            dialog = screen.classify().dialog
            message = f"{dialog.name}: {summarize_screen(dialog.text)}" if dialog is not None else ""
            raise AgentError(message, code="agent_blocked")
        screen.drain(DRAIN_SECONDS)
        if notice is None:
            raise self._not_ready_error("the program closed its terminal before it was ready")
        if notice.cause in (ExitCause.DEADLINE, ExitCause.LATE):
            raise LeaseError("the deadman timer killed the agent during startup", code="fenced")
        if notice.cause is ExitCause.HOST_LOST:
            raise Unavailable("the PTY host was lost during agent startup", code="host_lost")
        raise self._not_ready_error(f"the program ended before it was ready (exit status {notice.exit_code})")

    def resume_hint_text(self) -> str:
        """Return the screen text once the program has exited, when many programs print how to resume."""
        return "" if self.is_alive() else self.model.capture().text

    def _not_ready_error(self, reason: str) -> AgentError:
        self.conversation.raise_if_refused(self.model.capture().text)
        return AgentError(
            f"{reason}: {summarize_screen(self.model.capture().text) or '(no output)'}", code="agent_not_ready"
        )

    # Turns

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        fault = find_input_error(request.input, limit=MAX_RESULT_BYTES)
        if fault is not None or self.process is None:
            code, reason = fault or ("agent_lost", "the agent is not running")
            return self._reject_turn(code, reason)
        if control.cancel_requested():
            return TurnResult(status=TurnStatus.CANCELLED, keep_warm=self.warm, recording=self.finish_recording())
        self.context.idle_pump.unregister(self)
        self._stop_stray_turn(force=True)
        self.stray_turns.record_usage()
        self._idle = False
        try:
            self.write_run_env(request.env)
            files = load_attachments(self.files, request)
        except AgentError as error:
            return self.fail_turn(error)
        request = self.compose_prompt(self.conversation.mark_repeat(request), files).request
        self.record_input(request.input)
        monitor = self.create_monitor(self.process, request, control)
        collector = self.create_collector(request, control, monitor)
        if self.rules.recorded is not None:
            self.conversation.begin_turn(self.rules.recorded)
        self._current_turn = ScreenTurn(
            self.screen,
            request,
            collector,
            self.steering,
            self.throttle,
            hook=self.tool_hook,
            on_submit=lambda text: self.begin_logged_turn(request, text),
            dismiss_hints=self.signal_rules is not None,
            recorded=self._read_recorded_reply,
        )
        return self._drive(self._current_turn, monitor, control, None)

    def resume(self, request: TurnRequest, answer: str | None, control: TurnControl) -> TurnResult:
        if self._current_turn is None:
            raise Conflict("the agent has no waiting turn", code="not_waiting")
        if answer is not None:
            self._current_turn.validate_answer(answer)
        return self._drive(
            self._current_turn, self.create_monitor(self.started_process, request, control), control, answer
        )

    def _drive(
        self, screen_turn: ScreenTurn, watch: TurnMonitor, control: TurnControl, answer: str | None
    ) -> TurnResult:
        self.context.idle_pump.unregister(self)
        screen_turn.begin(watch, control)
        try:
            if answer is not None:
                screen_turn.answer(answer)
            elif screen_turn.question is not None:
                screen_turn.resume_without_answer()
            question = screen_turn.run()
        except InputRefused as refusal:
            watch.raise_if_fenced()
            self._current_turn, self._idle = None, True
            self.context.idle_pump.register(self)
            return self._reject_turn(refusal.code, refusal.message)
        except AgentError as error:
            return self._end_turn(screen_turn, error)
        finally:
            self.steering.end()
        if question is None:
            return self._end_turn(screen_turn, None)
        self.context.idle_pump.register(self)
        return TurnResult(status=TurnStatus.WAITING, question=question)

    def _end_turn(self, screen_turn: ScreenTurn, error: AgentError | None) -> TurnResult:
        self._current_turn, self.throttle = None, screen_turn.throttle
        monitor = screen_turn.monitor
        if error is not None:
            monitor.raise_if_fenced()
        if not screen_turn.completed and not monitor.killed:
            self._ensure_exited(screen_turn, error)
        screen_turn.finish()
        status = (_INTERRUPTED if monitor.cancelled else 0) if screen_turn.completed else None
        facts = self.collect_facts(monitor, status=status)
        if error is not None and (monitor.killed or not facts.exited):
            facts = replace(facts, fault=(error.code, error.message))
        elif screen_turn.failure is not None:
            facts = replace(facts, fault=screen_turn.failure)
        elif self.signal_rules is not None and facts.exited and (facts.exit_code or 0) > 0:
            text = self.model.capture().text
            facts = replace(facts, fault=find_provider_error(text), message=summarize_screen(text))
        elif screen_turn.delivery is None and facts.exited and facts.exit_code == 0:
            facts = replace(facts, signalled=True, fault=("agent_exited", "the program exited before it got the input"))
        return self._build_result(screen_turn, facts)

    def _ensure_exited(self, screen_turn: ScreenTurn, error: AgentError | None) -> None:
        """Make sure that the process is dead after an exit, EOF or error, then read its remaining output."""
        process = self.started_process
        is_exiting = error is None or error.code == "agent_gone"  # The exit explains more than the failed write.
        if process.wait(_EXIT_TIMEOUT if is_exiting else timedelta(0)) is None:
            screen_turn.monitor.kill()
        self.screen.drain(DRAIN_SECONDS)

    def _build_result(self, screen_turn: ScreenTurn, facts: TurnFacts) -> TurnResult:
        signals = screen_turn.signals
        self.conversation.confirm_ref(signals.ref if signals else None)
        warnings = self.collect_warnings(signals, used_tools=signals is None or signals.log.used_tools)
        if (
            signals
            and signals.log.started
            and "\t" in screen_turn.request.input.strip()
            and "\t" not in signals.log.prompt
        ):
            warnings += ("the program replaced the prompt's tabs with spaces; attach the text or use an ACP profile",)
        result = self.finish_turn(screen_turn.monitor, screen_turn.collector, facts)
        if result.status is TurnStatus.COMPLETED and signals and signals.log.stopped_at_refusal:
            warnings += (REFUSAL_WARNING,)
        warnings += warn_of_missing_log(result, signals, screen_turn.request)
        usage = self.measure_usage(signals.log) if signals else result.usage
        result = self.conclude_turn(replace(result, warnings=warnings, source=screen_turn.source, usage=usage), signals)
        result = replace(result, delivery=screen_turn.delivery, output_cut=screen_turn.truncated)
        if self.steering.may_have_unread_input:  # unread steering text would leak into the next run
            result = replace(result, keep_warm=False)
        self._idle = result.keep_warm
        self._idle_since = time.monotonic()
        if self._idle:
            self.context.idle_pump.register(self)
        return result

    def _read_recorded_reply(self, text: str, shown: str) -> str | None:
        return read_recorded_reply(self.screen, self.conversation, text, shown)

    def _reject_turn(self, code: str, reason: str) -> TurnResult:
        return TurnResult(
            status=TurnStatus.FAILED,
            error_code=code,
            error_message=reason,
            keep_warm=self.warm,
            tree_empty=self.process is None,
            recording=self.finish_recording(),
        )

    # Between turns

    def set_output_callback(self, call: Callable[[], None] | None) -> None:
        """Set the idle pump's callback for new output."""
        if self.process is not None:
            self.process.terminal.set_output_callback(call)

    def pump_output(self) -> None:
        """Consume buffered output for the idle pump."""
        if self._screen is not None:
            with suppress(AgentError):
                self._screen.catch_up()
            self._stop_stray_turn(force=False)

    def _stop_stray_turn(self, *, force: bool) -> None:
        """Interrupt a turn that the program has started by itself between runs.

        Does nothing if a key was pressed since the agent became idle, because a user at the terminal may start turns.
        With `force`, the program's log is checked even if the screen shows no activity.
        """
        if not self._idle or self.screen.terminal.pressed_at >= self._idle_since:
            return
        is_working = self.screen.classify().condition is not ScreenState.READY
        if (is_working or force) and self.stray_turns.poll_log(force=force):
            self.stray_turns.record()
            if is_working:
                with suppress(AgentError):
                    self.screen.press(self.profile.interrupt_key.encode())

    def close(self, grace: timedelta) -> bool:
        self.context.idle_pump.unregister(self)
        return super().close(grace)

    def request_quit(self, process: PtyProcess, grace: timedelta) -> None:
        """Type the quit command and wait for the exit. The submit key is sent separately, as in a turn."""
        if self.screen.classify().dialog is not None:  # The keys would answer it.
            return
        text, submit = self.profile.quit, self.rules.injection.submit.decode()
        keys = [text.removesuffix(submit), submit] if text.endswith(submit) else [text]
        end = time.monotonic() + grace.total_seconds()
        with suppress(AgentError):
            for key in filter(None, keys):
                self.screen.press(key.encode())
                self.screen.pump(PUMP_INTERVAL)
            while process.poll() is None and time.monotonic() < end and self.screen.pump(PUMP_INTERVAL):
                pass
            self.screen.drain(0.2)
        process.wait(timedelta(seconds=max(end - time.monotonic(), 0)))
