"""An agent and a command runner that follow a test's script, and record everything that they receive."""

import json
import os
import subprocess
from collections import deque
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import httpx

from oah.adapters.inprocess import noop
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.model.runs.result_source import ResultSource
from oah.core.model.runs.steering import LoggedInputs
from oah.core.model.runs.step import StepKind, StepOutcome, StepReport
from oah.core.model.storage.checkpoint import OpenTurn, TurnProgress
from oah.ports.agent import AgentKind, AgentSpec, ResumeInfo, TurnControl, TurnRequest, TurnResult, TurnStatus
from oah.ports.store.fleet.commands import InputDelivery
from tests.support import eventually

CALL = "digest of the call"
QUESTION = Question(
    name="permission", kind=DialogKind.PERMISSION, text="make deploy", choices=(Choice("1", "Yes"), Choice("2", "No"))
)
ASK = TurnResult(status=TurnStatus.WAITING, question=QUESTION)
CANCELLED = TurnResult(status=TurnStatus.CANCELLED, keep_warm=True)


def reply(text="Done.", **fields):
    defaults = {"keep_warm": not fields.get("tree_empty"), "source": ResultSource.ACP}
    return TurnResult(status=TurnStatus.COMPLETED, output=text, **defaults | fields)


def failure(code, **fields):
    return TurnResult(status=TurnStatus.FAILED, error_code=code, **fields)


def hold(turn, within=10):
    """Work until the test releases the turn, or the worker stops it."""
    turn.program.script.held.append(turn)
    eventually(lambda: turn.released or turn.program.closes or turn.control.cancel_requested(), within=within)
    if turn.program.closes:
        return failure("agent_exited")
    return None if turn.released else CANCELLED


@dataclass
class Turn:
    """What a program received for one turn, answer or command. `files` has the names in its working directory."""

    program: Program
    request: TurnRequest
    control: TurnControl
    files: set
    answer: str | None = None
    released: bool = False

    @property
    def spec(self) -> AgentSpec:
        return self.program.spec

    @property
    def text(self):
        return self.request.input

    @property
    def env(self):
        return {**self.spec.env, **self.request.secrets, **self.request.env}

    @property
    def hosts(self):
        """The hosts that the program can reach, or None if it has the worker's network."""
        return self.spec.network and {host for host, _ in self.spec.network.endpoints}

    def call_tool(self, script):
        step = StepReport(script, StepKind.TOOL, "Bash")
        self.control.on_step(step)
        self.await_gate()
        done = self.program.shell(script, self.env)
        assert done.returncode == 0, f"{script}: {done.stdout}"
        self.control.on_step(replace(step, outcome=StepOutcome.COMPLETED))

    def start_call(self, command, name="Bash", **data):
        """Report the start of a call that never ends, and return its step."""
        step = StepReport(command, StepKind.TOOL, name, data={"input": {"command": command}, **data})
        self.control.on_step(step)
        self.await_gate()
        return step

    def await_gate(self):
        if self.spec.delays_calls:
            eventually(self.control.store_steps, description="the stored step")

    def read_steering(self):
        """Let the model have the texts that the program has accepted so far."""
        self.program.log_steering()

    def call_model(self):
        """Send a request through the worker's proxy, and return its status."""
        headers = {"x-api-key": self.env["ANTHROPIC_API_KEY"]}
        return httpx.post(f"{self.spec.proxy_url}/messages", headers=headers, trust_env=False, verify=False).status_code


class Script:
    """Implements `AgentFactory`. Each turn or answer takes the next action, or else `default`.

    An action is a shell script, a `TurnResult`, an exception, a function of the `Turn`, or a list of these. If it gives
    no result, an agent replies `Done.`. A launch takes the next of `openings`: an exception, a `ResumeInfo` or None.
    Each of `refusals` is the result of a turn whose text never reaches the agent.
    """

    def __init__(self, program):
        self._program = program
        self.actions = deque()
        self.default = []
        self.openings = deque()
        self.refusals = deque()
        self.programs = []
        self.turns = []
        self.held = deque()
        self.failed_assertions = []
        self.keeps_transcripts = False

    def will(self, *actions):
        self.actions.extend(actions)

    def await_hold(self):
        eventually(lambda: self.held, description="a held turn")
        return self.held.popleft()

    @property
    def texts(self):
        return [turn.text for turn in self.turns]

    def open(self, spec):
        if spec.profile == noop.PROFILE:
            return noop.NoopAgent(spec.agent_id)
        opening = self.openings.popleft() if self.openings else None
        if isinstance(opening, Exception):
            raise opening
        program = self._program(self, spec)
        program.resume_info = opening or program.resume_info
        self.programs.append(program)
        return program

    def perform(self, turn):
        self.turns.append(turn)
        action = self.actions.popleft() if self.actions else self.default
        try:
            for step in action if isinstance(action, list) else [action]:
                if isinstance(step, Exception):
                    raise step
                result = turn.call_tool(step) if isinstance(step, str) else step(turn) if callable(step) else step
                if isinstance(result, TurnResult):
                    return result
        except AssertionError as error:  # The worker would only fail the run.
            self.failed_assertions.append(error)
            raise
        return None


class Program:
    """A process tree. `closes` has the grace period of each call to `close`."""

    resume_info = ResumeInfo()

    def __init__(self, script, spec):
        self.script = script
        self.spec = spec
        self.agent_id = spec.agent_id
        self.closes = []
        self.is_killable = True
        for directory in (spec.home, spec.cwd):
            Path(directory).mkdir(parents=True, exist_ok=True)

    def shell(self, script, env=None, flags="-ec"):
        env = {"PATH": os.environ["PATH"], "HOME": self.spec.home, "GIT_EDITOR": "true", **(env or self.spec.env)}
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        program = "bash" if script.startswith("#!/usr/bin/env bash\n") else "sh"
        return subprocess.run([program, flags, script], cwd=self.spec.cwd, env=env, **options)

    def receive(self, request, control, answer=None):
        return Turn(self, request, control, set(os.listdir(self.spec.cwd)) - {".git"}, answer)

    def close(self, grace):
        self.closes.append(grace)
        return self.is_killable


class Command(Program):
    """Runs a setup, a check or a hook, unless the script's next action gives its result."""

    def run_turn(self, request, control):
        turn = self.receive(request, control)
        return self.script.perform(turn) or self.execute(turn)

    def execute(self, turn):
        done = self.shell(turn.text, turn.env, "-c")
        return failure("exit_nonzero", output=done.stdout) if done.returncode else reply(done.stdout)


class Agent(Program):
    """Keeps its open turn in the session's home, so that another process can continue it like a real agent."""

    def __init__(self, script, spec):
        super().__init__(script, spec)
        self.only_call = CALL
        self.shows_question = True
        self.file_change = None
        self.steered = []
        self._lines = b""
        self._has_exited = False
        self._record = Path(spec.home, "conversation.json")
        self._transcript = Path(spec.home, "inputs.json")
        self.resume_info = ResumeInfo(reason=spec.fresh_because or "first", session_ref=spec.agent_id, resumable=True)
        if spec.session_ref and self._record.exists() and not spec.fresh_because:
            turn = json.loads(self._record.read_text() or "null")
            self.resume_info = ResumeInfo(
                kind=AgentKind.RESUMED, session_ref=spec.session_ref, resumable=True, open_turn=turn and OpenTurn(*turn)
            )

    @property
    def warm(self):
        return not (self.closes or self._has_exited)

    def is_alive(self):
        return self.warm

    def find_file_change(self):
        return self.file_change

    def bind(self, *, run_id, attempt):
        self.bound_to = (run_id, attempt)

    def run_turn(self, request, control):
        if self.script.refusals:
            return self.script.refusals.popleft()
        self._record.write_text(json.dumps([request.turn, request.attempt]) if request.turn else "")
        self._log(request, request.input)
        request.delivered(InjectionOutcome.CONFIRMED)
        request.progressed(TurnProgress(answered=not request.continues))
        return self._perform(self.receive(request, control))

    def resume(self, request, answer, control):
        if answer is None and control.cancel_requested():
            return CANCELLED
        return self._perform(self.receive(request, control, answer))

    def _perform(self, turn):
        result = self.script.perform(turn) or reply()
        turn.control.on_output(result.output)
        self._has_exited = result.tree_empty
        if result.status is TurnStatus.COMPLETED:
            self._record.write_text("")
        return result

    def finish_attempt(self):
        return None

    def has_pending_question(self):
        return self.shows_question

    def is_question_untouched(self):
        return self.shows_question

    def identify_only_call(self):
        return self.only_call

    def steer(self, text, timeout, *, is_answer=False):
        self.steered.append(text)
        return InputDelivery.DELIVERED

    def log_steering(self):
        logged = self.read_inputs()
        self._transcript.write_text(json.dumps(asdict(replace(logged, latest=[*logged.latest, *self.steered]))))

    def log(self, text):
        """Add lines to the program's own transcript."""
        self._lines += text.encode()

    def measure_transcript(self):
        return {"lines": len(self._lines)}

    def read_transcript(self, since, *, limit):
        return self._lines[since["lines"] :][:limit]

    def read_inputs(self):
        is_kept = self.script.keeps_transcripts and self._transcript.exists()
        return LoggedInputs(**json.loads(self._transcript.read_text())) if is_kept else LoggedInputs()

    def _log(self, request, text):
        if not self.script.keeps_transcripts:
            return
        logged = self.read_inputs()
        if not (request.continues or request.follows_up):
            logged = LoggedInputs(run_id=request.run_id, earlier=[*logged.earlier, *logged.latest])
        self._transcript.write_text(json.dumps(asdict(replace(logged, latest=[*logged.latest, text]))))
