"""Give a change's prompt to each repository that lacks it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from oah.core.model.changes.change import Member, MemberKey, Report, Result, RunOrigin, StartRequest
from oah.core.model.changes.task import Task
from oah.core.model.sessions.session import Session
from oah.core.policy.access import admission
from oah.core.policy.changes.limits import read_limits
from oah.core.policy.changes.tasks import SCHEDULE_WAITS
from oah.core.specs.change import ChangeRun, ChangeSession
from oah.errors import InvalidRequest, RequestError
from oah.features.changes.rules import plans, requests
from oah.features.changes.services.batches import Batches, explain, find_wait
from oah.features.changes.services.forges import MemberForges
from oah.features.changes.services.submitter import ChangeSubmitter, find_ceiling
from oah.features.watches.model import Watch
from oah.features.watches.sql.definitions import WatchRepository
from oah.ports.store.protocol import NewRun
from oah.ports.store.store import Store
from oah.services.changes.table import read_member, read_members

_MAX_REMEMBERED_PROMPTS = 100
_RESULTS = {plans.Start: Result.STARTED, plans.Amend: Result.AMENDED, plans.Publish: Result.PUBLISHING}


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeStarter:
    """Starts and amends changes. Without `forges`, only the worker notices that an unwatched pull request has ended."""

    store: Store
    submitter: ChangeSubmitter
    batches: Batches
    forges: MemberForges | None

    def start(self, request: StartRequest, patterns: Sequence[str] | None, *, dry_run: bool) -> list[Report]:
        """Apply a caller's request, which inherits the last start's options and by default its repositories.

        Raises `InvalidRequest` for a mistake that concerns all repositories.
        """
        change = self.store.changes.find_change(request.workspace_id, request.name)
        session, run = requests.inherit(change, request.session, request.run, self.submitter.rules)
        request = replace(request, session=session, run=run)
        if patterns is None:
            members = self.store.changes.list_members(request.workspace_id, request.name)
            names = [each.key.repository for each in members]
            if not names:
                raise InvalidRequest(f"the change '{request.name}' has no repositories yet", hint="pass --repo PATTERN")
        else:
            names = self.select(request, patterns)
        self.validate(request, names)
        if not dry_run:
            self.store.changes.put_change(requests.keep_for_later(request))
        dropped = self.list_dropped(request, patterns or ()) & set(names)
        reports = self.apply(request, [each for each in names if each not in dropped], dry_run=dry_run)
        reports += [Report(each, Result.SKIPPED, f"closed; --repo {each} starts it again") for each in dropped]
        return sorted(reports, key=lambda each: each.repository)

    def list_dropped(self, request: StartRequest, named: Sequence[str]) -> set[str]:
        """Return the closed repositories that a request leaves alone."""
        members = self.store.changes.list_members(request.workspace_id, request.name)
        if not any(each.is_stopped for each in members):
            return set()
        return plans.list_dropped(read_members(self.store.tasks, members), named=named)

    def select(self, request: StartRequest, patterns: Sequence[str], *, strict: bool = True) -> list[str]:
        """Return the stored repositories that match. Raises `InvalidRequest` (`unknown_repository`)."""
        stored = self.store.repositories.list_repositories(request.workspace_id)
        return requests.select_repositories(patterns, stored, strict=strict)

    def validate(self, request: StartRequest, names: Sequence[str]) -> None:
        """Raise the `InvalidRequest` with which every repository would refuse the request."""
        admission.validate_name(request.name, field_name="change")
        ChangeSession.parse_stored(request.session, "session")
        if not ChangeRun.parse(request.run, "run").input.strip():
            raise InvalidRequest("the prompt or script of a change is empty")
        member = Member(key=MemberKey(request.workspace_id, request.name, names[0]))
        try:
            session = self.submitter.prepare_session(
                request, replace(member, branch=requests.name_branch(request, {}, 1))
            )
            self.submitter.prepare_run(session, request.run, by=request.by)
        except InvalidRequest as error:
            if error.code not in ("cannot_publish", "unknown_repository"):
                raise

    def apply(self, request: StartRequest, names: Sequence[str], *, dry_run: bool) -> list[Report]:
        """Start the change in each repository in `names`, and return one report for each.

        The request must already be validated.
        """
        definitions = self.store.repositories.list_repositories(request.workspace_id)
        watches = {each.name: each for each in self.store.open(WatchRepository).list_watches(request.workspace_id)}

        def act(name: str) -> Report:
            key = MemberKey(request.workspace_id, request.name, name)
            try:
                return self._start(request, key, definitions.get(name, {}), watches.get(name), dry_run=dry_run)
            except RequestError as error:
                if not dry_run and find_wait(error) is None:
                    self.store.changes.record_refusal(key, explain(error))
                raise

        return self.batches.apply(names, act, dry_run=dry_run)

    def _start(
        self,
        request: StartRequest,
        key: MemberKey,
        definition: Mapping[str, Any],
        watch: Watch | None,
        *,
        dry_run: bool,
    ) -> Report:
        task = read_member(self.store, key)
        if task is not None and self.forges is not None and self.forges.try_refresh(task):
            task = read_member(self.store, key)
        member = plans.renew_member(task, key, request, definition, continues=False)
        session = self.submitter.prepare_session(request, member)
        plan = plans.plan_start(task, request, agent=session.lane.profile)
        if isinstance(plan, plans.Leave):
            if plan.detail == SCHEDULE_WAITS:
                self.store.changes.record_refusal(key, SCHEDULE_WAITS)
            return Report(key.repository, plan.result, plan.detail, member.session_id)
        if isinstance(plan, plans.Start) and plan.continues:
            member = plans.renew_member(task, key, request, definition, continues=True)
            session = self.submitter.prepare_session(request, member, continues=True)
        elif not isinstance(plan, plans.Start):
            assert task is not None and task.member is not None and task.work is not None  # The plan needs them.
            member, session = task.member, task.work.session
        member, run = self._prepare_run(request, plan, member, session)
        ceiling = find_ceiling(member, session, run.options, watch)
        report = Report(key.repository, _RESULTS[type(plan)], plan.detail, ceiling=ceiling)
        if dry_run:
            return replace(report, session_id=None if isinstance(plan, plans.Start) else session.id)
        return self._commit(report, plan, task, member, session, run)

    def _prepare_run(
        self, request: StartRequest, plan: plans.Start | plans.Amend | plans.Publish, member: Member, session: Session
    ) -> tuple[Member, NewRun]:
        member = replace(member, limits=read_limits(request.run))
        if isinstance(plan, plans.Publish):
            return member, self.submitter.prepare_publication(member, session, request.run["publish"], by=request.by)
        latest = requests.digest_prompt(request)
        prompts = (*(each for each in member.prompts if each != latest), latest)[-_MAX_REMEMBERED_PROMPTS:]
        origin = RunOrigin.PATTERN if request.overlap is None else RunOrigin.SCHEDULE
        run = self.submitter.prepare_run(session, request.run, by=request.by, origin=origin)
        return replace(member, prompts=prompts, round=request.round), run

    def _commit(
        self,
        report: Report,
        plan: plans.Start | plans.Amend | plans.Publish,
        task: Task | None,
        member: Member,
        session: Session,
        run: NewRun,
    ) -> Report:
        is_new = isinstance(plan, plans.Start)
        if task is not None and isinstance(plan, plans.Amend) and plan.cancels:
            self.submitter.cancel_runs(task, by=run.by)
        run_id = self.submitter.commit(member, run, session if is_new else None)
        if run_id is None:
            return Report(report.repository, Result.DEFERRED, "another request has changed it")
        if task is not None and is_new:
            self.submitter.close_sessions(task, by=run.by)
        return replace(report, session_id=session.id, run_id=run_id)
