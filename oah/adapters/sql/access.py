"""Store workspaces and API keys. Only the digest of a key's secret is stored."""

from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, bindparam, delete, func, insert, or_, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, now, now_plus_us
from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.rows import KEY_COLUMNS, WORKSPACE_COLUMNS, api_key_from_row, workspace_from_row
from oah.adapters.sql.db.session_fields import SESSION_TEMPLATE
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.access import pool_reservations
from oah.adapters.sql.schema.fleet import workspace_rates
from oah.adapters.sql.schema.runs import api_keys, sessions, workspaces
from oah.core.model.access.workspace import ApiKey, Scope, SignInKind, Workspace
from oah.core.model.fields import SESSION_SHAPE, WORKTREE_SHAPE
from oah.core.model.ids import KeyId, WorkspaceId
from oah.core.model.runs.run import RecoveryStrategy
from oah.errors import Conflict, InvalidRequest, NotFound

_DOCUMENTS = (Document(workspaces.c.defaults, SESSION_SHAPE), Document(workspaces.c.worktree, WORKTREE_SHAPE))
WORKSPACE_CHANGES = frozenset(
    {
        "name",
        "weight",
        "max_active_runs",
        "max_queued_runs",
        "recovery_strategy",
        "recovery_max_attempts",
        "answers",
        "runs_per_minute",
        "runs_burst",
        "idle_session_days",
        "worktree",
        "defaults",
        "allowed_hosts",
    }
)
_KEEP_EXPIRED_SIGN_INS = timedelta(days=30)
_IS_VALID = api_keys.c.revoked_at.is_(None) & (api_keys.c.expires_at.is_(None) | (api_keys.c.expires_at > now()))
_GET_WORKSPACE = select(*pick_columns(workspaces, WORKSPACE_COLUMNS)).where(
    or_(workspaces.c.id == bindparam("id_or_name"), workspaces.c.name == bindparam("id_or_name"))
)
_POOL_WORKSPACES = select(pool_reservations.c.workspace_id).filter_by(pool=bindparam("pool"))


class AccessRepository(Repository):
    """Repository for workspaces and API keys. Implements `AccessStore`, which documents the methods."""

    def create_workspace(
        self,
        workspace_id: WorkspaceId,
        name: str,
        *,
        weight: int,
        max_active_runs: int | None,
        max_queued_runs: int | None,
        runs_per_minute: int | None = None,
        runs_burst: int | None = None,
        recovery_strategy: RecoveryStrategy | None = None,
        recovery_max_attempts: int | None = None,
        by: str = "system",
    ) -> Workspace:
        """Create a workspace, or raise `Conflict` if its ID or name is in use."""
        require_storable(id=workspace_id, name=name)
        with self._database.write() as connection:
            taken = select(workspaces.c.id).where(
                or_(workspaces.c.id.in_([workspace_id, name]), workspaces.c.name.in_([workspace_id, name]))
            )
            if connection.execute(taken).first() is not None:
                raise Conflict(f"a workspace '{name}' exists")
            connection.execute(
                insert(workspaces).values(
                    id=workspace_id,
                    name=name,
                    weight=weight,
                    max_active_runs=max_active_runs,
                    max_queued_runs=max_queued_runs,
                    runs_per_minute=runs_per_minute,
                    runs_burst=runs_burst,
                    recovery_strategy=recovery_strategy,
                    recovery_max_attempts=recovery_max_attempts,
                    created_at=now(),
                )
            )
            write_audit_entries(
                connection,
                [
                    build_audit_entry(
                        by, "workspace.created", workspace_id, {"workspace_id": workspace_id, "name": name}
                    )
                ],
            )
            return _get_workspace(connection, workspace_id)

    def list_workspaces(self) -> list[Workspace]:
        """List all workspaces, ordered by name."""
        with self._database.read() as connection:
            rows = connection.execute(select(*pick_columns(workspaces, WORKSPACE_COLUMNS)).order_by(workspaces.c.name))
            return decode_readable(workspace_from_row, rows)

    def get_workspace(self, id_or_name: str) -> Workspace:
        """Return a workspace by ID or name, or raise `NotFound`."""
        with self._database.read() as connection:
            return _get_workspace(connection, id_or_name)

    def update_workspace(self, id_or_name: str, changes: Mapping[str, Any], *, by: str = "system") -> Workspace:
        """Update a workspace.

        Raises:
            NotFound: If the workspace does not exist.
            Conflict: If the new name is in use.
            InvalidRequest: If a field is not in `WORKSPACE_CHANGES`.
        """
        if unknown := set(changes) - WORKSPACE_CHANGES:
            raise InvalidRequest(f"cannot update workspace fields: {', '.join(sorted(unknown))}")
        with self._database.write() as connection:
            found = _get_workspace(connection, id_or_name)
            name = changes.get("name", found.name)
            require_storable(name=name, by=by)
            taken = select(workspaces.c.id).where(
                or_(workspaces.c.name == name, workspaces.c.id == name), workspaces.c.id != found.id
            )
            if connection.execute(taken).first() is not None:
                raise Conflict(f"a workspace '{name}' exists")
            if changes:
                values = dict(changes)
                if values.get("defaults"):
                    values["defaults"] = SESSION_TEMPLATE.encode(values["defaults"])
                for document in _DOCUMENTS:
                    if values.get(column := document.column.name):
                        values[column] = document.over_row(connection, {"id": found.id}, values[column])
                connection.execute(update(workspaces).where(workspaces.c.id == found.id).values(**values))
                write_audit_entries(
                    connection,
                    [build_audit_entry(by, "workspace.changed", found.id, {"workspace_id": found.id, **changes})],
                )
            rate = (changes.get(name, getattr(found, name)) for name in ("runs_per_minute", "runs_burst"))
            if tuple(rate) != (found.runs_per_minute, found.runs_burst):  # reset usage counted at the old rate
                connection.execute(delete(workspace_rates).where(workspace_rates.c.workspace_id == found.id))
            return _get_workspace(connection, found.id)

    def get_pool_workspaces(self, pool: str) -> list[WorkspaceId]:
        """Return the workspaces that a pool is reserved for. The list is empty if the pool is open to all."""
        with self._database.read() as connection:
            return sorted(connection.scalars(_POOL_WORKSPACES, {"pool": pool}))

    def reserve_pool(self, pool: str, workspace_ids: Collection[WorkspaceId], *, by: str) -> None:
        """Replace the workspaces that a pool is reserved for."""
        with self._transaction() as transaction:
            transaction.connection.execute(delete(pool_reservations).filter_by(pool=pool))
            for workspace_id in sorted(workspace_ids):
                transaction.insert_or_ignore(pool_reservations, pool=pool, workspace_id=workspace_id)
            entry = build_audit_entry(by, "pool.reserved", pool, {"workspaces": sorted(workspace_ids)})
            write_audit_entries(transaction.connection, [entry])

    def count_sessions_outside(self, pool: str, workspace_ids: Collection[WorkspaceId]) -> int:
        """Count the pool's open sessions that belong to other workspaces."""
        query = select(func.count()).select_from(sessions).filter_by(pool=pool, state="open")
        with self._database.read() as connection:
            return connection.execute(query.where(sessions.c.workspace_id.not_in(workspace_ids))).scalar_one()

    def create_key(
        self,
        key_id: KeyId,
        digest: str,
        *,
        name: str,
        workspace_id: WorkspaceId | None,
        scopes: frozenset[Scope],
        expires_at: datetime | None,
        person: str | None = None,
        sign_in: SignInKind | None = None,
        by: str = "system",
    ) -> ApiKey:
        """Create an API key from the SHA-256 digest of its secret.

        Raises:
            Conflict: If the ID or digest already exists.
            NotFound: If the workspace does not exist.
        """
        require_storable(name=name, by=by)
        with self._database.write() as connection:
            if workspace_id is not None:
                workspace_id = _get_workspace(connection, workspace_id).id
            taken = select(api_keys.c.id).where(or_(api_keys.c.digest == digest, api_keys.c.id == key_id))
            if connection.execute(taken).first() is not None:
                raise Conflict("the API key already exists")
            connection.execute(
                insert(api_keys).values(
                    id=key_id,
                    digest=digest,
                    name=name,
                    workspace_id=workspace_id,
                    scopes=sorted(scope.value for scope in scopes),
                    created_at=now(),
                    expires_at=expires_at,
                    person=person,
                    sign_in=sign_in,
                )
            )
            audit_data = {"name": name, "scopes": sorted(scope.value for scope in scopes), "workspace_id": workspace_id}
            if sign_in is not None:
                _delete_old_sign_ins(connection)
            action = "key.created" if sign_in is None else "person.signed_in"
            write_audit_entries(connection, [build_audit_entry(by, action, key_id, audit_data)])
            return _get_key(connection, key_id)

    def get_key_by_digest(self, digest: str) -> ApiKey | None:
        """Return the key with this digest, even if it is expired or revoked."""
        return self.get_keys_by_digest([digest]).get(digest)

    def get_keys_by_digest(self, digests: Collection[str]) -> Mapping[str, ApiKey]:
        if not digests:
            return {}
        statement = select(api_keys.c.digest, *pick_columns(api_keys, KEY_COLUMNS))
        with self._database.read() as connection:
            rows = connection.execute(statement.where(api_keys.c.digest.in_(digests)))
            return dict(decode_readable(lambda row: (row[0], api_key_from_row(row[1:])), rows))

    def list_keys(self, workspace_id: WorkspaceId | None) -> list[ApiKey]:
        """List the keys of one workspace or of all, oldest first. Sign-ins that have ended are left out."""
        statement = select(*pick_columns(api_keys, KEY_COLUMNS)).order_by(api_keys.c.created_at, api_keys.c.id)
        statement = statement.where(api_keys.c.sign_in.is_(None) | _IS_VALID)
        if workspace_id is not None:
            statement = statement.where(api_keys.c.workspace_id == workspace_id)
        with self._database.read() as connection:
            return decode_readable(api_key_from_row, connection.execute(statement))

    def revoke_key(self, key_id: KeyId, *, by: str = "system") -> ApiKey:
        """Revoke a key, or raise `NotFound`. Revoked keys stay listed, and revoking one again has no effect."""
        with self._database.write() as connection:
            statement = update(api_keys).where(api_keys.c.id == key_id, api_keys.c.revoked_at.is_(None))
            revoked = connection.execute(statement.values(revoked_at=now())).rowcount
            key = _get_key(connection, key_id)
            if revoked:
                audit_data = {"name": key.name, "workspace_id": key.workspace_id}
                write_audit_entries(connection, [build_audit_entry(by, "key.revoked", key_id, audit_data)])
            return key

    def revoke_person(self, person: str, workspace_id: WorkspaceId | None, *, keep_keys: bool, by: str) -> list[ApiKey]:
        require_storable(person=person, by=by)
        theirs = [api_keys.c.person == person]
        if workspace_id is not None:
            theirs.append(api_keys.c.workspace_id == workspace_id)
        statement = update(api_keys).where(*theirs, _IS_VALID).values(revoked_at=now())
        if keep_keys:
            statement = statement.where(api_keys.c.sign_in.is_not(None))
        with self._database.write() as connection:
            if connection.execute(select(api_keys.c.id).where(*theirs).limit(1)).first() is None:
                raise NotFound(f"'{person}' has no sign-ins or keys", hint="`oah key list` shows each key's person")
            rows = connection.execute(statement.returning(*pick_columns(api_keys, KEY_COLUMNS))).all()
            revoked = decode_readable(api_key_from_row, rows)
            for key in revoked:
                audit_data = {"name": key.name, "person": person, "workspace_id": key.workspace_id}
                write_audit_entries(connection, [build_audit_entry(by, "key.revoked", key.id, audit_data)])
            return revoked


def _delete_old_sign_ins(connection: Connection) -> None:
    cutoff = now_plus_us(-_KEEP_EXPIRED_SIGN_INS // MICROSECOND)
    connection.execute(delete(api_keys).where(api_keys.c.sign_in.is_not(None), api_keys.c.expires_at < cutoff))


def _get_workspace(connection: Connection, id_or_name: str) -> Workspace:
    row = connection.execute(_GET_WORKSPACE, {"id_or_name": id_or_name}).first()
    if row is None:
        raise NotFound(f"workspace '{id_or_name}' not found")
    return workspace_from_row(row)


def _get_key(connection: Connection, key_id: KeyId) -> ApiKey:
    row = connection.execute(select(*pick_columns(api_keys, KEY_COLUMNS)).where(api_keys.c.id == key_id)).first()
    if row is None:
        raise NotFound(f"key {key_id} not found")
    return api_key_from_row(row)
