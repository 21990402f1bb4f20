"""Store named changes, their members and pending firings, and the pace of their requests to forges."""

from collections.abc import Collection
from dataclasses import asdict
from typing import Any

from sqlalchemy import Connection, Row, delete, func, select, update

from oah.adapters.sql.columns import in_values, now, to_us
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.documents import USAGE_SHAPE, Document
from oah.adapters.sql.db.rows import decode_description, to_datetime
from oah.adapters.sql.db.session_fields import RUN_TEMPLATE, SESSION_TEMPLATE
from oah.adapters.sql.db.text import sanitize_json, sanitize_optional_text
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.runs.submit import submit_in_transaction
from oah.adapters.sql.schema.changes import change_firings, change_members, changes, forge_requests
from oah.adapters.sql.schema.fleet import schedules
from oah.core.model.changes.change import Change, Member, MemberKey, PendingFiring, StartRequest
from oah.core.model.fields import RUN_SHAPE, SESSION_SHAPE
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.overlap import Overlap
from oah.core.model.runs.report import usage_from_dict
from oah.core.model.sessions.session import Session
from oah.core.model.stored import Shape
from oah.core.policy.changes.pacing import RequestKind, Window, reserve
from oah.errors import RequestError
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits

_STATE_FIELDS = ("branch", "branch_number", "prompts", "round", "options", "limits", "texts")
_STATE = Document(change_members.c.state, Shape(_STATE_FIELDS))
_EARLIER_USAGE = Document(change_members.c.earlier_usage, USAGE_SHAPE)
_OPTIONS = Document(
    changes.c.options, Shape({"session", "newer_session", "run"}, {"session": SESSION_SHAPE, "run": RUN_SHAPE})
)


class ChangeRepository(Repository):
    """Stores changes, each of which runs one prompt or script in many git repositories. Implements `ChangeStore`."""

    def put_change(self, change: Change) -> None:
        options = sanitize_json(
            {"session": SESSION_TEMPLATE.encode(change.session), "run": RUN_TEMPLATE.encode(change.run)}
        )
        key = {"workspace_id": change.workspace_id, "name": change.name}
        with self._transaction() as transaction:
            options = _OPTIONS.over_row(transaction.connection, key, options)
            row = transaction.upsert(changes).values(
                **key, options=options, created_by=change.created_by, created_at=now()
            )
            transaction.connection.execute(row.on_conflict_do_update(index_elements=key, set_={"options": options}))

    def find_change(self, workspace_id: WorkspaceId, name: str) -> Change | None:
        with self._database.read() as connection:
            row = connection.execute(select(changes).filter_by(workspace_id=workspace_id, name=name)).first()
        return None if row is None else _change_from_row(row)

    def list_changes(self, workspace_id: WorkspaceId | None) -> list[tuple[Change, int]]:
        own = (change_members.c.workspace_id == changes.c.workspace_id, change_members.c.change == changes.c.name)
        query = select(changes, select(func.count()).where(*own).scalar_subquery().label("members"))
        if workspace_id is not None:
            query = query.where(changes.c.workspace_id == workspace_id)
        with self._database.read() as connection:
            rows = connection.execute(query.order_by(changes.c.created_at.desc(), changes.c.name))
            return decode_readable(lambda row: (_change_from_row(row), row.members), rows)

    def list_members(self, workspace_id: WorkspaceId, name: str, only: Collection[str] | None = None) -> list[Member]:
        query = select(change_members).filter_by(workspace_id=workspace_id, change=name)
        with self._database.read() as connection:
            if only is not None:
                query = query.where(in_values(connection, change_members.c.repository, only))
            members = [_member_from_row(row) for row in connection.execute(query)]
        return sorted(members, key=lambda each: each.key.repository)

    def submit(self, member: Member, run: NewRun, session: Session | None, limits: SubmitLimits) -> AcceptedRun | None:
        state = {name: getattr(member, name) for name in _STATE_FIELDS} | {"texts": sanitize_json(member.texts)}
        values: dict[str, Any] = {"version": member.version + 1, "state": state, "refusal": None}
        if session is not None:
            values |= {
                "session_id": session.id,
                "repair_session_id": None,
                "pull_request_url": member.pull_request_url,
                "is_withdrawn": False,
                "is_stopped": member.is_stopped,
                "earlier_usage": asdict(member.earlier_usage),
            }
        change = update(change_members).filter_by(**asdict(member.key), version=member.version)
        # A worker locks the session before the member too.
        with self._transaction([run.session_id] if session is None else []) as transaction:
            _ensure_member(transaction, member.key)
            values = _keep_unknown_keys(transaction.connection, member.key, values)
            if not transaction.connection.execute(change.values(values)).rowcount:
                return None
            if session is not None:
                insert_session(transaction.connection, session)
            accepted = submit_in_transaction(transaction.hot, run, limits)
            if isinstance(accepted, RequestError):
                raise accepted
            return accepted

    def record_refusal(self, key: MemberKey, reason: str) -> None:
        with self._transaction() as transaction:
            _ensure_member(transaction, key)
            change = update(change_members).filter_by(**asdict(key)).values(refusal=sanitize_optional_text(reason))
            transaction.connection.execute(change)

    def set_stopped(self, key: MemberKey, *, is_stopped: bool) -> None:
        self._update_member(key, is_stopped=is_stopped)

    def mark_withdrawn(self, key: MemberKey) -> None:
        self._update_member(key, is_withdrawn=True)

    def attach_repair(self, key: MemberKey, session_id: SessionId, *, earlier_usage: Usage) -> None:
        self._update_member(key, repair_session_id=session_id, earlier_usage=asdict(earlier_usage))

    def _update_member(self, key: MemberKey, **values: Any) -> None:
        with self._database.write() as connection:
            values = _keep_unknown_keys(connection, key, values)
            connection.execute(update(change_members).filter_by(**asdict(key)).values(values))

    def list_active_schedules(self, workspace_id: WorkspaceId, name: str) -> list[str]:
        query = select(schedules.c.name, schedules.c.template).filter_by(workspace_id=workspace_id, paused=False)
        with self._database.read() as connection:
            rows = connection.execute(query.order_by(schedules.c.created_at.desc(), schedules.c.id.desc())).all()
        sessions = ((row.name, decode_description(row.template).get("session")) for row in rows)
        return [each for each, fields in sessions if isinstance(fields, dict) and fields.get("change") == name]

    def list_firings(self, schedule_id: str | None = None) -> list[PendingFiring]:
        query = select(change_firings).order_by(change_firings.c.schedule_id)
        if schedule_id is not None:
            query = query.filter_by(schedule_id=schedule_id)
        with self._database.read() as connection:
            return decode_readable(_firing_from_row, connection.execute(query))

    def advance_firing(self, firing: PendingFiring, done: Collection[str]) -> None:
        key = {"schedule_id": firing.schedule_id}
        with self._database.write() as connection:
            row = connection.execute(select(change_firings).filter_by(**key).with_for_update()).first()
            if row is None or row.request["round"] != firing.request.round:
                return
            if left := [each for each in row.repositories if each not in done]:
                connection.execute(update(change_firings).filter_by(**key).values(repositories=left))
            else:
                connection.execute(delete(change_firings).filter_by(**key))

    def reserve_request(self, forge: str, kind: RequestKind, window: Window, *, patience: float) -> float:
        key = {"forge": forge, "kind": kind}
        with self._transaction() as transaction:
            connection = transaction.connection
            transaction.insert_or_ignore(forge_requests, **key, times=[])
            stored = connection.scalar(select(forge_requests.c.times).filter_by(**key).with_for_update())
            current = to_us(connection.execute(select(now())).scalar_one()) / 1_000_000
            times, wait = reserve(stored if isinstance(stored, list) else [], window, now=current, patience=patience)
            connection.execute(update(forge_requests).filter_by(**key).values(times=times))
        if wait > 0:
            self._telemetry.count("oah_forge_requests_paced_total", kind=kind)
        return wait


def put_firing(transaction: Transaction, firing: PendingFiring) -> None:
    """Store a schedule's firing of a change.

    It replaces an unfinished firing of the same schedule, because the new one covers those repositories too.
    """
    request = firing.request
    values = {
        "workspace_id": request.workspace_id,
        "change": request.name,
        "request": sanitize_json(asdict(request)),
        "repositories": list(firing.repositories),
    }
    row = transaction.upsert(change_firings).values(schedule_id=firing.schedule_id, **values)
    transaction.connection.execute(row.on_conflict_do_update(index_elements=["schedule_id"], set_=values))


def _keep_unknown_keys(connection: Connection, key: MemberKey, values: dict[str, Any]) -> dict[str, Any]:
    written = {each.column.name: each for each in (_STATE, _EARLIER_USAGE) if each.column.name in values}
    return values | {name: each.over_row(connection, asdict(key), values[name]) for name, each in written.items()}


def _ensure_member(transaction: Transaction, key: MemberKey) -> None:
    transaction.insert_or_ignore(
        change_members, **asdict(key), version=0, is_withdrawn=False, is_stopped=False, state={}
    )


@row_decoder
def _change_from_row(row: Row[Any]) -> Change:
    return Change(
        workspace_id=row.workspace_id,
        name=row.name,
        # Release 0.8.0 kept its new fields apart.
        session=SESSION_TEMPLATE.decode(row.options["session"]) | row.options.get("newer_session", {}),
        run=RUN_TEMPLATE.decode(row.options["run"]),
        created_by=row.created_by,
        created_at=to_datetime(row.created_at),
    )


@row_decoder
def _member_from_row(row: Row[Any]) -> Member:
    state = {name: row.state[name] for name in _STATE_FIELDS if name in row.state}
    state["prompts"] = tuple(state.get("prompts", ()))
    return Member(
        key=MemberKey(row.workspace_id, row.change, row.repository),
        version=row.version,
        session_id=row.session_id,
        repair_session_id=row.repair_session_id,
        pull_request_url=row.pull_request_url,
        is_withdrawn=row.is_withdrawn,
        is_stopped=row.is_stopped,
        refusal=row.refusal,
        earlier_usage=usage_from_dict(row.earlier_usage),
        **state,
    )


@row_decoder
def _firing_from_row(row: Row[Any]) -> PendingFiring:
    fields = {name: row.request[name] for name in StartRequest.__slots__ if name in row.request}
    fields["overlap"] = Overlap(fields["overlap"])
    if not all(isinstance(each, str) for each in row.repositories):
        raise ValueError("expected the names of repositories")
    return PendingFiring(row.schedule_id, StartRequest(**fields), tuple(row.repositories))
