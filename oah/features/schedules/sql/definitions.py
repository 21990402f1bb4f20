"""Store schedule definitions."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, RowMapping, delete, func, insert, select, update
from sqlalchemy.exc import IntegrityError

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.rows import decode_object, to_datetime, to_optional_datetime
from oah.adapters.sql.db.session_fields import RUN_TEMPLATE, SESSION_TEMPLATE
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.maintenance.keyed_schedules import STORED_KEY
from oah.adapters.sql.schema.fleet import schedule_firings, schedules
from oah.adapters.sql.schema.runs import workspaces
from oah.core.model.fields import RUN_FIELDS, RUN_SHAPE, SESSION_FIELDS, SESSION_SHAPE
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.overlap import Overlap
from oah.core.model.stored import Shape, pick
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.features.schedules.model import Schedule, Trigger
from oah.features.schedules.sql.records import NewSchedule
from oah.ports.store.types import Page

UPDATABLE_FIELDS = frozenset(
    {"name", "cron", "timezone", "overlap", "session_id", "template", "webhook", "paused", "next_at"}
)
_SESSION_SHAPE = Shape({*SESSION_FIELDS, "change", STORED_KEY, "update"}, SESSION_SHAPE.parts)
_NEEDS_WEBHOOK = "require_webhook"
"""A restriction in the stored run of a schedule with a webhook. An earlier release refuses to submit that run."""
_RUN_SHAPE = Shape({*RUN_FIELDS, "class", _NEEDS_WEBHOOK}, RUN_SHAPE.parts)
_TEMPLATE = Document(schedules.c.template, Shape({"session", "run"}, {"session": _SESSION_SHAPE, "run": _RUN_SHAPE}))
_PARTS = {"session": SESSION_TEMPLATE, "run": RUN_TEMPLATE}


class ScheduleRepository(Repository):
    """Repository for schedule definitions."""

    def create_schedule(self, schedule: NewSchedule, *, limit: int = 1_000) -> Schedule:
        """Create a schedule, allowing at most `limit` per workspace.

        Raises NotFound for an unknown workspace, or Conflict `name_taken` or `too_many_schedules`.
        """
        # Concurrent creates can slightly exceed the limit, which only serves to bound the leader's work.
        require_storable(
            id=schedule.id, name=schedule.name, cron=schedule.cron, timezone=schedule.timezone, by=schedule.by
        )
        with self._database.write() as connection:
            known = select(workspaces.c.id).where(workspaces.c.id == schedule.workspace_id)
            if connection.execute(known).first() is None:
                raise NotFound(f"workspace '{schedule.workspace_id}' not found")
            _require_unused_name(connection, schedule.workspace_id, schedule.name)
            count_query = select(func.count()).where(schedules.c.workspace_id == schedule.workspace_id)
            if connection.execute(count_query).scalar_one() >= limit:
                raise Conflict(
                    f"workspace '{schedule.workspace_id}' has reached its limit of {limit} schedules",
                    code="too_many_schedules",
                    hint="delete an unused schedule",
                )
            statement = insert(schedules).values(
                id=schedule.id,
                workspace_id=schedule.workspace_id,
                name=schedule.name,
                cron=schedule.cron,
                timezone=schedule.timezone,
                overlap=schedule.overlap.value,
                session_id=schedule.session_id,
                template=_encode(schedule.template, has_webhook=schedule.webhook is not None),
                paused=schedule.paused,
                next_at=schedule.next_at,
                created_by=schedule.by,
                created_at=now(),
                updated_at=now(),
                **_encode_trigger(schedule.webhook),
            )
            try:
                connection.execute(statement)
            except IntegrityError as error:  # concurrent create with the same name
                raise _name_conflict(schedule.name) from error
            created = _get_schedule(connection, schedule.id, None)
            audit_schedule(connection, created, schedule.by, "created")
            return created

    def list_schedules(
        self, workspace_id: WorkspaceId | None, *, cursor: str | None = None, limit: int = 100
    ) -> Page[Schedule]:
        """List schedules, newest first."""
        statement = select(schedules)
        if workspace_id is not None:
            statement = statement.where(schedules.c.workspace_id == workspace_id)
        with self._database.read() as connection:
            return fetch_page(
                connection,
                statement,
                schedules,
                lambda row: schedule_from_row(row._mapping),
                lambda item: (item.created_at, item.id),
                cursor=cursor,
                limit=limit,
            )

    def get_schedule(self, named: str, workspace_id: WorkspaceId | None) -> Schedule:
        """Return a schedule by ID, or by name within a workspace. Raises NotFound."""
        with self._database.read() as connection:
            return _get_schedule(connection, named, workspace_id)

    def update_schedule(
        self,
        schedule_id: str,
        workspace_id: WorkspaceId | None,
        changes: Mapping[str, Any],
        *,
        by: str,
        seen: datetime | None = None,
    ) -> Schedule:
        """Update some of `UPDATABLE_FIELDS`.

        If given, `seen` must match the row's `updated_at`. Raises NotFound, or Conflict `name_taken` or
        `schedule_changed`.
        """
        if unknown := set(changes) - UPDATABLE_FIELDS:
            raise InvalidRequest(f"cannot update schedule fields: {', '.join(sorted(unknown))}")
        values = dict(changes)
        require_storable(by=by, **{name: values.get(name) for name in ("name", "cron", "timezone")})
        if "overlap" in values:
            values["overlap"] = Overlap(values["overlap"]).value
        if "webhook" in values:
            values |= _encode_trigger(values.pop("webhook"))
        with self._database.write() as connection:
            before = _get_schedule(connection, schedule_id, workspace_id, lock=True)
            if seen is not None and before.updated_at != seen:
                raise Conflict(f"schedule '{before.name}' was modified concurrently", code="schedule_changed")
            if values.get("name", before.name) != before.name:
                _require_unused_name(connection, before.workspace_id, values["name"])
            if "template" in values:
                template = _encode(values["template"], has_webhook=before.webhook is not None)
                values["template"] = _TEMPLATE.over_row(connection, {"id": before.id}, template)
            statement = update(schedules).where(schedules.c.id == before.id).values(**values, updated_at=now())
            try:
                connection.execute(statement)
            except IntegrityError as error:
                raise _name_conflict(values["name"]) from error
            audit_schedule(connection, before, by, "changed", changed=sorted(changes))
            return _get_schedule(connection, before.id, None)

    def delete_schedule(self, schedule_id: str, workspace_id: WorkspaceId | None, *, by: str) -> Schedule:
        """Delete a schedule and its firings. Raises NotFound."""
        with self._database.write() as connection:
            found = _get_schedule(connection, schedule_id, workspace_id, lock=True)
            connection.execute(delete(schedule_firings).where(schedule_firings.c.schedule_id == found.id))
            connection.execute(delete(schedules).where(schedules.c.id == found.id))
            audit_schedule(connection, found, by, "deleted")
            return found


def _get_schedule(
    connection: Connection, named: str, workspace_id: WorkspaceId | None, *, lock: bool = False
) -> Schedule:
    """Return a schedule by ID or name.

    Raises `NotFound` if there is none or the name matches in several workspaces.
    """
    statement = select(schedules).where((schedules.c.id == named) | (schedules.c.name == named))
    if workspace_id is not None:
        statement = statement.where(schedules.c.workspace_id == workspace_id)
    # A name can equal another schedule's ID. The ID match takes precedence.
    statement = statement.order_by((schedules.c.id == named).desc(), schedules.c.id).limit(2)
    rows = connection.execute(statement.with_for_update() if lock else statement).mappings().all()
    if rows and rows[0]["id"] == named:
        return schedule_from_row(rows[0])
    if len(rows) > 1:
        raise NotFound(f"several workspaces have a schedule '{named}'", hint="use the schedule's id")
    if not rows:
        raise NotFound(f"schedule '{named}' not found")
    return schedule_from_row(rows[0])


def _require_unused_name(connection: Connection, workspace_id: WorkspaceId, name: str) -> None:
    same = (schedules.c.workspace_id == workspace_id, schedules.c.name == name)
    if connection.execute(select(schedules.c.id).where(*same)).first() is not None:
        raise _name_conflict(name)


def _name_conflict(name: str) -> Conflict:
    return Conflict(f"schedule '{name}' already exists", code="name_taken", hint="update it or choose another name")


@row_decoder
def schedule_from_row(row: RowMapping) -> Schedule:
    """Build a schedule from a row."""
    return Schedule(
        id=row["id"],
        workspace_id=WorkspaceId(row["workspace_id"]),
        name=row["name"],
        cron=row["cron"],
        timezone=row["timezone"],
        overlap=Overlap(row["overlap"]),
        session_id=None if row["session_id"] is None else SessionId(row["session_id"]),
        template=_decode(decode_object(row["template"]) or {}),
        webhook=_decode_trigger(row),
        paused=bool(row["paused"]),
        next_at=to_optional_datetime(row["next_at"]),
        last_at=to_optional_datetime(row["last_at"]),
        created_by=row["created_by"],
        created_at=to_datetime(row["created_at"]),
        updated_at=to_datetime(row["updated_at"]),
    )


def audit_schedule(connection: Connection, schedule: Schedule, by: str, action: str, **data: Any) -> None:
    """Write an audit entry for a schedule."""
    audit_data = {"workspace_id": schedule.workspace_id, "name": schedule.name, "cron": schedule.cron, **data}
    write_audit_entries(connection, [build_audit_entry(by, f"schedule.{action}", schedule.id, audit_data)])


def _encode_trigger(trigger: Trigger | None) -> dict[str, Any]:
    if trigger is None:
        return {}
    return {"webhook_secret": trigger.secret, "key_from": trigger.key_from, "max_per_hour": trigger.max_per_hour}


def _decode_trigger(row: RowMapping) -> Trigger | None:
    if row["webhook_secret"] is None:
        return None
    return Trigger(secret=row["webhook_secret"], key_from=row["key_from"], max_per_hour=row["max_per_hour"])


def _encode(template: Mapping[str, Any], *, has_webhook: bool) -> dict[str, Any]:
    """Encode a schedule's template for storage.

    A change's name goes among the session's fields, where an earlier release refuses it instead of ignoring it.
    """
    stored = {**template} | {name: part.encode(template[name]) for name, part in _PARTS.items() if template.get(name)}
    if has_webhook:
        stored["run"] = {**stored["run"], _NEEDS_WEBHOOK: True}
    if "change" in stored:
        stored["session"] = {**stored["session"], "change": stored.pop("change")}
    if "key" in (stored.get("session") or ()):
        stored["session"] = {STORED_KEY if name == "key" else name: value for name, value in stored["session"].items()}
    return stored


def _decode(stored: Mapping[str, Any]) -> dict[str, Any]:
    if isinstance(run := stored.get("run"), dict):
        stored = {**stored, "run": {name: value for name, value in run.items() if name != _NEEDS_WEBHOOK}}
    if isinstance(session := stored.get("session"), dict) and STORED_KEY in session:
        template = _decode(
            {**stored, "session": {name: value for name, value in session.items() if name != STORED_KEY}}
        )
        template["session"] |= {"key": session[STORED_KEY], **pick(session, ["update"])}
        return template
    template = {name: part.decode(stored[name]) for name, part in _PARTS.items() if stored.get(name) is not None}
    if "change" in (stored.get("session") or ()):
        template["change"] = stored["session"]["change"]
    return template
