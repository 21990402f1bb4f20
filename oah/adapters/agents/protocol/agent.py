"""Manage the process of an agent that speaks ACP or its own protocol, and convert its turns to results."""

import json
import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

from oah.adapters.agents.drivers.agent_files import session_arguments, write_start_files
from oah.adapters.agents.drivers.attachments import load_attachments
from oah.adapters.agents.drivers.base import DriverContext
from oah.adapters.agents.drivers.coding_agent import CodingAgent
from oah.adapters.agents.drivers.turn_monitor import TurnMonitor
from oah.adapters.agents.drivers.user_home import remove_own_rules
from oah.adapters.agents.logs.checkpoint import Checkpoint, Rewind
from oah.adapters.agents.protocol.calls import CallDigests
from oah.adapters.agents.protocol.handshake import Handshake
from oah.adapters.agents.protocol.idle_listener import IdleListener
from oah.adapters.agents.protocol.interface import Call, Client, Connect, UserRequest
from oah.adapters.agents.protocol.modes import SessionMode
from oah.adapters.agents.protocol.pipes import redirect_command
from oah.adapters.agents.protocol.turn import DRAIN_SECONDS, MAX_DRAIN_POLLS, ProtocolTurn
from oah.adapters.agents.terminal.io import BUFFER_BYTES
from oah.adapters.agents.terminal.matching import SLICE_SECONDS
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.config.program import parse_start_files
from oah.core.dialogue.input.commands import escape_command
from oah.core.dialogue.launch import merge_config
from oah.core.dialogue.marker import find_input_error
from oah.core.dialogue.outcome import TurnFacts
from oah.core.dialogue.protocol.activity import ProgramActivity
from oah.core.dialogue.protocol.fields import Json, get_object
from oah.core.dialogue.protocol.program_info import ProgramIdentity
from oah.core.dialogue.protocol.rules import parse_protocol_rules
from oah.core.dialogue.protocol.turn import RpcError, TurnEnding, TurnState
from oah.core.dialogue.protocol.usage import UsageMeter
from oah.core.dialogue.saved_approvals import are_suspended
from oah.core.dialogue.terminal.text import strip_escapes
from oah.core.dialogue.turn_log import REFUSAL_WARNING, TurnLog
from oah.core.dialogue.user_configuration import OWN_MODE, add_beneath
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.question import DialogKind
from oah.core.model.runs.result_source import ResultSource
from oah.core.model.runs.step import StepOutcome
from oah.core.model.storage.checkpoint import TurnProgress
from oah.errors import AgentError, LeaseError, Unavailable
from oah.files.confined import ConfinedFile
from oah.ports.agent import MAX_RESULT_BYTES, AgentSpec, TurnControl, TurnRequest, TurnResult, TurnStatus
from oah.ports.store.fleet.commands import InputDelivery
from oah.ports.terminal import ExitCause

_COMMAND_NOT_FOUND = 127
_INTERRUPT_SECONDS = 10
"""Time in which a program must end a turn that it started without a prompt, before it is killed."""
_MAX_WARNINGS = 10
_STDERR_BYTES = 2_000
_STEP_OUTCOMES = {TurnStatus.COMPLETED: StepOutcome.COMPLETED, TurnStatus.FAILED: StepOutcome.FAILED}


class ProtocolAgent(CodingAgent):
    """Drives an agent program through JSON messages on pipes, for profiles of kind `acp`.

    Its terminal shows the program's standard error and a log of each turn.
    """

    def __init__(self, spec: AgentSpec, profile: Profile, context: DriverContext, connect: Connect) -> None:
        # Cancelling and quitting go through the protocol, so no keys are typed.
        super().__init__(spec, replace(profile, interrupt_key="", quit=""), context)
        self._connect = connect
        self._rules = parse_protocol_rules(profile.tables.get("acp", {}), source=profile.source)
        self._meter = UsageMeter(cumulative_tokens=self._rules.cumulative_tokens)
        self._checkpoint = Checkpoint(self.files, self._rules.resume, None)
        self._identity = ProgramIdentity()
        self._activity = ProgramActivity(self._rules)
        self._known_starts = 0
        self._listener = IdleListener(self._stop_stray_turns)
        self._warnings: list[str] = []
        self._mode = SessionMode(spec, profile.options.permissions, self._warn)
        self._prompted = False
        self._closes_turn = False
        """Whether other steps follow the turn in its attempt.

        If so, those steps decide whether a completed turn is repeated.
        """
        self._prompt_capabilities: Json = {}
        self._opened_client: Client | None = None
        self._turn: ProtocolTurn | None = None

    @property
    def warm(self) -> bool:
        return self._turn is None and self.is_alive()

    @property
    def block_capabilities(self) -> Json:
        return self._prompt_capabilities

    @property
    def _client(self) -> Client:
        assert self._opened_client is not None  # set by `start`
        return self._opened_client

    # Startup

    def start(self) -> None:
        """Spawn the program and open its session. Raises the errors documented on `AgentFactory.open`."""
        self.prepare()
        self.begin_recording()
        try:
            self._launch()
        except BaseException:
            if not self.close(timedelta(0)):
                raise AgentError("processes survived a failed agent start", code="agent_unkillable") from None
            raise
        finally:
            if self.profile.user_settings is not None:
                remove_own_rules(self.spec, self.profile.user_settings)

    def _launch(self) -> None:
        spec, arguments = self.spec, session_arguments(self.spec)
        if arguments and self._rules.ignores_arguments:
            warning = f"{self.profile.name} ignores OAH_AGENT_ARGS; use options such as --model and --permissions"
            self.launch.warnings.append(warning)
            arguments = []
        write_start_files(self.files, parse_start_files(self.profile.tables, source=self.profile.source))
        self.write_launch_files()
        if spec.fresh_because is None and self._checkpoint.restore() is Rewind.START_OVER:
            spec = replace(spec, fresh_because="rolled_back")
        self.launch.config = self._build_config()
        self._add_user_settings()
        self.launch.mode = self._mode.restore(self.launch.mode)
        self._spawn_program(spec, arguments)
        handshake = self._create_handshake()
        launch = replace(self.launch, mcp_servers={}) if self.profile.options.mcp_servers else self.launch
        self.conversation.opening = handshake.run(spec, launch)
        self._prompt_capabilities = get_object(handshake.capabilities, "promptCapabilities")
        self._identity.version = self._identity.version or handshake.version
        self._skip_backlog()
        if self.conversation.is_resuming:
            self._meter.skip_history()
            if self._rules.continues:
                open_turn = self._checkpoint.find_open_turn(self.signal_rules)
                self.conversation.opening = replace(self.conversation.opening, open_turn=open_turn)

    def _spawn_program(self, spec: AgentSpec, arguments: list[str]) -> None:
        config, env = self.launch.config, self.launch.env
        if self._rules.config_env:
            env = {**env, self._rules.config_env: json.dumps(config, ensure_ascii=False)}
        mode = self.launch.mode or self._rules.mode
        try:
            connected = self._connect(self._rules, spec, self.scratch, config=config, mode=mode, warn=self._warn)
        except OSError as error:
            raise AgentError(f"cannot create the pipes: {error}", code="spawn_failed") from error
        self._opened_client = connected.client
        program = (each for each in self.profile.argv if not each.startswith(connected.omitted))
        argv = (*program, *self.launch.argv, *connected.arguments, *arguments)
        self.spawn(redirect_command(argv, self.scratch), {**env, **connected.env})

    def _warn(self, text: str) -> None:
        """Add a warning to the turn that ends next."""
        self.context.telemetry.count("oah_agent_protocol_warnings_total", profile=self.profile.name)
        if text not in self._warnings and len(self._warnings) < _MAX_WARNINGS:
            self._warnings.append(text)

    def _create_handshake(self) -> Handshake:
        deadline = time.monotonic() + self.profile.ready.total_seconds()
        return Handshake(self._client, self._rules, lambda call: self._await_startup(call, deadline))

    def _build_config(self) -> dict[str, Any]:
        """Return the program's configuration, merged from three sources of which the later ones take precedence.

        They are the profile, the JSON in the environment variable that `config_env` names, and the session's options.
        """
        name = self._rules.config_env
        try:
            own = dict(json.loads(self.spec.env.get(name) or self.profile.env.get(name) or "{}"))
        except ValueError, TypeError:
            raise AgentError(f"{name} must be a JSON object", code="spawn_failed") from None
        return merge_config(merge_config(self._rules.config, own), self.launch.config)

    def _add_user_settings(self) -> None:
        configuration, layout, keys = self.spec.configuration, self.profile.user_settings, self._rules.user_settings
        if layout is None or keys is None:
            return
        if configuration is not None and configuration.own is not None:
            self.launch.add(self.profile.options.own_permissions, configuration.own.mode)
            self.launch.mode = configuration.own.mode if self._rules.protocol == "acp" else OWN_MODE
            return
        for source in filter(None, (self.kept_local_config.settings, configuration.settings if configuration else {})):
            settings = source
            for key in reversed(keys):
                settings = {key: settings}
            self.launch.config = add_beneath(self.launch.config, settings, f"{self.spec.home}/{layout.directory}")

    def _await_startup(self, call: Call, deadline: float) -> Json | RpcError:
        while True:
            has_exited = not self.is_alive()
            if call.response is None:  # The program may have responded just before it exited.
                self._skip_messages(SLICE_SECONDS)
            if call.response is not None:
                return call.response
            if has_exited:
                self._raise_if_exited()
            if time.monotonic() > deadline:
                reason = f"no response after {self.profile.ready.total_seconds():g} s"
                raise AgentError(f"{reason}: {self._read_stderr()}", code="agent_not_ready")

    def _raise_if_exited(self) -> None:
        notice = self.started_process.poll()
        if notice is None:
            return
        if notice.cause in (ExitCause.DEADLINE, ExitCause.LATE):
            raise LeaseError("the deadman timer killed the agent during startup", code="fenced")
        if notice.cause is ExitCause.HOST_LOST:
            raise Unavailable("the PTY host was lost during agent startup", code="host_lost")
        raise AgentError(
            f"the program exited with status {notice.exit_code} during startup: {self._read_stderr()}",
            code="program_not_found" if notice.exit_code == _COMMAND_NOT_FOUND else "agent_not_ready",
        )

    def _read_stderr(self) -> str:
        data = self.started_process.terminal.read(BUFFER_BYTES, timedelta(seconds=SLICE_SECONDS)) or b""
        return strip_escapes(data[-_STDERR_BYTES:].decode(errors="replace")).strip() or "(no error output)"

    def _skip_messages(self, seconds: float) -> bool:
        """Discard messages that belong to no turn, and return whether there were any."""
        messages = self._client.poll(seconds)
        for message in messages:
            if isinstance(message, UserRequest):
                self._client.answer(message, None)
            else:
                self._observe(message)
        return bool(messages)

    def _observe(self, update: Json) -> None:
        self._meter.observe(update)
        self._identity.observe(update)
        self._activity.observe(update)
        if self._prompted:  # Until then, the program reports its own initial mode, or replays earlier ones.
            self._mode.observe(update)

    def _skip_backlog(self) -> None:
        for _ in range(MAX_DRAIN_POLLS):
            if not self._skip_messages(DRAIN_SECONDS):
                return

    # Between turns

    def _stop_stray_turns(self) -> None:
        """Read the messages that belong to no turn, and interrupt any turn that the program has started by itself."""
        for _ in range(MAX_DRAIN_POLLS):
            has_messages = self._skip_messages(DRAIN_SECONDS)
            if self._activity.starts > self._known_starts:
                self._interrupt()
                self._known_starts = self._activity.starts
                if self._prompted:  # A resumed program is briefly busy with the commands that its predecessor left.
                    self.stray_turns.record()
            elif not has_messages:
                return

    def _interrupt(self) -> None:
        deadline = time.monotonic() + _INTERRUPT_SECONDS
        while self._activity.is_working and self.is_alive() and not self._listener.is_closed:
            if time.monotonic() > deadline:
                self.context.host.kill(self.agent_id)
                return
            if self._known_starts < self._activity.starts:
                self._known_starts = self._activity.starts
                self._client.cancel()
            self._skip_messages(SLICE_SECONDS)

    def measure_usage(self, log: TurnLog, response: Json | None = None) -> Usage:
        """Return the token usage and cost since the previous call, from the program's messages or from its log."""
        return self.price_usage(self._meter.take(response or {}, log.usage), log)

    # Turns

    def run_turn(self, request: TurnRequest, control: TurnControl) -> TurnResult:
        if control.cancel_requested():
            return self._skip_turn(TurnStatus.CANCELLED)
        if fault := _validate_input(request):
            return self._skip_turn(TurnStatus.FAILED, *fault)
        try:
            files = [] if request.continues else load_attachments(self.files, request)
        except AgentError as error:  # The program has seen nothing, so it can take the next run.
            return self._skip_turn(TurnStatus.FAILED, error.code, error.message)
        self._listener.stop()
        try:
            self.write_run_env(request.env)
            self._stop_stray_turns()
            self.stray_turns.record_usage()
            if mode := self._mode.begin_turn(request.run_id):
                self._create_handshake().select_mode(mode)
                self._mode.confirm(mode)
        except AgentError as error:
            return self.fail_turn(error)
        process = self.started_process
        prompt = self.compose_prompt(self._begin_checkpoint(request), files)
        request = prompt.request
        if not (request.command or (prompt.is_literal and self._client.takes_literal_text)):
            request = replace(request, input=escape_command(request.input))
        self._prompted = True
        self.record_input(request.input)
        process.terminal.display(f"\n> {request.input}\n\n")
        monitor = self.create_monitor(process, request, control)
        self._turn = ProtocolTurn(
            self._client,
            self._client.prompt(request.input, prompt.blocks, is_literal=prompt.is_literal, is_command=request.command),
            TurnState(self._rules, command=request.command),
            activity=self._activity,
            on_update=self._observe,
            on_progress=lambda progress: self._record_progress(request, progress),
            collector=self.create_collector(request, control, monitor),
            terminal=process.terminal,
            steering=self.steering,
            signals=self.begin_logged_turn(request, request.input),
            hook=self.tool_hook,
            identify=CallDigests(self.files, self._rules, self.resume_info.session_ref),
            approval=request.approval,
            forbids=self._mode.forbids,
        )
        request.delivered(InjectionOutcome.CONFIRMED)
        return self._drive(self._turn, monitor, control)

    def protect_text(self, text: str) -> str:
        """Escape the paths in a text, unless the program can be told not to expand them."""
        return text if self._client.takes_literal_text else super().protect_text(text)

    def _begin_checkpoint(self, request: TurnRequest) -> TurnRequest:
        """Mark the start of the turn, unless it continues an earlier one."""
        self._closes_turn = request.goes_on
        if request.continues:
            self._checkpoint.continue_turn()
        if request.continues or self._checkpoint.covers(request):
            return request
        request = self._checkpoint.mark_repeat(request)
        first = not (self._prompted or self.conversation.is_resuming)
        ref = self.resume_info.session_ref
        self._checkpoint.save(request.run_id, ref, first=first, turn=request.turn, answered=False)
        return request

    def _record_progress(self, request: TurnRequest, progress: TurnProgress) -> None:
        if progress.answered:
            self._checkpoint.set_answered(request.attempt)
        request.progressed(progress)

    @property
    def _takes_reason(self) -> bool:
        """Whether the protocol has a field for the reason of a refusal."""
        return self._rules.protocol == "stream-json"

    def resume(self, request: TurnRequest, answer: str | None, control: TurnControl) -> TurnResult:
        if self._turn is None:
            return super().resume(request, answer, control)
        if answer is not None:
            self._turn.answer(answer, reason=request.take_refusal_reason() if self._takes_reason else None)
        return self._drive(self._turn, self.create_monitor(self.started_process, request, control), control)

    def identify_only_call(self) -> str | None:
        turn = self._turn
        return turn.identify_only_call() if turn and self._rules.continues and self.resume_info.resumable else None

    def _skip_turn(self, status: TurnStatus, code: str | None = None, message: str | None = None) -> TurnResult:
        recording = self.finish_recording()
        return TurnResult(
            status=status, error_code=code, error_message=message, keep_warm=self.warm, recording=recording
        )

    def _drive(self, turn: ProtocolTurn, monitor: TurnMonitor, control: TurnControl) -> TurnResult:
        fault = None
        self.steering.begin()
        try:
            if (question := turn.run(monitor, control)) is not None:
                takes_reason = self._takes_reason and question.kind is DialogKind.PERMISSION
                return TurnResult(status=TurnStatus.WAITING, question=replace(question, takes_reason=takes_reason))
        except AgentError as error:
            monitor.kill()
            fault = error.code, error.message
        finally:
            self.steering.end()
        if monitor.cancelled and (turn.state.steps.has_open_tools or control.kill_after() is not None):
            monitor.terminate()  # Some programs confirm a cancel and leave their commands running.
        used_tools = turn.state.steps.tool_count > 0
        warnings = self.collect_warnings(turn.signals, used_tools=used_tools)
        # The log may have the same warning with its reason.
        warnings += tuple(text for text in self._warnings if not any(each.startswith(text) for each in warnings))
        self._warnings.clear()
        self._follow_conversation()
        result = self._end_turn(turn, monitor, fault)
        if result.status is TurnStatus.COMPLETED and turn.state.stopped_at_refusal(turn.prompt.response):
            warnings += (REFUSAL_WARNING,)
        result = self.conclude_turn(replace(result, warnings=warnings), turn.signals)
        if result.status is TurnStatus.COMPLETED and self._closes_turn:
            self._checkpoint.close_turn()
        if outcome := _STEP_OUTCOMES.get(result.status):
            turn.state.steps.end_model_call(outcome)
        turn.report_steps(control)
        self._known_starts = self._activity.starts
        if self._rules.reports_activity and self.is_alive():
            self._listener.start(self._client.fileno)
        self._turn = None
        return result

    def find_logs(self) -> Mapping[ConfinedFile, int]:
        return self._checkpoint.list_transcripts(self.resume_info.session_ref)

    def _follow_conversation(self) -> None:
        """Adopt the conversation that a command such as `/clear` has started."""
        opening = self.conversation.opening
        if opening.resumable and self._client.session_id != opening.session_ref:
            self.conversation.opening = replace(opening, session_ref=self._client.session_id)

    def _end_turn(self, turn: ProtocolTurn, monitor: TurnMonitor, fault: tuple[str, str] | None) -> TurnResult:
        response, facts = turn.prompt.response, self.collect_facts(monitor)
        log = turn.signals.log if turn.signals else None
        ending = TurnEnding(turn.state.reply) if response is None else turn.state.end(response, log)
        if response is None:
            facts = replace(facts, fault=fault or self._describe_exit(facts))
        else:  # the response decides, even if the process has exited since
            status = int(monitor.cancelled or ending.error_code is not None)
            facts = replace(facts, status=status, message=ending.error_message, exited=False)
        turn.collector.append_result(ending.reply)
        result = self.finish_turn(monitor, turn.collector, facts)
        has_outranked_level = turn.has_lasting_approval and are_suspended(self.spec.options)  # Until it restarts.
        return replace(
            result,
            error_code=ending.error_code if result.error_code == self.profile.failed_code else result.error_code,
            exit_code=0 if result.status is TurnStatus.COMPLETED else facts.exit_code,
            keep_warm=result.keep_warm and self.is_alive() and not has_outranked_level,
            dropped_bytes=0,  # only standard error goes through the terminal's buffer
            session_ref=self.resume_info.session_ref,
            usage=self.measure_usage(log or TurnLog(), get_object(response)),
            source=ResultSource.ACP,
            model=self._identity.take_model(log or TurnLog()),
            program_version=self._identity.find_version(),
        )

    def _describe_exit(self, facts: TurnFacts) -> tuple[str, str]:
        return (
            "agent_exited",
            f"the program exited with status {facts.exit_code} during the turn: {self._read_stderr()}",
        )

    def steer(self, text: str, timeout: timedelta, *, is_answer: bool = False) -> InputDelivery:
        """Send text if the profile enables steering. There is no other way to reach a running turn."""
        return super().steer(text, timeout)

    # Shutdown

    def close(self, grace: timedelta) -> bool:
        self._listener.close()
        if self.warm and grace > timedelta(0):
            self._client.close()
            self.started_process.wait(grace)
        return super().close(grace)

    def release_resources(self) -> None:
        """Close the connection as well as the terminal."""
        self._listener.close()
        if self._opened_client is not None:
            self._opened_client.close()
        super().release_resources()


def _validate_input(request: TurnRequest) -> tuple[str, str] | None:
    if not request.input.strip():
        return "input_rejected", "the input is empty"
    return find_input_error(request.input, limit=MAX_RESULT_BYTES)
