"""Driver for a program's non-interactive mode: one process per run, which replies in JSON or plain text.

The process still has a terminal, so the PTY host owns its tree and its stderr is recorded. Its stdout goes to a file,
where line wrapping and warnings cannot corrupt the reply.
"""

import os
from dataclasses import replace
from datetime import timedelta
from pathlib import PurePath

from oah.adapters.agents.drivers.agent_files import session_arguments, write_start_files
from oah.adapters.agents.drivers.attachments import load_attachments
from oah.adapters.agents.drivers.base import DriverContext
from oah.adapters.agents.drivers.coding_agent import CodingAgent, warn_of_missing_log
from oah.adapters.agents.drivers.output_collector import OutputCollector
from oah.adapters.agents.drivers.turn_monitor import TurnMonitor
from oah.adapters.agents.logs.files import STDOUT_FILE
from oah.adapters.agents.logs.reader import SignalReader
from oah.adapters.agents.terminal.matching import SLICE_SECONDS, Matcher, TerminalEof, compile_re2
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.input.injection import InputRejection, plan_injection
from oah.core.dialogue.marker import find_input_error
from oah.core.dialogue.outcome import TurnFacts
from oah.core.dialogue.terminal.text import BoundedOutput, strip_escapes
from oah.core.dialogue.turn_log import TurnLog, find_provider_error
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.providers.provider_error import ProviderError, classify_provider_error
from oah.core.model.runs.result_source import ResultSource
from oah.core.parsing.json_paths import parse_documents
from oah.errors import AgentError, Broken, Unavailable
from oah.files.confined import ConfinedFile
from oah.ports.agent import MAX_RESULT_BYTES, AgentSpec, TurnControl, TurnRequest, TurnResult, TurnStatus
lazy from oah.core.dialogue.config.screen_profile import HeadlessRules, parse_screen_profile

MAX_ARGUMENT_BYTES = 120_000
"""Maximum size of the input argument. Linux allows 128 KiB per argument."""
MAX_STDOUT_BYTES = 32 * 1024 * 1024
"""Maximum bytes of stdout to read. Longer output is truncated at the start."""
LAST_CONVERSATION_REF = "last"
"""Placeholder reference for programs that can only resume their most recent conversation."""

_REDIRECT_SCRIPT = 'answer=$1; input=$2; shift 2; exec "$@" >"$answer" <"$input"'
"""Shell wrapper that redirects stdout to a file.

Stdin is the prompt or /dev/null, because some programs would wait for more input.
"""
_INTERRUPTED = 130
_MAX_STDERR_CHARACTERS = 16_384
_TREE_EXIT_TIMEOUT = timedelta(seconds=10)


class HeadlessAgent(CodingAgent):
    """Agent for profiles of kind `headless`. Each turn starts a process that resumes the conversation by reference."""

    def __init__(self, spec: AgentSpec, profile: Profile, context: DriverContext) -> None:
        super().__init__(spec, profile, context)
        self.rules = parse_screen_profile(profile.tables, compile_re2, source=profile.source)
        self._ref: str | None = None

    @property
    def warm(self) -> bool:
        """Always False: the process exits at the end of each turn."""
        return False

    @property
    def _headless(self) -> HeadlessRules:
        if self.rules.headless is None:
            raise Broken(f"profile {self.profile.name} has no [headless] table")
        return self.rules.headless

    def start(self) -> None:
        """Prepare directories, files and resume state. The process is spawned in `turn`."""
        self.prepare()
        self.begin_recording()
        try:
            write_start_files(self.files, self.rules.files)
            self.write_launch_files()
            self.conversation.begin()
            if self.conversation.is_resuming:
                self._ref = self.conversation.opening.session_ref
            else:
                self.conversation.clear_ref()
        except BaseException:
            self.finish_recording()
            self.release_resources()
            raise

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        try:
            files = load_attachments(self.files, request)
            request = self.compose_prompt(self.conversation.mark_repeat(request), files).request
        except AgentError as error:
            return self.fail_turn(error)
        text = self._sanitize_input(request.input, command=request.command)
        if isinstance(text, InputRejection):
            return self.fail_turn(AgentError(text.reason, code=text.code))
        if control.cancel_requested():
            recording = self.finish_recording()
            self.release_resources()
            return TurnResult(status=TurnStatus.CANCELLED, tree_empty=True, recording=recording)
        self.record_input(request.input)
        result = self._run_process(text, request, control)
        if result is None:  # resume was refused: retry once with a new conversation
            self._ref = None
            self.conversation.reset_after_refusal()
            self.conversation.clear_ref()
            result = self._run_process(text, request, control)
            assert result is not None  # only a resume can be refused
        return result

    def _sanitize_input(self, text: str, *, command: bool) -> str | InputRejection:
        """Validate and escape the input so it is not parsed as an option, or as a command unless `command` is set."""
        fault = find_input_error(text, limit=MAX_RESULT_BYTES)
        if fault is not None:
            return InputRejection(*fault)
        planned = plan_injection(text, replace(self.rules.injection, words=()), bracketed=True, command=command)
        if isinstance(planned, InputRejection):
            return planned
        if len(planned.text.encode()) > MAX_ARGUMENT_BYTES:
            return InputRejection(
                "input_rejected", f"the input exceeds the {MAX_ARGUMENT_BYTES}-byte limit of a command-line argument"
            )
        return " " + planned.text if planned.text.startswith("-") else planned.text

    def _run_process(self, text: str, request: TurnRequest, control: TurnControl) -> TurnResult | None:
        """Run one process. Return None if it refused to resume the conversation."""
        stdout_path = self.scratch / STDOUT_FILE
        try:
            self.write_scratch_file(STDOUT_FILE, "")
            if self._headless.stdin:
                self.write_scratch_file("prompt", text)
            signals = self.begin_logged_turn(request, text)
            process = self.spawn(
                self._build_argv(text, stdout_path), {**self._headless.env, **self.launch.env, **request.env}
            )
        except (AgentError, Unavailable) as error:
            return self.fail_turn(error)
        request.delivered(InjectionOutcome.CONFIRMED)
        monitor = self.create_monitor(process, request, control)
        collector = self.create_collector(request, control, monitor)
        stderr = BoundedOutput(_MAX_STDERR_CHARACTERS)
        matcher = Matcher(process.terminal)
        matcher.set_listener(_StderrListener(stderr, monitor))
        last_size = 0
        if signals is not None:
            signals.log.exits_with_turn = True
            signals.log.start_model_call()
        while not monitor.poll_finished():
            if isinstance(matcher.expect([]), TerminalEof):
                process.wait(timedelta(seconds=SLICE_SECONDS))
            last_size = _report_progress(self.files.scratch.file(STDOUT_FILE), last_size, monitor)
            self._answer_pending_calls(control)
            _read_log(signals, control, monitor, collector)
        self.drain(matcher)
        _read_log(signals, control, monitor, collector, force=True)
        stdout = _read_stdout(self.files.scratch.file(STDOUT_FILE))
        facts = self.collect_facts(monitor)
        if self._was_resume_refused(facts, stderr.text() + stdout) and process.wait_empty(_TREE_EXIT_TIMEOUT):
            return None
        self.conversation.confirm_ref(signals.ref if signals else None)
        log = signals.log if signals else TurnLog()
        if log.ended and not (log.started or log.error or request.command):
            log.error = "prompt_blocked", "the program refused the prompt, as it does for a UserPromptSubmit hook"
        warnings = self.collect_warnings(signals, used_tools=log.used_tools or not log.started)
        result = self._build_result(monitor, collector, facts, log, (stdout, stderr.text()), command=request.command)
        warnings += warn_of_missing_log(result, signals, request)
        return self.conclude_turn(replace(result, warnings=warnings), signals)

    def _answer_pending_calls(self, control: TurnControl) -> None:
        """Refuse the calls in the hook that no rule allows, because nobody can be asked."""
        while (held := self.tool_hook.take_pending()) is not None:
            self.tool_hook.answer(held, control.answer(held.prompt.question) or "no")

    def _build_argv(self, text: str, answer: PurePath) -> tuple[str, ...]:
        rules = self._headless
        argv = rules.resume if self._ref is not None and rules.resume else rules.argv
        filled = [part.replace("{ref}", self._ref or "").replace("{input}", text) for part in argv]
        position = argv.index("{arguments}") if "{arguments}" in argv else len(argv)
        filled[position : position + 1] = [*self.launch.argv, *session_arguments(self.spec)]
        stdin = str(self.scratch / "prompt") if rules.stdin else os.devnull
        return ("sh", "-c", _REDIRECT_SCRIPT, "sh", str(answer), stdin, *filled)

    def _was_resume_refused(self, facts: TurnFacts, output: str) -> bool:
        resume = self.rules.resume
        if self._ref is None or resume is None or not facts.exited or facts.exit_code == 0 or facts.cancelled:
            return False
        return any(pattern.search(line) for line in output.splitlines() for pattern in resume.refused)

    def _build_result(
        self,
        monitor: TurnMonitor,
        collector: OutputCollector,
        facts: TurnFacts,
        log: TurnLog,
        output: tuple[str, str],
        *,
        command: bool,
    ) -> TurnResult:
        rules, (written, diagnostics) = self._headless, output
        parsed = parse_documents(written) if rules.reply is not None else ()
        reply = self._extract_plain_reply(written) if rules.reply is None else rules.reply.extract(parsed)
        error = rules.error.extract(parsed) if rules.error is not None else None
        if _recovered_from_overflow(facts, log, error):
            error, facts = None, replace(facts, exit_code=0)
        if facts.cancelled and facts.exit_code == 0 and self.signal_rules is not None and not (log.ended and log.reply):
            reply, facts = None, replace(facts, exit_code=_INTERRUPTED)  # Some programs exit with 0 on an interrupt.
        logged = bool(log.reply or log.error)
        fault = log.error or _detect_failure(facts, log.reply or ("" if command else reply), error, diagnostics)
        if fault is not None and log.error is None and self.signal_rules is not None:
            fault = _explain_failure(fault, log)
        if logged:
            collector.append_result(log.reply)
        elif reply and (fault is None or error is None):
            collector.write(reply)
        self._ref = self._extract_reference(parsed, succeeded=fault is None and facts.exit_code == 0)
        result = self.finish_turn(monitor, collector, facts if fault is None else replace(facts, fault=fault))
        usage = self.measure_usage(log)
        result = replace(result, usage=usage, source=ResultSource.TRANSCRIPT if logged else ResultSource.STDOUT)
        return replace(result, session_ref=self.conversation.update_ref(reported=self._ref), exit_code=facts.exit_code)

    def _extract_plain_reply(self, written: str) -> str:
        """Return the output without escape sequences and lines that match the profile's noise patterns."""
        noise = self.rules.reply.noise
        lines = strip_escapes(written).splitlines()
        return "\n".join(line for line in lines if not any(pattern.search(line) for pattern in noise)).strip()

    def _extract_reference(self, output: tuple[object, ...], *, succeeded: bool) -> str | None:
        """Return the conversation reference from the program's output, falling back to the previous one."""
        rules = self._headless
        if rules.ref is not None:
            return rules.ref.extract(output) or self._ref
        return LAST_CONVERSATION_REF if rules.resume and succeeded else self._ref


class _StderrListener:
    """Collect the program's stderr from the terminal and report it as progress."""

    def __init__(self, output: BoundedOutput, monitor: TurnMonitor) -> None:
        self._buffer, self._monitor = output, monitor

    def write(self, text: str) -> None:
        self._buffer.feed(text)
        self._monitor.observe_output(text)

    def flush(self) -> None:
        """Do nothing. pexpect requires this method."""


def _read_log(
    signals: SignalReader | None,
    control: TurnControl,
    monitor: TurnMonitor,
    collector: OutputCollector,
    *,
    force: bool = False,
) -> None:
    if signals is not None and signals.poll(control, force=force):
        monitor.record_progress()
        collector.append_progress(signals.log.take_text())
        if signals.log.fatal:
            monitor.kill()
    collector.tick()


def _recovered_from_overflow(facts: TurnFacts, log: TurnLog, error: str | None) -> bool:
    """Return whether the program reports a context overflow although it compacted the conversation and replied."""
    finished = facts.exited and not facts.killed and log.ended and bool(log.reply) and log.error is None
    return finished and classify_provider_error(error or "") is ProviderError.CONTEXT_TOO_LONG


def _explain_failure(fault: tuple[str, str], log: TurnLog) -> tuple[str, str]:
    """Replace a generic failure with its cause, if that is a denied tool call or a provider error."""
    code, message = fault
    if code == "no_reply" and log.denied:
        return code, f"the agent stopped without a reply after its call of {log.denied} was denied"
    return find_provider_error(message) or fault


def _detect_failure(facts: TurnFacts, reply: str | None, error: str | None, diagnostics: str) -> tuple[str, str] | None:
    """Return the error code and message if the program exited by itself and its output shows a failure."""
    if not facts.exited or facts.killed:
        return None
    if error:
        return "agent_failed", error[-2_000:]
    if facts.exit_code != 0:
        return (
            None
            if not diagnostics.strip()
            else ("exit_nonzero", f"exit status {facts.exit_code}: {diagnostics.strip()[-2_000:]}")
        )
    return (
        None
        if reply is not None
        else ("no_reply", f"no reply found in the agent's output: {diagnostics.strip()[-2000:]}")
    )


def _report_progress(answer: ConfinedFile, seen: int, monitor: TurnMonitor) -> int:
    """Report progress if the stdout file `answer` has grown beyond `seen` bytes, and return the file's size."""
    if (size := answer.measure()) is None:
        return seen
    if size > seen:
        monitor.observe_output(f"{size} bytes\n")
    return size


def _read_stdout(answer: ConfinedFile) -> str:
    try:
        with answer.open() as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(size - MAX_STDOUT_BYTES, 0))
            return file.read().decode("utf-8", "replace")
    except OSError:
        return ""
