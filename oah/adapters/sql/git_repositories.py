"""Store a workspace's git repositories and the checkouts of its sessions."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict
from itertools import batched
from typing import Any

from sqlalchemy import Connection, Row, delete, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.db.documents import CHECKOUT, Document
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.pull_requests import record_opening
from oah.adapters.sql.schema.results import repositories
from oah.adapters.sql.schema.runs import runs, sessions
from oah.adapters.sql.workspace_usage import find_responsible_actor
from oah.core.model.fields import REPOSITORY_SHAPE
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.repositories.repository import Checkout, FileCopy, decode_repository, from_stored
from oah.core.model.runs.report import DiffSummary, report_from_dict
from oah.core.model.stored import pick
from oah.core.policy.repositories.definitions import follow
from oah.core.policy.storage.spare_directories import SpareKey
from oah.errors import NotFound
from oah.ports.store.types import RunFence

_SESSIONS_PER_TRANSACTION = 100
_SEARCHED_SESSIONS = 5_000
"""The most sessions to read in search of one pool's sessions, because no index includes the pool."""
_SERVED_SESSIONS = 100
_FIELDS = Document(repositories.c.fields, REPOSITORY_SHAPE)


class GitDefinitionRepository(Repository):
    """Stores workspaces' git repository definitions and sessions' checkout records. Implements `RepositoryStore`."""

    def put_repository(self, workspace_id: WorkspaceId, name: str, fields: Mapping[str, Any], *, by: str) -> None:
        previous = self.list_repositories(workspace_id).get(name)
        with self._transaction() as transaction:
            _write_definition(transaction, workspace_id, name, fields, by=by)
        self._update_sessions(workspace_id, name, previous)

    def update_repository(
        self, workspace_id: WorkspaceId, name: str, changes: Mapping[str, Any], *, by: str
    ) -> dict[str, Any]:
        query = select(repositories.c.fields).filter_by(workspace_id=workspace_id, name=name).with_for_update()
        with self._transaction() as transaction:
            if (stored := transaction.connection.scalar(query)) is None:
                raise NotFound(f"repository {name} not found")
            previous = _decode_definition(stored)
            fields = {field: value for field, value in {**previous, **changes}.items() if value is not None}
            _write_definition(transaction, workspace_id, name, fields, by=by)
        self._update_sessions(workspace_id, name, {"name": name, **previous})
        return {"name": name, **fields}

    def _update_sessions(self, workspace_id: WorkspaceId, name: str, previous: Mapping[str, Any] | None) -> None:
        """Update the copy of a repository's definition in each of its open sessions.

        The API shows that copy. A session also keeps it if the repository is deleted.
        """
        uses_it = sessions.c.options[("repository", "name")].as_string() == name
        query = select(sessions.c.id).where(uses_it).filter_by(workspace_id=workspace_id, closed_at=None)
        with self._database.read() as connection:
            ids = connection.execute(query).scalars().all()
        stored = select(repositories.c.fields).filter_by(workspace_id=workspace_id, name=name)
        for batch in batched(ids, _SESSIONS_PER_TRANSACTION):
            with self._transaction(batch) as transaction:
                connection = transaction.connection
                if (fields := connection.execute(stored).scalar()) is None:
                    return
                definition = {"name": name, **decode_repository(fields)}
                rows = connection.execute(select(sessions.c.id, sessions.c.options).where(sessions.c.id.in_(batch)))
                for session_id, options in rows.all():
                    followed = follow(options["repository"], definition, previous)
                    updated = {**options, "repository": REPOSITORY_SHAPE.write(followed, over=options["repository"])}
                    if updated != options:
                        connection.execute(update(sessions).filter_by(id=session_id).values(options=updated))

    def list_repositories(self, workspace_id: WorkspaceId) -> dict[str, dict[str, Any]]:
        query = select(repositories).filter_by(workspace_id=workspace_id).order_by(repositories.c.name)
        with self._database.read() as connection:
            rows = connection.execute(query).all()
        return {name: {"name": name, **fields} for name, fields in _decode_definitions(rows).items()}

    def delete_repository(self, workspace_id: WorkspaceId, name: str, *, by: str) -> dict[str, Any]:
        statement = delete(repositories).filter_by(workspace_id=workspace_id, name=name)
        with self._transaction() as transaction:
            readers = _drop_read_grants(transaction, workspace_id, name, by=by)
            fields = transaction.connection.execute(statement.returning(repositories.c.fields)).scalar()
            if fields is None:
                raise NotFound(f"repository {name} not found")
            entry = build_audit_entry(by, "repository.deleted", name, {"workspace_id": workspace_id})
            write_audit_entries(transaction.connection, [entry])
        for reader in readers:
            self._update_sessions(workspace_id, reader, None)
        return {"name": name, **_decode_definition(fields)}

    def record_checkout(self, fence: RunFence, checkout: Checkout) -> bool:
        attempt = select(runs.c.id).filter_by(id=fence.run_id, attempt=fence.attempt, claim_token=fence.token)
        is_active = attempt.where(runs.c.status.in_(("running", "waiting_tool"))).exists()
        statement = update(sessions).where(sessions.c.id == fence.session_id, is_active)
        with self._transaction([fence.session_id]) as transaction:
            stored = CHECKOUT.over_row(transaction.connection, {"id": fence.session_id}, asdict(checkout))
            if not transaction.connection.execute(statement.values(checkout=stored)).rowcount:
                return False
            if checkout.pull_request_url is not None:
                record_opening(transaction, fence, checkout.pull_request_url)
            return True

    def find_environment_file(self, workspace_id: WorkspaceId, name: str) -> tuple[SessionId, FileCopy] | None:
        query = select(sessions.c.id, sessions.c.checkout).where(
            sessions.c.workspace_id == workspace_id,
            sessions.c.options[("repository", "name")].as_string() == name,
            sessions.c.checkout[("environment", "path")].as_string().is_not(None),
        )
        with self._database.read() as connection:
            row = connection.execute(
                query.order_by(sessions.c.created_at.desc(), sessions.c.id.desc()).limit(1)
            ).first()
        return None if row is None else (SessionId(row.id), from_stored(FileCopy, row.checkout["environment"]))

    def list_served(self, pool: str) -> list[SpareKey]:
        recent = select(sessions.c.id).order_by(sessions.c.id.desc()).limit(_SEARCHED_SESSIONS)
        query = select(sessions.c.workspace_id, sessions.c.options).where(
            sessions.c.id.in_(recent),
            sessions.c.pool == pool,
            sessions.c.checkout["base_commit"].as_string().is_not(None),
        )
        with self._database.read() as connection:
            rows = connection.execute(query.order_by(sessions.c.id.desc()).limit(_SERVED_SESSIONS)).all()
        served = []
        for workspace_id, options in rows:
            stored = options.get("repository") if isinstance(options, dict) else None
            if isinstance(stored, dict) and "url" in stored:
                fields = decode_repository(stored)
                served.append(SpareKey(workspace_id, fields["url"], fields.get("name")))
        return served

    def find_requester(self, run_id: RunId) -> str | None:
        with self._database.read() as connection:
            return find_responsible_actor(self._database.statements(connection), run_id)

    def last_session_diff(self, session_id: SessionId) -> DiffSummary | None:
        with self._database.read() as connection:
            return read_last_session_diff(connection, session_id)


def read_last_session_diff(connection: Connection, session_id: SessionId) -> DiffSummary | None:
    """Return a session's whole change as its latest run captured it."""
    query = select(runs.c.report).where(runs.c.session_id == session_id, runs.c.report.is_not(None))
    finished = query.where(runs.c.ended_at.is_not(None)).order_by(runs.c.ended_at.desc())
    reports = connection.execute(finished.limit(100)).scalars().all()
    return next(filter(None, (report_from_dict(each).session_diff for each in reports)), None)


def _write_definition(
    transaction: Transaction, workspace_id: WorkspaceId, name: str, fields: Mapping[str, Any], *, by: str
) -> None:
    key = {"workspace_id": workspace_id, "name": name}
    values = {"fields": _FIELDS.over_row(transaction.connection, key, dict(fields))}
    row = transaction.upsert(repositories).values(**key, **values)
    transaction.connection.execute(row.on_conflict_do_update(index_elements=["workspace_id", "name"], set_=values))
    entry = build_audit_entry(by, "repository.set", name, {"workspace_id": workspace_id, "url": fields["url"]})
    write_audit_entries(transaction.connection, [entry])


def _drop_read_grants(transaction: Transaction, workspace_id: WorkspaceId, name: str, *, by: str) -> list[str]:
    """Remove the grants to read a repository, so that a later one of its name inherits none. Return their holders."""
    query = select(repositories).filter_by(workspace_id=workspace_id).order_by(repositories.c.name)
    rows = transaction.connection.execute(query.with_for_update()).all()
    readers = _decode_definitions(row for row in rows if row.name != name)
    readers = {reader: fields for reader, fields in readers.items() if name in fields.get("reads", ())}
    for reader, fields in readers.items():
        if remaining := [each for each in fields.pop("reads") if each != name]:
            fields["reads"] = remaining
        _write_definition(transaction, workspace_id, reader, fields, by=by)
    return list(readers)


def _decode_definitions(rows: Iterable[Row[Any]]) -> dict[str, dict[str, Any]]:
    """Return the fields of each readable row by its name."""
    return {
        row.name: _decode_definition(row.fields) for row in rows if isinstance(row.fields, dict) and "url" in row.fields
    }


def _decode_definition(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return a repository's known fields, and any unknown restriction, with which its sessions refuse to run."""
    restrictions = pick(stored, REPOSITORY_SHAPE.list_unknown_restrictions(stored))
    return decode_repository(REPOSITORY_SHAPE.read(stored)) | restrictions
