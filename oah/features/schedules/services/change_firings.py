"""Run a change for a schedule.

A firing stores its repositories with its record in the schedule's history. The leader then starts them a few at a time,
so a large change neither holds up other schedules nor is lost with the leader.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from oah.core.model.changes.change import PendingFiring, Result, StartRequest
from oah.core.model.changes.task import TaskState
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.parsing.values import split_patterns
from oah.errors import InvalidRequest
from oah.features.changes.rules import requests
from oah.features.changes.services.batches import Batches
from oah.features.changes.services.start import ChangeStarter
from oah.features.changes.services.submitter import ChangeSubmitter
from oah.features.schedules.model import MAX_DETAIL_LENGTH, Schedule
from oah.ports.store.changes import DueChange
from oah.ports.store.store import Store
from oah.services.changes.table import read_members

log = logging.getLogger(__name__)

_REPOSITORIES_PER_PASS = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeFirings:
    """Prepares and advances the firings of schedules whose template names a `change`."""

    store: Store
    starter: ChangeStarter

    def validate(self, workspace_id: WorkspaceId, template: Mapping[str, Any]) -> None:
        """Raise `InvalidRequest` unless the template could fire now."""
        request, patterns = _read_template(workspace_id, template, by="")
        self.starter.validate(request, self.starter.select(request, patterns))

    def prepare(self, schedule: Schedule, fire_at: datetime, *, by: str, overlap: Overlap) -> DueChange:
        """Select the repositories for a fire time. Raises `InvalidRequest` if none matches any longer."""
        request, patterns = _read_template(schedule.workspace_id, schedule.template, by=by)
        request = replace(request, round=f"{schedule.id} {fire_at.isoformat()}", overlap=overlap)
        names = self.starter.select(request, patterns, strict=False) or self.starter.select(request, patterns)
        self.starter.validate(request, names)
        self.store.changes.put_change(requests.keep_for_later(request))
        tasks = read_members(
            self.store.tasks, self.store.changes.list_members(request.workspace_id, request.name, names)
        )
        rejected = [each.member.key.repository for each in tasks if each.member and each.state is TaskState.REJECTED]
        closed = sorted(self.starter.list_dropped(request, ()) & set(names))
        detail = f"change {request.name} in {len(names) - len(rejected) - len(closed)} of {len(names)} repositories"
        for state, skipped in (("rejected", rejected), ("closed", closed)):
            if skipped:
                detail += f"; {state} in {', '.join(skipped)}"
        names = [each for each in names if each not in closed]
        return DueChange(fire_at, PendingFiring(schedule.id, request, tuple(names)), detail[:MAX_DETAIL_LENGTH])

    def advance(self, schedule_id: str | None = None, *, should_continue: Callable[[], bool] = lambda: True) -> bool:
        """Start the next repositories of the pending firings. Return whether more can start at once.

        With `schedule_id`, only that schedule's firing advances. It then starts as many repositories as fit in the time
        limit of a request, instead of a fixed number.
        """
        has_more = False
        for firing in self.store.changes.list_firings(schedule_id):
            if not should_continue():
                return False
            names = firing.repositories if schedule_id else firing.repositories[:_REPOSITORIES_PER_PASS]
            reports = self.starter.apply(firing.request, names, dry_run=False)
            done = {each.repository for each in reports if each.result is not Result.DEFERRED}
            self.store.changes.advance_firing(firing, done)
            for each in reports:
                if each.result is Result.REFUSED:
                    log.warning("change %s did not start in %s: %s", firing.request.name, each.repository, each.detail)
            is_waiting = any(each.retry_after_seconds for each in reports)
            has_more |= len(done) < len(firing.repositories) and not is_waiting
        return has_more


def build_firings(submitter: ChangeSubmitter) -> ChangeFirings:
    """Build the service without access to forges, because a slow one must not hold up the leader."""
    batches = Batches(clock=submitter.clock, telemetry=submitter.telemetry)
    starter = ChangeStarter(store=submitter.store, submitter=submitter, batches=batches, forges=None)
    return ChangeFirings(store=submitter.store, starter=starter)


def _read_template(
    workspace_id: WorkspaceId, template: Mapping[str, Any], *, by: str
) -> tuple[StartRequest, list[str]]:
    """Convert a schedule's template into a request to start a change, and a list of repository patterns.

    The template stores the patterns in the field for the repository's name.
    """
    session = dict(template.get("session") or {})
    repository = dict(session.pop("repository", None) or {})
    patterns = split_patterns(repository.pop("name", None) or "")
    if not patterns:
        raise InvalidRequest("a schedule for a change needs stored repositories", hint="pass --repo PATTERN")
    if repository:
        session["repository"] = repository
    request = StartRequest(
        workspace_id=workspace_id, name=template["change"], session=session, run=template["run"], by=by
    )
    return request, patterns
