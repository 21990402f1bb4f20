"""Find the schedules whose latest firings have produced no run."""

from datetime import UTC, datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, func, literal, select, true

from oah.adapters.sql.schema.fleet import schedule_firings, schedules
from oah.adapters.sql.schema.runs import workspaces
from oah.core.model.ids import WorkspaceId
from oah.features.schedules.model import NEEDING_NO_RUN, WITH_RUN, FiringOutcome
from oah.features.schedules.rules.stalled import FruitlessFirings

_LONG_AGO = datetime(1970, 1, 1, tzinfo=UTC)


def read_fruitless_firings(
    connection: Connection, workspace_id: WorkspaceId | None, now: datetime
) -> list[FruitlessFirings]:
    """Read one index entry for each active schedule, and more only for one whose latest firing has no run.

    A firing after `now` was recorded while the clock was ahead, so it does not count.
    """

    def select_past(name: str) -> tuple[Any, Select[Any]]:
        firings = schedule_firings.alias()
        query = select(firings.c[name]).where(firings.c.schedule_id == schedules.c.id, firings.c.fire_at <= now)
        return firings.c, query.where(firings.c.outcome.not_in(NEEDING_NO_RUN)).correlate(schedules)

    def read_latest(name: str, *, with_run: bool = False) -> ColumnElement[Any]:
        firing, query = select_past(name)
        query = query.where(firing.outcome.in_(WITH_RUN)) if with_run else query
        return query.order_by(firing.fire_at.desc()).limit(1).scalar_subquery()

    firing, past = select_past("fire_at")
    last_with_run = func.coalesce(read_latest("fire_at", with_run=True), literal(_LONG_AGO, firing.fire_at.type))
    series = past.where(firing.fire_at > last_with_run, firing.at >= schedules.c.updated_at)
    query = select(
        schedules.c.id.label("schedule_id"),
        schedules.c.name,
        select(workspaces.c.name).where(workspaces.c.id == schedules.c.workspace_id).label("workspace"),
        series.with_only_columns(func.count(firing.fire_at)).label("count"),
        series.with_only_columns(func.min(firing.fire_at)).label("since"),
        read_latest("outcome").label("outcome"),
        read_latest("detail").label("detail"),
        read_latest("run_id", with_run=True).label("last_run"),
        schedules.c.webhook_secret.is_not(None).label("has_webhook"),
    ).where(
        ~schedules.c.paused,
        true() if workspace_id is None else schedules.c.workspace_id == workspace_id,
        read_latest("outcome").in_([each for each in FiringOutcome if each not in WITH_RUN]),
    )
    rows = connection.execute(query).mappings()
    return [FruitlessFirings(**{**row, "outcome": FiringOutcome(row["outcome"])}) for row in rows if row["count"]]
