"""Build and store the sessions and runs of a change's members."""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from oah.core.model.changes.change import Ceiling, ChangeLink, Member, RunOrigin, StartRequest, add_change_link
from oah.core.model.changes.task import Task
from oah.core.model.ids import EpochId, RunId
from oah.core.model.sessions.session import Session
from oah.core.options import RunOptions
from oah.core.policy.access import admission
from oah.core.policy.changes.tasks import is_script
from oah.core.policy.repositories.publishing import subject
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import LeaseError, Unavailable
from oah.features.changes.rules import requests
from oah.features.watches.model import Watch
from oah.features.watches.rules.setup import list_script_agents
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import NewRun, SubmitLimits
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.runs import cancel, sessions, submit

PUBLISH_INPUT = "Publish the changes"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeSubmitter:
    """Prepares, submits and cancels the work of a change in each of its repositories.

    `agents` returns the allowed profiles; None allows any. Methods raise `RequestError` or `Unavailable`.
    """

    store: Store
    broker: Broker
    clock: Clock
    ids: Ids
    telemetry: Telemetry
    epoch: Callable[[], EpochId | None]
    rules: admission.AdmissionRules
    limits: SubmitLimits
    agents: Callable[[str], frozenset[str]] | None = None

    def prepare_session(self, request: StartRequest, member: Member, *, continues: bool = False) -> Session:
        """Build an unsaved session on a member's branch."""
        overrides = request.session.get("repository") or {}
        repository = {**overrides, "name": member.key.repository, "branch": member.branch}
        session = sessions.prepare(
            self.store,
            self.clock,
            self.ids,
            SessionSpec.parse_stored({**request.session, "repository": repository}, "session"),
            workspace_id=request.workspace_id,
            agents=self.agents,
            rules=self.rules,
            by=request.by,
        )
        runs_scripts = session.lane.profile in list_script_agents(self.rules)
        # The title is the fallback for the commit's subject and the pull request's title, which a command must not be.
        title = session.title or (request.name if runs_scripts else subject(request.run["input"]))
        mark = ChangeLink(
            name=request.name, is_script=runs_scripts, continues=continues, pull_request_url=member.pull_request_url
        )
        return add_change_link(replace(session, title=title), mark)

    def prepare_run(
        self, session: Session, run: Mapping[str, Any], *, by: str, origin: RunOrigin = RunOrigin.PATTERN
    ) -> NewRun:
        """Build an unsaved run with a change's defaults."""
        fields = requests.build_run_fields(run, is_script=is_script(session), origin=origin)
        spec = RunSpec.parse(fields, "run")
        submit.check_agent_options(spec, self.rules, lambda: session)
        return submit.prepare(
            self.store.runs,
            self.clock,
            self.ids,
            spec,
            session_id=session.id,
            workspace_id=session.workspace_id,
            rules=self.rules,
            by=by,
            has_implicit_retries="max_retries" in fields and "max_retries" not in run,
        )

    def prepare_publication(
        self,
        member: Member,
        session: Session,
        publish: Mapping[str, Any],
        *,
        by: str,
        origin: RunOrigin = RunOrigin.PATTERN,
    ) -> NewRun:
        """Build an unsaved run that publishes the session's work without a turn of the agent.

        The run gets the limits of `member`, the change's record of the repository.
        """
        run = {**member.limits, "input": PUBLISH_INPUT, "publish": {**publish, "skip_agent": True}}
        return self.prepare_run(session, run, by=by, origin=origin)

    def commit(self, member: Member, run: NewRun, new_session: Session | None = None) -> RunId | None:
        """Store and enqueue a run. Return None if another request has changed the member first."""
        accepted = self.store.changes.submit(member, run, new_session, self.limits)
        if accepted is None:
            return None
        self.telemetry.count("oah_runs_submitted_total", class_=str(run.run_class))
        with contextlib.suppress(Unavailable, LeaseError):  # The relay retries.
            submit.enqueue_accepted(self.broker, self.store, self.epoch(), [accepted])
        return accepted.run.id

    def cancel_runs(self, task: Task, *, by: str) -> None:
        """Cancel the unfinished runs of a task's sessions."""
        for work in task.works:
            session = work.session
            queue = self.store.runs.list_session_queue(session.id, limit=self.limits.queued_per_session + 1)
            if run_ids := [each.id for each in queue]:
                cancel.cancel_many(self.store, self.broker, self.epoch(), run_ids, session.workspace_id, by=by)

    def close_sessions(self, task: Task, *, by: str) -> None:
        """Close a task's sessions, and cancel any run that they still have."""
        for work in task.works:
            session = work.session
            sessions.close(
                self.store, self.broker, self.epoch(), session.id, session.workspace_id, cancelling=True, by=by
            )


def find_ceiling(member: Member, session: Session, run: RunOptions, watch: Watch | None) -> Ceiling:
    """Return the most that a run and the automatic repairs of its pull request may cost."""
    proposes = run.get("publish", {}).get("pull_request") or member.pull_request_url is not None
    watch_limits = watch.run if watch is not None and proposes and "publish" in run else None
    return requests.find_ceiling(member.limits, is_script=is_script(session), watch_limits=watch_limits)
