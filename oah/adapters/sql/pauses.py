"""Store pauses and concurrency caps. Both tables are small and are read in full."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any

from sqlalchemy import (
    Connection,
    Executable,
    Integer,
    Table,
    Text,
    and_,
    delete,
    func,
    literal,
    select,
    text,
    union_all,
)

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.rows import session_from_row, to_datetime
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.fleet import caps, pauses
from oah.adapters.sql.schema.results import budgets
from oah.adapters.sql.schema.runs import runs, sessions, workspaces
from oah.core.model.dispatch.group import Cap, Group, GroupKind, Pause
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId
from oah.core.policy.monitoring import wait_reasons
from oah.errors import InvalidRequest, NotFound

WRITE_LOCK = 0x0A4_9A05
NO_WORKSPACE = WorkspaceId("")
CAPPABLE_KINDS = (GroupKind.ALL, GroupKind.PROFILE)
"""Group kinds whose caps are stored in the `caps` table."""


class PauseRepository(Repository):
    """Repository for pauses and concurrency caps. Implements `PauseStore`, which documents the methods."""

    def list_pauses(self) -> list[Pause]:
        with self._database.read() as connection:
            rows = connection.execute(select(pauses).order_by(pauses.c.kind, pauses.c.subject))
            return decode_readable(_pause_from_row, rows)

    def list_over_budget(self) -> list[WorkspaceId]:
        statement = select(budgets.c.workspace_id).where(budgets.c.exhausted_until > now())
        with self._database.read() as connection:
            return sorted(connection.execute(statement).scalars())

    def pause_group(self, group: Group, *, by: str, reason: str | None = None) -> Pause:
        require_storable(name=group.name, by=by, reason=reason)
        with self._exclusive_write() as connection:
            if group.kind is GroupKind.WORKSPACE:
                _require_workspace(connection, group.name)
            if (found := connection.execute(_select_group(pauses, group)).first()) is not None:
                return _pause_from_row(found)
            row = {"kind": group.kind.value, "subject": group.name, "by": by, "reason": reason}
            connection.execute(pauses.insert().values(**row, at=now()))
            _audit(connection, by, "paused", group, {"reason": reason} if reason else {})
            return _pause_from_row(connection.execute(_select_group(pauses, group)).one())

    def resume_group(self, group: Group, *, by: str) -> bool:
        return self._drop(pauses, group, by, "resumed")

    def list_caps(self) -> list[Cap]:
        with self._database.read() as connection:
            rows = connection.execute(select(caps).order_by(caps.c.kind, caps.c.subject))
            return decode_readable(_cap_from_row, rows)

    def set_cap(self, group: Group, max_active_runs: int, *, by: str) -> Cap:
        require_storable(name=group.name, by=by)
        if group.kind not in CAPPABLE_KINDS:
            raise InvalidRequest(
                f"cannot set a cap on a {group.kind} here", hint="set the cap on a profile or on all runs"
            )
        with self._exclusive_write() as connection:
            found = connection.execute(_select_group(caps, group)).first()
            if found is None or found.max_active_runs != max_active_runs:
                connection.execute(delete(caps).where(_match_group(caps, group)))
                row = {"kind": group.kind.value, "subject": group.name, "max_active_runs": max_active_runs, "by": by}
                connection.execute(caps.insert().values(**row, at=now()))
                _audit(connection, by, "cap_set", group, {"max_active_runs": max_active_runs})
            return _cap_from_row(connection.execute(_select_group(caps, group)).one())

    def drop_cap(self, group: Group, *, by: str) -> bool:
        return self._drop(caps, group, by, "cap_dropped")

    @contextmanager
    def _exclusive_write(self) -> Generator[Connection]:
        """Serialize the writers of both tables, which read before they insert. Readers are not blocked."""
        with self._database.write() as connection:
            if self._database.dialect == "postgresql":
                connection.execute(select(func.pg_advisory_xact_lock(WRITE_LOCK)))
            yield connection

    def _drop(self, table: Table, group: Group, by: str, action: str) -> bool:
        require_storable(name=group.name, by=by)
        with self._exclusive_write() as connection:
            deleted = bool(connection.execute(delete(table).where(_match_group(table, group))).rowcount)
            if deleted:
                _audit(connection, by, action, group, {})
            return deleted


@dataclass(frozen=True, slots=True)
class PausesAndCaps:
    """Snapshot of pauses and caps. `running` counts runs that hold a slot, by profile, and is empty without caps."""

    pauses: tuple[Pause, ...]
    caps: tuple[Cap, ...]
    running: Mapping[str, int]

    def find_pause(self, lane: Lane, workspace_id: WorkspaceId) -> Pause | None:
        """Return the first pause that applies, checking the global pause before the other kinds."""
        return next((each for each in self.pauses if each.group.contains(lane, workspace_id)), None)

    def find_caps(self, lane: Lane) -> tuple[wait_reasons.CapUsage, ...]:
        """Return the caps that apply to a lane: the profile's, then the global one."""
        found = []
        for cap in reversed(self.caps):
            kind = cap.group.kind
            if cap.group.contains(lane, NO_WORKSPACE):
                running = self.running.get(lane.profile, 0) if kind is GroupKind.PROFILE else sum(self.running.values())
                found.append(wait_reasons.CapUsage(running, cap.max_active_runs, kind))
        return tuple(found)


@cache
def _select_pauses_and_caps() -> Executable:
    nulls = literal(None, Text), literal(None, Integer).label("max_active_runs")
    of_pauses = select(pauses.c.kind, pauses.c.subject, pauses.c.by, pauses.c.at, pauses.c.reason, nulls[1])
    of_caps = select(caps.c.kind, caps.c.subject, caps.c.by, caps.c.at, nulls[0], caps.c.max_active_runs)
    return union_all(of_pauses, of_caps)


def read_pauses_and_caps(connection: Connection) -> PausesAndCaps:
    """Read all pauses and caps in one query, and count running runs in a second if there are caps."""
    rows = connection.execute(_select_pauses_and_caps()).all()
    paused = decode_readable(_pause_from_row, (row for row in rows if row.max_active_runs is None))
    capped = decode_readable(_cap_from_row, (row for row in rows if row.max_active_runs is not None))
    running = _count_running(connection) if capped else {}
    return PausesAndCaps(tuple(sorted(paused, key=_group_key)), tuple(sorted(capped, key=_group_key)), running)


def find_paused_sessions(rows: Sequence[tuple[str, str]], sessions_: Mapping[str, Sequence[Any]]) -> set[str]:
    """Return the locked sessions that belong to a paused group."""
    if not rows:
        return set()
    groups = decode_readable(_group_from_row, rows)
    found = {name: session_from_row(row) for name, row in sessions_.items()}
    return {
        name for name, each in found.items() if any(group.contains(each.lane, each.workspace_id) for group in groups)
    }


def _group_key(each: Pause | Cap) -> Group:
    return each.group


def _count_running(connection: Connection) -> dict[str, int]:
    """Count the runs that hold a slot, by profile, using the index of active runs."""
    statement = (
        select(sessions.c.agent, func.count())
        .select_from(runs.join(sessions, sessions.c.id == runs.c.session_id))
        .where(text("runs.status IN ('running', 'waiting_tool')"), runs.c.status == "running")
        .group_by(sessions.c.agent)
    )
    return {profile: int(count) for profile, count in connection.execute(statement)}


def _match_group(table: Table, group: Group) -> Any:
    return and_(table.c.kind == group.kind.value, table.c.subject == group.name)


def _select_group(table: Table, group: Group) -> Any:
    return select(table).where(_match_group(table, group))


def _require_workspace(connection: Connection, workspace_id: str) -> None:
    if connection.execute(select(workspaces.c.id).where(workspaces.c.id == workspace_id)).first() is None:
        raise NotFound(f"workspace '{workspace_id}' not found")


def _audit(connection: Connection, by: str, action: str, group: Group, data: dict[str, Any]) -> None:
    if group.kind is GroupKind.WORKSPACE:
        data = {**data, "workspace_id": group.name}
    write_audit_entries(connection, [build_audit_entry(by, f"{group.kind}.{action}", group.name, data)])


@row_decoder
def _group_from_row(row: tuple[str, str]) -> Group:
    return Group(GroupKind(row[0]), row[1])


@row_decoder
def _pause_from_row(row: Any) -> Pause:
    return Pause(Group(GroupKind(row.kind), row.subject), row.by, to_datetime(row.at), row.reason)


@row_decoder
def _cap_from_row(row: Any) -> Cap:
    return Cap(Group(GroupKind(row.kind), row.subject), row.max_active_runs, row.by, to_datetime(row.at))
