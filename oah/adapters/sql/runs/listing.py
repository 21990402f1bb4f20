"""Find a page of runs or sessions without sorting the whole history.

The list indexes start with the workspace, and a global one would slow down every write. These queries therefore take
the newest rows of each workspace as candidates, and the caller sorts only those.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ColumnElement, Select, Table, select, text, true, union_all

from oah.adapters.sql.db.pagination import MAX_PAGE_SIZE, after_cursor
from oah.adapters.sql.schema.runs import UNSUCCESSFUL, runs, workspaces
from oah.core.model.ids import WorkspaceId
from oah.core.model.run import RunStatus

UNFINISHED = tuple(status for status in RunStatus if not status.terminal)


def in_workspace(workspace_id: WorkspaceId | None) -> ColumnElement[bool]:
    """Match the runs of one workspace or of all, in a form that can use a workspace index."""
    if workspace_id is None:
        return runs.c.workspace_id.in_(select(workspaces.c.id))
    return runs.c.workspace_id == workspace_id


@dataclass(frozen=True, slots=True)
class PageCandidates:
    """Builds conditions that match a small superset of one page."""

    dialect: str
    workspace_id: WorkspaceId | None
    cursor: str | None
    limit: int

    def of(self, table: Table, conditions: Sequence[Any]) -> ColumnElement[bool]:
        """Match the newest rows that meet the conditions."""
        return table.c.id.in_(self._newest(table, conditions))

    def of_runs(self, statuses: Collection[RunStatus], conditions: Sequence[Any]) -> ColumnElement[bool]:
        """Match the newest runs that meet the conditions, using the best index for each status."""
        if not statuses:
            return self.of(runs, conditions)
        return runs.c.id.in_(
            union_all(*(self._with_status(each, conditions) for each in RunStatus if each in statuses))
        )

    def _with_status(self, status: RunStatus, conditions: Sequence[Any]) -> Select[Any]:
        if status in UNFINISHED:
            matching = select(runs.c.id).where(in_workspace(self.workspace_id), runs.c.status == status, *conditions)
            return matching.correlate(None)
        if status is RunStatus.COMPLETED:  # Most runs complete, so NOT IN avoids the unsorted status index.
            others = [each for each in RunStatus if each is not status]
            return self._newest(runs, [runs.c.status.not_in(others), *conditions])
        return self._newest(runs, [text(UNSUCCESSFUL), runs.c.status == status, *conditions])

    def _newest(self, table: Table, conditions: Sequence[Any]) -> Select[Any]:
        newest = (
            select(table.c.id)
            .where(table.c.workspace_id == (self.workspace_id or workspaces.c.id), *conditions)
            .order_by(table.c.created_at.desc(), table.c.id.desc())
            .limit(min(self.limit, MAX_PAGE_SIZE) + 1)
            .correlate(workspaces)
        )
        if self.cursor is not None:
            newest = newest.where(after_cursor(table, self.cursor))
        if self.workspace_id:
            return select(newest.subquery().c.id)
        if self.dialect == "postgresql":
            lateral = newest.lateral()
            return select(lateral.c.id).select_from(workspaces.join(lateral, true()))
        rows = table.alias()  # SQLite has no LATERAL. An outer join fixes the join order.
        return select(rows.c.id).select_from(workspaces.outerjoin(rows, rows.c.id.in_(newest)))
