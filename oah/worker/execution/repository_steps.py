"""Run a session's repository workflow around the agent's turns."""

from __future__ import annotations

import contextlib
import itertools
import logging
import math
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from oah.core.model.repository import Checkout, FinishedTurn, GitRepository
from oah.core.model.result_source import ResultSource
from oah.core.model.step import StepKind, StepOutcome, StepReport
from oah.core.model.timeout import TimeoutReason
from oah.core.model.watch import RUN_METADATA_KEY, read_issue_number
from oah.core.options import PublishOptions
from oah.core.parsing.secret_mask import SecretMask
from oah.core.policy.proxy_routes import PROXY_URL_VARIABLE
from oah.core.policy.repositories import hook_fix_prompt
from oah.errors import AgentError, LeaseError, OahError, Unavailable
from oah.ports.agent import AgentSpec, TurnRequest, TurnResult, TurnStatus
from oah.ports.homes import PreparedHome
from oah.ports.proxy import PLACEHOLDER_PATTERN
from oah.ports.secrets import require_secret
from oah.services.repositories.continuation import resolve_pull_request
from oah.services.repositories.definitions import read_repository
from oah.services.repositories.descriptions import PublishRequest
from oah.services.repositories.workflow import RepositoryWorkflow
from oah.worker.context import RepositoryAdapters, WorkerContext
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.execution.turn_control import WorkerTurnControl
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseEntry, LeaseTable
from oah.worker.state.waiting_runs import time_until_deadline

log = logging.getLogger(__name__)

_POLL_SECONDS = 0.1
_MIN_TIME_TO_DESCRIBE = timedelta(seconds=30)
"""Minimum time for the extra turn in which the agent describes its change. With less, fallback texts are used."""
_MAX_TIME_TO_DESCRIBE = timedelta(minutes=3)
NO_ATTEMPT = 0
"""Attempt number for setup and check commands, and for an agent that is started only to describe its change.

With the real number, these processes would overwrite the attempt's terminal recording.
"""


class RunStopped(Exception):
    """The run was cancelled, timed out or was withdrawn from this worker during a repository step."""

    def __init__(self, status: TurnStatus, code: str | None = None, message: str | None = None) -> None:
        super().__init__(message or f"the run ended as {status}")
        self.status, self.code, self.message = status, code, message


@dataclass(frozen=True, slots=True)
class RepositorySteps:
    """Connects the workflow to an attempt. Sessions without a repository pass through unchanged."""

    context: WorkerContext
    table: LeaseTable
    build_control: Callable[[LeaseEntry, Assignment], WorkerTurnControl]
    files: AttemptFiles

    def prepare(self, assignment: Assignment, entry: LeaseEntry, place: PreparedHome, env: dict[str, str]) -> None:
        """Check out and set up the repository, once per attempt. Raises AgentError, LeaseError or RunStopped."""
        session, adapters = assignment.started.session, self.context.repositories
        repository = read_repository(self.context.store.repositories, session) if assignment.workflow is None else None
        if repository is None:
            return
        if adapters is None:
            raise AgentError("this worker cannot check out repositories", code="repository_forbidden")
        from_forge = RUN_METADATA_KEY in assignment.started.run.metadata
        if from_forge and not self.context.has_model(session.lane.profile):  # Only workers know every profile.
            message = f"the agent '{session.lane.profile}' may execute its input, so it cannot take text from a forge"
            raise AgentError(message, code="cannot_watch")
        tools = _AttemptTools(self, adapters, self.build_control(entry, assignment), repository, place, env)
        is_new = session.checkout is None and session.home is None
        repository, checkout = resolve_pull_request(repository, session.checkout, adapters.forge, tools)
        session = replace(session, checkout=checkout)
        clone, remote = adapters.checkouts.open(session, place, repository, tools.credential, tools, env)
        hosts, network = assignment.setup_hosts, assignment.setup_network
        proxy_url = env.get(PROXY_URL_VARIABLE) if network is None else network.proxy.url
        cache = adapters.setups.open(session, place, repository, clone, tools, hosts, proxy_url) if is_new else None
        assignment.workflow = RepositoryWorkflow(
            session,
            assignment.fence.run_id,
            repository,
            clone=clone,
            remote=remote,
            forge=adapters.forge,
            tools=tools,
            from_forge=from_forge,
            closes=read_issue_number(session.labels),
        )
        # An earlier attempt's finished turn can be reused only if no upload has to be written on this host. Writing it
        # again would undo that turn's edits of the file.
        rewrites = session.has_uploads and self.context.store.uploads.missing_from(session.id, place.state.place)
        if finished := assignment.workflow.prepare(
            omitted=place.omitted,
            requeues=_count_requeues(assignment),
            may_resume=not rewrites,
            mid_turn=self.files.are_mid_turn(assignment, place),
            cache=cache,
        ):
            _resume_after(assignment, *finished)

    def after_turn(self, assignment: Assignment, result: TurnResult) -> TurnResult | None:
        """Check and publish a completed turn's work.

        Returns the run's result, or None if the agent has another turn with `assignment.follow_up`. Raises LeaseError.
        """
        workflow, held = assignment.workflow, assignment.held_result
        assignment.held_result, reply = None, result.output if result.status is TurnStatus.COMPLETED else None
        result = _join_replies(assignment, result) if held is None else _end_description(assignment, held, result)
        if workflow is None or (result.status is not TurnStatus.COMPLETED and held is None):
            return result
        try:
            with workflow.recording_failure():
                if held is None:
                    return self._check(assignment, workflow, result)
                if assignment.is_lost():  # Another worker may be using the files.
                    raise LeaseError("the attempt no longer owns its session")
                workflow.descriptions.accept(reply)
                return self._publish(assignment, workflow, result, may_ask=False)
        except RunStopped as stop:
            return replace(result, status=stop.status, error_code=stop.code, error_message=stop.message)
        except LeaseError:
            raise
        except OahError as error:
            message = f"{error.message}; {error.hint}" if error.hint else error.message
            return replace(result, status=TurnStatus.FAILED, error_code=error.code, error_message=message)
        except Exception as error:  # The agent's work must still be saved and reported.
            log.exception("run %s", assignment.fence.run_id)
            return replace(result, status=TurnStatus.FAILED, error_code="repository_failed", error_message=repr(error))

    def time_to_describe(self, assignment: Assignment) -> timedelta:
        """Return the time limit for the turn in which the agent describes its change.

        It leaves at least half of the run's remaining time for the push.
        """
        timeout = assignment.started.run.timeout
        limits = (
            None if timeout is None else timeout - assignment.spent,
            time_until_deadline(self.context, assignment),
        )
        return min([_MAX_TIME_TO_DESCRIBE, *(left / 2 for left in limits if left is not None)])

    def _check(self, assignment: Assignment, workflow: RepositoryWorkflow, result: TurnResult) -> TurnResult | None:
        run, session, publish = assignment.started.run, assignment.started.session, _find_publish_options(assignment)
        if publish is not None or workflow.check is not None:
            workflow.finish_turn(_describe_turn(assignment, result), result.output)
        must_pass = publish is not None or assignment.follow_up is not None or run.attempt > 1
        if not workflow.run_check(repeat_failure=must_pass) and not assignment.only_publishes:
            # A script agent would execute the prompt.
            assignment.follow_up = workflow.next_fix_prompt(
                agent_can_fix=self.context.takes_messages(session.lane.profile)
            )
            assignment.first_reply = result.output
            return None
        return self._publish(assignment, workflow, result, may_ask=True)

    def _publish(
        self, assignment: Assignment, workflow: RepositoryWorkflow, result: TurnResult, *, may_ask: bool
    ) -> TurnResult | None:
        """Publish, unless the agent first gets a turn to describe its work or to satisfy a hook."""
        publish = _find_publish_options(assignment)
        if publish is None or result.status is not TurnStatus.COMPLETED:
            return result
        request = self._build_request(assignment, publish, result)
        profile = assignment.started.session.lane.profile
        reads_prompts = self.context.takes_messages(profile)
        if (
            may_ask
            and reads_prompts
            and self.context.has_model(profile)
            and self.time_to_describe(assignment) >= _MIN_TIME_TO_DESCRIBE
            and (prompt := workflow.descriptions.next_prompt(request))
        ):
            assignment.held_result = replace(result, source=assignment.source)
            assignment.follow_up, assignment.may_have_messages = prompt, False
            return None
        try:
            workflow.publish(request)
        except AgentError as error:
            if error.code != "hook_failed" or not reads_prompts or request.explicit or not workflow.take_fix_turn():
                raise
            assignment.follow_up, assignment.first_reply = hook_fix_prompt(error.message), result.output
            return None
        return result

    def _build_request(self, assignment: Assignment, publish: PublishOptions, result: TurnResult) -> PublishRequest:
        run, session, hide = assignment.started.run, assignment.started.session, assignment.mask.text
        topic = (
            session.title
            or self.context.store.sessions.get_overviews([session.id])[session.id].first_prompt
            or run.input
        )
        return PublishRequest(
            pull_request=publish.get("pull_request", False),
            title=publish.get("title"),
            body=hide(publish["body"]) if "body" in publish else None,
            draft=publish.get("draft"),
            topic=hide(topic),
            prompt=hide(topic if assignment.only_publishes else run.input),
            reply=hide(result.output),
            explicit=assignment.only_publishes,
        )


def _find_publish_options(assignment: Assignment) -> PublishOptions | None:
    publish, mode = (
        assignment.started.run.options.get("publish"),
        assignment.started.session.options.get("auto_publish"),
    )
    return {"pull_request": mode == "pull_request"} if publish is None and mode else publish


def _join_replies(assignment: Assignment, result: TurnResult) -> TurnResult:
    """Prepend the run's earlier replies to the reply of a turn that fixed a failed check or hook."""
    is_text = "output_schema" not in assignment.started.run.options and not result.output_blob
    if assignment.first_reply and is_text and result.status is TurnStatus.COMPLETED:
        return replace(result, output=f"{assignment.first_reply}\n\n{result.output}")
    return result


def _end_description(assignment: Assignment, held: TurnResult, described: TurnResult) -> TurnResult:
    """Combine the run's result (`held`) with the state of the agent after it has described its change.

    A failure to describe the change adds a warning, but does not fail the run.
    """
    assignment.source = held.source
    result = replace(
        held,
        keep_warm=held.keep_warm and described.keep_warm,  # Closing the agent stops the run's background commands.
        tree_empty=described.tree_empty,
        recording=held.recording or described.recording,
        session_ref=described.session_ref or held.session_ref,
    )
    code, message = described.error_code, described.error_message
    if described.status is TurnStatus.CANCELLED or code in ("host_lost", "agent_unkillable"):
        return replace(result, status=described.status, error_code=code, error_message=message)
    if described.status is not TurnStatus.COMPLETED:
        reason = "it took too long" if described.status is TurnStatus.TIMED_OUT else message or code
        assignment.warnings += (assignment.mask.text(f"the agent did not describe its change: {reason}"),)
    return result


def _count_requeues(assignment: Assignment) -> int:
    return int((assignment.started.run.recovery or {}).get("manual_requeue_count", 0))


def _describe_turn(assignment: Assignment, result: TurnResult) -> FinishedTurn:
    agent = assignment.agent
    return FinishedTurn(
        run_id=assignment.fence.run_id,
        attempt=assignment.fence.attempt,
        requeues=_count_requeues(assignment),
        exit_code=result.exit_code,
        output_blob=result.output_blob,
        output_cut=result.output_cut,
        session_ref=result.session_ref or (None if agent is None else agent.resume_info.session_ref),
        source=assignment.source,
        warnings=list(assignment.warnings),
    )


def _resume_after(assignment: Assignment, turn: FinishedTurn, reply: str) -> None:
    """Reuse the result and the conversation of a turn that an earlier attempt finished, instead of repeating it."""
    started = assignment.started
    session_ref = turn.session_ref or started.session.session_ref
    assignment.started = replace(started, session=replace(started.session, session_ref=session_ref))
    assignment.source = next((each for each in ResultSource if each == turn.source), None)
    assignment.finished_turn = TurnResult(
        status=TurnStatus.COMPLETED,
        output=reply,
        exit_code=turn.exit_code,
        output_blob=turn.output_blob,
        output_cut=turn.output_cut,
    )


class _AttemptTools:
    """Implements `AttemptTools`, through which the repository workflow runs commands, records steps and saves state."""

    def __init__(
        self,
        steps: RepositorySteps,
        adapters: RepositoryAdapters,
        control: WorkerTurnControl,
        repository: GitRepository,
        place: PreparedHome,
        env: dict[str, str],
    ) -> None:
        self._context, self._table, self._adapters = steps.context, steps.table, adapters
        self._files = steps.files
        # Unlike a turn, these steps make no model request, so a usage limit does not stop them.
        self._control, self._assignment = replace(control, stops_when_withdrawn=True), control.assignment
        self._repository, self._place, self._env = repository, place, env
        self._numbers = itertools.count()
        self._counted_until: float | None = None

    def show(self, text: str) -> None:
        self._control.on_output(text)

    def warn(self, text: str) -> None:
        self._assignment.warnings = tuple(dict.fromkeys((*self._assignment.warnings, text)))

    def hide(self, text: str) -> str:
        return self._assignment.mask.text(text).encode(errors="replace").decode()

    def raise_if_stopped(self) -> None:
        assignment, cancelled = self._assignment, self._control.cancel_requested()
        if assignment.is_withdrawn():
            raise RunStopped(TurnStatus.FAILED, "worker_drained", "the worker stopped during a repository step")
        if cancelled:
            raise RunStopped(TurnStatus.CANCELLED)
        limits = (
            (self._time_left(), TimeoutReason.RUN),
            (time_until_deadline(self._context, assignment), TimeoutReason.DEADLINE),
        )
        passed = (reason for left, reason in limits if left is not None and left <= timedelta(0))
        if reason := next(passed, None) or self._control.overdue():
            raise RunStopped(TurnStatus.TIMED_OUT, reason.error.code, reason.error.message)

    def pause(self, seconds: float) -> None:
        for _ in range(math.ceil(seconds / _POLL_SECONDS)):
            self.raise_if_stopped()
            threading.Event().wait(_POLL_SECONDS)

    @contextlib.contextmanager
    def step(self, name: str, subject: str) -> Iterator[dict[str, Any]]:
        self.raise_if_stopped()
        start = StepReport(f"oah-{next(self._numbers)}", StepKind.STEP, name, data={"input": subject})
        self._control.on_step(start)
        nested, self._counted_until = self._counted_until is not None, self._context.clock.monotonic()
        data: dict[str, Any] = {}
        try:
            yield data
        except OSError as error:
            data["error"] = str(error)
            raise AgentError(f"the {name} failed: {error}", code="repository_failed") from error
        except (OahError, RunStopped) as error:
            data["error"] = str(error)
            raise
        finally:
            self._time_left()
            self._counted_until = self._counted_until if nested else None
            outcome = StepOutcome.FAILED if "error" in data else StepOutcome.COMPLETED
            self._control.on_step(replace(start, outcome=outcome, data=data))

    def run_command(self, command: str, timeout: timedelta, *, setup: bool = False) -> tuple[bool, str]:
        """Run a command under the PTY host, so that it dies with the session's lease like an agent."""
        assignment, fence, left = self._assignment, self._assignment.fence, self._time_left()
        request = TurnRequest(
            run_id=fence.run_id,
            attempt=NO_ATTEMPT,
            input=f"exec </dev/null; set -e\n{command}",
            timeout=timeout if left is None else min(timeout, left),
            deadline_in=time_until_deadline(self._context, assignment),
            env={"CI": "true"},
        )
        network = assignment.setup_network if setup else assignment.network
        process = self._adapters.commands.open(replace(self._describe_process(), network=network))
        try:
            self._table.set_command(fence.session_id, fence.token, process.agent_id)
            result = process.run_turn(request, self._control)
        finally:
            empty = process.close(timedelta(0))
            self._table.set_command(fence.session_id, fence.token, None)
        if not empty:
            raise AgentError(f"the processes of `{command}` could not be killed", code="agent_unkillable")
        if result.error_code == "host_lost":
            raise Unavailable("the PTY host was lost", code="host_lost")
        self.raise_if_stopped()
        if result.status is TurnStatus.COMPLETED:
            return True, assignment.mask.text(result.output)
        timed_out = result.status is TurnStatus.TIMED_OUT
        reason = f"timed out after {timeout.total_seconds():g} s" if timed_out else result.error_message
        return False, assignment.mask.text(f"{result.output}[{reason}]")

    def save(self, checkout: Checkout) -> None:
        while True:
            with contextlib.suppress(Unavailable):  # Like a turn, a step outlasts an outage of the database.
                if not self._context.store.repositories.record_checkout(self._assignment.fence, checkout):
                    raise LeaseError("the attempt no longer owns its session")
                return
            self.pause(1)

    def save_files(self) -> None:
        while True:
            with contextlib.suppress(Unavailable):
                return self._files.checkpoint(self._assignment)
            self.pause(1)

    def credential(self) -> str | None:
        return self._repository.secret and self.secret(self._repository.secret)

    def secret(self, name: str) -> str:
        repository, value = self._repository, self._read_secret(name)
        if repository.app_id is None or name != repository.token_secret:
            return value
        return self._adapters.forge.authenticate_app(repository.web_address, repository.app_id, value)

    def _read_secret(self, name: str) -> str:
        return require_secret(self._context.secrets, name, self._assignment.started.session.workspace_id)

    def find_secret(self, content: Iterable[bytes]) -> str | None:
        values = {name: self._read_secret(name).strip().split(":", 1)[-1] for name in sorted(self._repository.secrets)}
        for variable, value in self._assignment.started.session.env.items():
            if not isinstance(value, str):
                values[value.get("secret", variable)] = self._env[variable]
            elif re.fullmatch(PLACEHOLDER_PATTERN, self._env.get(variable, "")):  # A limit sends it through the proxy.
                values[variable] = self._env[variable]
        mask, window = self._assignment.mask.including(values.values()), b""
        for chunk in content:
            if mask.found_in(window := window[-mask.context_bytes :] + chunk):
                names = (name for name, value in values.items() if SecretMask([value]).found_in(window))
                return next(names, "that the session had before a rotation")
        return None

    def _time_left(self) -> timedelta | None:
        """Count the open step's time towards the run's timeout, and return what remains of that."""
        if self._counted_until is not None:
            since, self._counted_until = self._counted_until, self._context.clock.monotonic()
            self._assignment.spent += timedelta(seconds=self._counted_until - since)
        timeout = self._assignment.started.run.timeout
        return None if timeout is None else timeout - self._assignment.spent

    def _describe_process(self) -> AgentSpec:
        context, fence, place = self._context, self._assignment.fence, self._place
        deadline = self._table.deadline(fence.session_id, fence.token)
        if deadline is None:
            raise LeaseError("the session's lease was lost before its command started")
        return AgentSpec(
            agent_id=f"{fence.session_id}.{context.ids.nonce()[:12]}",
            session_id=fence.session_id,
            workspace_id=self._assignment.started.session.workspace_id,
            profile="exec",
            run_id=fence.run_id,
            attempt=NO_ATTEMPT,
            worker_id=context.worker_id,
            cwd=place.cwd,
            home=place.home,
            tmp=place.tmp,
            deadline_boottime=deadline,
            env=self._env,
            mask=self._assignment.mask,
            uid=context.rules.agent_uid,
            gid=context.rules.agent_gid,
        )
