"""Publish, requeue, stop, close and refresh the repositories of a change."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Any

from oah.core.model.changes.change import Member, MemberKey, Report, Result, RunOrigin
from oah.core.model.changes.task import Task
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.forges.labels import read_pull_request_number
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import Run, RunStatus
from oah.core.policy.repositories.withheld_work import is_open
from oah.features.changes.rules import plans, requests
from oah.features.changes.services.batches import Batches
from oah.features.changes.services.forges import MemberForges
from oah.features.changes.services.submitter import ChangeSubmitter, find_ceiling
from oah.features.watches.model import Watch
from oah.features.watches.sql.definitions import WatchRepository
from oah.ports.store.protocol import RunFilter
from oah.ports.store.store import Store
from oah.services.changes.table import get_change, read_member
from oah.services.maintenance.requeue import requeue

_MAX_REQUEUED_RUNS = 100
_STOP_POLL_SECONDS = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeActions:
    """Applies one caller's actions, such as publish, stop or close, to the change `name`.

    A member is one repository of the change. Each action covers the members that match `patterns`, or all members if
    there are no patterns. A dry run changes nothing. Methods raise `NotFound` for an unknown change, or
    `InvalidRequest` for a pattern that matches no member.
    """

    store: Store
    submitter: ChangeSubmitter
    batches: Batches
    forges: MemberForges
    workspace_id: WorkspaceId
    name: str
    patterns: Sequence[str] | None
    dry_run: bool
    by: str

    def publish(self, publish: Mapping[str, Any]) -> list[Report]:
        """Queue a run that publishes each finished and unpublished diff."""
        members = self.store.changes.list_members(self.workspace_id, self.name)
        watches = self._list_watches()

        def act(task: Task, member: Member) -> Report:
            plan = plans.plan_publish(task, publish)
            if isinstance(plan, plans.Publish) and self.forges.try_refresh(task):
                plan = plans.plan_publish(self._read(member.key), publish)
            if isinstance(plan, plans.Leave):
                return _report(member, plan.result, plan.detail)
            inherited = plans.inherit_texts(task, members, publish)
            detail = f"with the earlier {' and '.join(inherited)}" if inherited else plan.detail
            report = _report(member, Result.PUBLISHING, detail)
            member = plans.remember_texts(member, publish)
            watch = watches.get(member.key.repository)
            return self._submit_publication(task, member, {**publish, **inherited}, report, watch)

        return self._apply(self._select(), act)

    def requeue(self) -> list[Report]:
        """Continue the failed and the stopped work, and allow repairs again."""
        watches = self._list_watches()

        def act(task: Task, member: Member) -> Report:
            plan, watch = plans.plan_requeue(task), watches.get(member.key.repository)
            if isinstance(plan, plans.Leave):
                return _report(member, plan.result, plan.detail)
            if isinstance(plan, plans.Resume):
                self._allow_repairs(member, watch)
                return _report(member, Result.REQUEUED, "repairs are allowed again")
            run = self.store.runs.get_run(plan.run_id, self.workspace_id)
            report = replace(_report(member, Result.REQUEUED, plan.detail), run_id=run.id)
            if "publish" in run.options and plans.has_finished_turn(task):
                report = replace(report, detail=f"{plan.detail}; only publishes")
                self._allow_repairs(member, watch)
                return self._submit_publication(task, member, run.options["publish"], report, watch)
            self._requeue_runs(run)
            self._allow_repairs(member, watch)
            session = next(each.session for each in task.works if each.session.id == run.session_id)
            return replace(report, ceiling=find_ceiling(member, session, run.options, watch))

        return self._apply(self._select(), act)

    def stop(self) -> list[Report]:
        """Cancel the unfinished runs and end automatic repairs. Sessions and pull requests stay open."""
        names = self._select()
        self._end_firings()

        def act(task: Task, member: Member) -> Report:
            if not plans.needs_stop(task):
                return _report(member, Result.UNCHANGED, plans.describe(task))
            self._halt(member)
            return _report(member, Result.STOPPED, "cancels its run" if task.state.is_unfinished else "ends repairs")

        return self._apply(names, act)

    def close(self, *, discard: bool) -> list[Report]:
        """Close the sessions and the open pull requests. Unpublished work is refused without `discard`."""
        names = self._select()
        self._end_firings()

        def act(task: Task, member: Member) -> Report:
            if not (task.has_open_pull_request or task.state.is_unfinished or any(map(is_open, task.works))):
                return _report(member, Result.UNCHANGED, plans.describe(task))
            loses_work = plans.loses_work(task)
            if loses_work and not discard:
                detail = f"{plans.describe_loss(task)}; publish it, or allow its loss"
                return replace(_report(member, Result.REFUSED, detail), loses_work=True)
            if self.dry_run:
                pull_request = member.pull_request_url if task.has_open_pull_request else None
                detail = "; ".join(filter(None, (pull_request, plans.describe_loss(task) if loses_work else None)))
                return replace(_report(member, Result.CLOSED, detail or plans.describe(task)), loses_work=loses_work)
            return replace(self._close(task, member), loses_work=loses_work)

        return self._apply(names, act)

    def refresh(self) -> list[Report]:
        """Ask the forge for the state of each pull request that no watch follows."""

        def act(task: Task, member: Member) -> Report:
            self.forges.refresh(task)
            return _report(member, Result.UNCHANGED, plans.describe(self._read(member.key)))

        return self._apply(self._select(), act)

    def _close(self, task: Task, member: Member) -> Report:
        """Stop the change's work in one repository, and close its pull request and sessions.

        While a cancelled run is still stopping, the result is `DEFERRED`, because that run may still open a pull
        request.
        """
        if task.state.is_unfinished or not member.is_stopped:
            self._halt(member)
            task = self._read(member.key)
        if task.state.is_unfinished:
            report = _report(member, Result.DEFERRED, "waiting for its run to stop")
            return replace(report, retry_after_seconds=_STOP_POLL_SECONDS)
        detail = plans.describe(task)
        if task.pull_request is not None and task.has_open_pull_request:
            detail = self._withdraw(member, task.pull_request.url)
        elif (url := self._find_unrecorded(task, member)) is not None:
            detail = self._withdraw(member, url)
        self.submitter.close_sessions(task, by=self.by)
        return _report(member, Result.CLOSED, detail)

    def _find_unrecorded(self, task: Task, member: Member) -> str | None:
        """Find the pull request of a run that has ended between opening it and recording it."""
        if task.work is None or not plans.may_have_unrecorded_pull_request(task):
            return None
        forge = self.forges.open(member.key)
        forge.reserve("read")
        return forge.find_open(member.branch, containing=task.work.session.id)

    def _withdraw(self, member: Member, url: str) -> str:
        forge = self.forges.open(member.key)
        forge.reserve("write")
        if (state := forge.read_state(url)) != "open":
            return f"{url} was already {state}"
        forge.withdraw(url)
        return url

    def _halt(self, member: Member) -> None:
        """Turn off automatic repairs for one repository of the change, and then cancel its runs.

        The order matters. A watch submits a repair run first and checks the stop flag afterwards, so either this method
        or the watch sees each new run.
        """
        if not self.dry_run:
            self.store.changes.set_stopped(member.key, is_stopped=True)
            self.submitter.cancel_runs(self._read(member.key), by=self.by)

    def _allow_repairs(self, member: Member, watch: Watch | None) -> None:
        if self.dry_run or not member.is_stopped:
            return
        self.store.changes.set_stopped(member.key, is_stopped=False)
        if watch is not None and (number := read_pull_request_number(member.pull_request_url)) is not None:
            self.store.open(WatchRepository).name_items(watch.id, [ItemRef(ItemKind.PULL_REQUEST, number)])

    def _requeue_runs(self, last: Run) -> None:
        """Requeue a session's last run, and the earlier runs that were cancelled with it, in their original order."""
        if self.dry_run:
            return
        newest = self.store.runs.list_runs(RunFilter(session_id=last.session_id, limit=_MAX_REQUEUED_RUNS)).items
        stopped = takewhile(
            lambda each: each.status is RunStatus.CANCELLED and (each.ended_at or last.created_at) >= last.created_at,
            newest,
        )
        submitter = self.submitter
        for run_id in [each.id for each in stopped][::-1] or [last.id]:
            requeue(self.store, submitter.broker, submitter.epoch(), run_id, self.workspace_id, by=self.by)

    def _submit_publication(
        self, task: Task, member: Member, publish: Mapping[str, Any], report: Report, watch: Watch | None
    ) -> Report:
        assert task.work is not None  # Only an open session has a plan to publish.
        origin = RunOrigin.NAME if member.key.repository in (self.patterns or ()) else RunOrigin.PATTERN
        run = self.submitter.prepare_publication(member, task.work.session, publish, by=self.by, origin=origin)
        report = replace(report, run_id=None, ceiling=find_ceiling(member, task.work.session, run.options, watch))
        if self.dry_run:
            return report
        if (run_id := self.submitter.commit(member, run)) is None:
            return _report(member, Result.DEFERRED, "another request has changed it")
        return replace(report, run_id=run_id)

    def _end_firings(self) -> None:
        """Keep a schedule's unfinished firing from starting in the selected repositories."""
        for firing in () if self.dry_run else self.store.changes.list_firings():
            if (firing.request.workspace_id, firing.request.name) == (self.workspace_id, self.name):
                names = requests.select_repositories(self.patterns or ["*"], firing.repositories, strict=False)
                self.store.changes.advance_firing(firing, names)

    def _select(self) -> list[str]:
        get_change(self.store.changes, self.workspace_id, self.name)
        names = [each.key.repository for each in self.store.changes.list_members(self.workspace_id, self.name)]
        return names if self.patterns is None else requests.select_repositories(self.patterns, names)

    def _apply(self, names: Sequence[str], act: Callable[[Task, Member], Report]) -> list[Report]:
        def read_and_act(name: str) -> Report:
            task = self._read(MemberKey(self.workspace_id, self.name, name))
            assert task.member is not None
            return act(task, task.member)

        return self.batches.apply(names, read_and_act, dry_run=self.dry_run)

    def _read(self, key: MemberKey) -> Task:
        task = read_member(self.store, key)
        assert task is not None  # Members are never deleted.
        return task

    def _list_watches(self) -> dict[str, Watch]:
        return {each.name: each for each in self.store.open(WatchRepository).list_watches(self.workspace_id)}


def _report(member: Member, result: Result, detail: str) -> Report:
    return Report(member.key.repository, result, detail, member.session_id)
