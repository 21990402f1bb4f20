"""Reuse a session's warm agent, or launch one that resumes its conversation.

Two processes never share a conversation. The caller holds the session's lease, which also covers a warm agent, and
takes that agent before launching another.
"""

from __future__ import annotations

import itertools
import logging
from dataclasses import replace
from typing import Any
from weakref import WeakKeyDictionary

from oah.core.model.ids import RunId
from oah.core.model.session import Session
from oah.core.options import SessionOptions
from oah.core.policy import auto_answer
from oah.core.policy.caller import CALLER_SECRET, Caller, apply_login, combine_environment
from oah.core.policy.repositories import with_git_instructions
from oah.errors import AgentError, LeaseError, NotFound, OahError
from oah.ports.agent import RESUME_REFUSED, Agent, AgentKind, AgentSpec, ResumeInfo, TurnResult
from oah.ports.homes import PreparedHome
from oah.ports.store.resume_state import OpenedAgent
from oah.runtime.exec_records import ExecRecords
from oah.worker.context import WorkerContext
from oah.worker.execution.callers import Callers
from oah.worker.execution.network_access import NetworkAccess
from oah.worker.execution.provider_access import ProviderAccess
from oah.worker.execution.reporter import AttemptReporter
from oah.worker.execution.repository_steps import NO_ATTEMPT, RepositorySteps
from oah.worker.execution.secrets import AgentSecrets
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.state.assignments import Assignment
from oah.worker.state.lease_table import LeaseEntry, LeaseTable
from oah.worker.state.session_network import SessionNetwork
from oah.worker.state.warm_agents import CLOSE_GRACE, WarmAgents

log = logging.getLogger(__name__)

_CONVERSATION_LOSSES = {
    "refused": "the program refused to resume the earlier one",
    "no_record": "the earlier one has no transcript",
    "transcript_broken": "the earlier one's transcript is damaged",
    "cwd_changed": "the path of its working directory has changed",
}
"""Explanations of why an agent lost its conversation, by `ResumeInfo.reason`.

Two reasons need no warning: a lost home already has a file warning, and the caller asked for a rollback.
"""


class AgentLauncher:
    """Provides agents to slot threads."""

    def __init__(
        self,
        context: WorkerContext,
        table: LeaseTable,
        parked: WarmAgents,
        reporter: AttemptReporter,
        files: AttemptFiles,
        repositories: RepositorySteps,
        providers: ProviderAccess,
    ) -> None:
        self._reporter = reporter
        self._files = files
        self._repositories = repositories
        self._secrets = AgentSecrets(context.secrets, context.reloads_env, providers)
        self._callers = Callers(context.store, ExecRecords(context.data_dir), context.caller_secrets)
        self._network_access = NetworkAccess(context, providers.start_proxy)
        self._context = context
        self._table = table
        self._warm_agents = parked
        self._homes: WeakKeyDictionary[Agent, PreparedHome] = WeakKeyDictionary()
        self._deny_patterns: WeakKeyDictionary[Agent, tuple[str, ...]] = WeakKeyDictionary()
        self._settings: WeakKeyDictionary[Agent, tuple[dict[str, object], Caller | None]] = WeakKeyDictionary()
        self._networks: WeakKeyDictionary[Agent, SessionNetwork] = WeakKeyDictionary()
        self._agent_numbers = itertools.count(int(context.ids.nonce()[:11], 16))
        """Starts at a random value, so that agent IDs differ between workers."""

    def __call__(self, assignment: Assignment, entry: LeaseEntry) -> tuple[Agent, str]:
        """Return an agent and its kind, such as `warm` or `resumed`.

        Raises any agent factory error, or `AgentError` (`home_unavailable`, `secret_missing`, `upload_failed`).
        """
        session = assignment.started.session
        patterns = self.answer_rules(session).deny_patterns
        agent = self._warm_agents.take(session.id)
        try:
            env = self._resolve_environment(assignment, agent)
            self._network_access.restrict(assignment, env)
            session = assignment.started.session
            reused = agent is not None and self._reuse(assignment, entry, agent, env, patterns)
        except Exception:
            _close(agent)
            raise
        if agent is not None and reused:
            kind = AgentKind.WARM
        else:
            _close(agent)
            agent = self._launch(assignment, entry, env)
            kind, self._settings[agent] = agent.resume_info.kind, (_launch_options(session), assignment.caller)
            if assignment.network is not None:
                self._networks[agent] = assignment.network
            if agent.resume_info.resumable:
                self._deny_patterns[agent] = patterns
        self._secrets.record(assignment, agent, env)
        self._context.telemetry.count("oah_agents_opened_total", agent=str(kind))
        assignment.agent, assignment.launched = agent, True
        return agent, str(kind)

    def answer_rules(self, session: Session) -> auto_answer.Rules:
        """Return the rules of the session's workspace, profile and permission level."""
        own = auto_answer.PERMISSION_RULES.get(session.options.get("permissions", "ask"), ())
        profile = self._context.answers(session.lane.profile)
        return auto_answer.Rules(self._context.workspace_answers(session.workspace_id), profile + own)

    def _resolve_environment(self, assignment: Assignment, warm: Agent | None) -> dict[str, str]:
        """Return the agent's environment variables.

        For a session of `oah exec`, this adds the variables of the user who ran the command, and sets
        `assignment.caller` and `assignment.links_settings`.
        """
        session = assignment.started.session
        if secrets := self._callers.find_secrets(session):
            caller = Caller.decode(secrets[CALLER_SECRET])
            assignment.links_settings = any(caller.home_links.values())  # The link to a login names no provider.
            assignment.caller = apply_login(session, caller)
            session = replace(session, env=combine_environment(session, assignment.caller))
            assignment.started = replace(assignment.started, session=session)
        return self._secrets.resolve(assignment, warm, secrets)

    def _reuse(
        self, assignment: Assignment, entry: LeaseEntry, agent: Agent, env: dict[str, str], patterns: tuple[str, ...]
    ) -> bool:
        """Bind a warm agent to the run, unless it must restart to get new options, hosts, rules or secrets."""
        settings = _launch_options(assignment.started.session), assignment.caller
        if self._settings.get(agent, settings) != settings:
            return False
        if self._deny_patterns.get(agent, patterns) != patterns or not self._secrets.refresh(assignment, agent, env):
            return False
        if (network := self._networks.get(agent)) != assignment.network:
            return False
        if network is not None and assignment.setup_network is not None:
            assignment.network = network
            assignment.setup_network = replace(assignment.setup_network, refusals=network.refusals)
        if (place := self._homes.get(agent)) is not None:
            self._begin(assignment, entry, self._files.reuse(assignment, place), env)
        agent.bind(run_id=assignment.fence.run_id, attempt=assignment.fence.attempt)
        return True

    def _begin(self, assignment: Assignment, entry: LeaseEntry, place: PreparedHome, env: dict[str, str]) -> None:
        """Prepare the session's files for the run.

        The order matters. Resource limits start first, so that they cover the repository's setup. The baseline of the
        run's diff is taken last, so that the diff does not include the setup's changes.
        """
        self._reporter.start_measuring(assignment)
        self._repositories.prepare(assignment, entry, place, env)
        self._reporter.begin(assignment, place)

    def collect_outcome_fields(self, assignment: Assignment, result: TurnResult, kind: str) -> dict[str, Any]:
        """Return the outcome fields for the agent and its conversation."""
        agent = assignment.agent
        if agent is None:
            return {"agent": kind}
        opening = agent.resume_info
        warm = kind == AgentKind.WARM
        if not warm:  # Check again, because a headless program's refusal to resume shows only during the turn.
            _warn_about_lost_conversation(assignment, opening)
        found: dict[str, Any] = {
            "agent": kind if warm else str(opening.kind),
            "agent_reason": opening.reason if not warm or opening.reason == "forked" else None,
        }
        if opening.resumable:
            found["session_ref"] = result.session_ref or opening.session_ref
        return found

    # --- launching ---

    def _launch(self, assignment: Assignment, entry: LeaseEntry, env: dict[str, str]) -> Agent:
        session = assignment.started.session
        place = self._files.prepare(assignment)
        if place is not None:
            self._begin(assignment, entry, place, env)
        lost = None if place is None else place.lost
        try:
            agent = self._open(assignment, entry, place, env, fresh_because=lost)
        except AgentError as error:
            if error.code != RESUME_REFUSED:
                raise
            log.warning("session %s: %s; starting a new conversation", session.id, error.message)
            agent = self._open(assignment, entry, place, env, fresh_because="refused")
        _warn_about_lost_conversation(assignment, agent.resume_info)
        if place is not None:
            self._homes[agent] = place
            self._record_launch(assignment, agent, place)
        return agent

    def _open(
        self,
        assignment: Assignment,
        entry: LeaseEntry,
        place: PreparedHome | None,
        env: dict[str, str],
        *,
        fresh_because: str | None,
    ) -> Agent:
        run, session = assignment.started.run, assignment.started.session
        agent_id = f"{session.id}.{next(self._agent_numbers):012x}"
        self._table.set_agent(session.id, entry.token, agent_id)
        deadline = self._table.deadline(session.id, entry.token)
        if deadline is None:
            raise LeaseError("the session's lease was lost before its agent started")
        caller = assignment.caller
        return self._context.agents.open(
            AgentSpec(
                agent_id=agent_id,
                session_id=session.id,
                workspace_id=session.workspace_id,
                profile=session.lane.profile,
                run_id=run.id,
                attempt=run.attempt if assignment.held_result is None else NO_ATTEMPT,
                worker_id=self._context.worker_id,
                cwd="/" if place is None else place.cwd,
                own_cwd=place is not None and place.own_cwd,
                subdirectory=None if assignment.workflow is None else assignment.workflow.start_directory(),
                home="/" if place is None else place.home,
                tmp=None if place is None else place.tmp,
                deadline_boottime=deadline,
                env=env,
                proxy_url=assignment.proxy_url,
                network=assignment.network,
                mask=assignment.mask,
                options=self._choose_options(assignment),
                deny_patterns=self.answer_rules(session).deny_patterns,
                user_rules=caller.rules if caller else {},
                home_files=caller.home_files if caller and place else {},
                home_links=caller.home_links if caller and place else {},
                session_ref=session.session_ref,
                fresh_because=fresh_because,
                uid=self._context.rules.agent_uid,
                gid=self._context.rules.agent_gid,
                is_voided=lambda run_id: self._is_voided(run_id, session),
            )
        )

    def _choose_options(self, assignment: Assignment) -> SessionOptions:
        session, workflow = assignment.started.session, assignment.workflow
        if workflow is None or not self._context.takes_instructions(session.lane.profile):
            return session.options
        return with_git_instructions(session.options, workflow.branch)

    def _is_voided(self, run_id: str, session: Session) -> bool:
        try:
            return self._context.store.runs.get_run(RunId(run_id), session.workspace_id).voided
        except NotFound:
            return False

    def _record_launch(self, assignment: Assignment, agent: Agent, place: PreparedHome) -> None:
        """Store resume state before the turn, for recovery. If this fails, it is stored with the outcome."""
        opening = agent.resume_info
        if not opening.resumable:
            return
        try:
            self._context.store.conversations.record_agent_opened(
                assignment.fence,
                OpenedAgent(
                    agent=str(opening.kind),
                    reason=opening.reason,
                    session_ref=opening.session_ref,
                    home=place.state,
                    before=opening.before,
                ),
            )
        except OahError as error:
            log.warning("session %s: cannot record its agent: %s", assignment.fence.session_id, error)


def _launch_options(session: Session) -> dict[str, object]:
    """Return the options whose change needs a new agent. A repository's definition is read for each run."""
    return {name: value for name, value in session.options.items() if name != "repository"}


def _warn_about_lost_conversation(assignment: Assignment, opening: ResumeInfo) -> None:
    """Add a warning if the agent has forgotten earlier runs.

    A later attempt of the session's first run gets no warning, because there are no earlier runs.
    """
    run, cause = assignment.started.run, _CONVERSATION_LOSSES.get(opening.reason or "")
    if cause and opening.resumable and not (run.position == 1 and run.attempt > 1):
        warning = f"the agent started a new conversation and does not remember earlier prompts, because {cause}"
        assignment.warnings = tuple(dict.fromkeys((*assignment.warnings, warning)))


def _close(agent: Agent | None) -> None:
    if agent is not None and not agent.close(CLOSE_GRACE):
        raise AgentError("the agent's process tree could not be killed", code="agent_unkillable")
