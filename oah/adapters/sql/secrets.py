"""Store encrypted workspace secrets.

A secret is a row of `secrets`, or of `bound_secrets` if it has an origin. It has both rows if a release up to 0.3.0 has
set it since it was bound. The first then has the newer value, and the origin of the second still applies.
"""

from collections.abc import Callable, Collection
from dataclasses import fields
from typing import Any

from sqlalchemy import Connection, Table, Text, delete, literal, select, union_all, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.access import bound_secrets, secrets
from oah.adapters.sql.schema.fleet import schedules
from oah.adapters.sql.schema.maintenance import webhooks
from oah.adapters.sql.schema.runs import workspaces
from oah.core.model.access.secret_use import SecretUse, SecretUser
from oah.core.model.ids import WorkspaceId
from oah.core.parsing.masking import looks_like_token
from oah.errors import Conflict, NotFound
from oah.ports.store.access.secrets import EncryptedSecret, SecretSummary


class SecretRepository(Repository):
    """Repository for encrypted secrets. Implements `SecretStore`, which documents the methods."""

    def put_secret(self, secret: EncryptedSecret, *, by: str, signing_value: str | None = None) -> SecretSummary:
        key = {"workspace_id": secret.workspace_id, "name": secret.name}
        values = {"key_id": secret.key_id, "ciphertext": secret.ciphertext, "updated_at": now(), "updated_by": by}
        with self._transaction() as transaction:
            connection = transaction.connection
            earlier = _lock_secret(connection, secret.workspace_id, secret.name)
            table, origin = secrets, secret.origin or (earlier and earlier.origin)
            if origin:
                connection.execute(delete(secrets).filter_by(**key))
                table, values = bound_secrets, {**values, "origin": origin}
            created_at = now() if earlier is None else earlier.created_at
            insert = transaction.upsert(table).values(**key, **values, created_at=created_at)
            connection.execute(insert.on_conflict_do_update(index_elements=list(key), set_=values))
            if signing_value is not None:
                signers = update(webhooks).filter_by(workspace_id=secret.workspace_id, secret_name=secret.name)
                connection.execute(signers.values(secret=signing_value))
            [stored] = _read(connection, SecretSummary, **key)
            return _audit(connection, by, "secret.set", stored)

    def find_secret(self, workspace_id: WorkspaceId, name: str) -> EncryptedSecret | None:
        """Return a secret, or None if the workspace has none with this name."""
        with self._database.read() as connection:
            return next(iter(_read(connection, EncryptedSecret, workspace_id=workspace_id, name=name)), None)

    def list_secrets(self, workspace_id: WorkspaceId) -> list[SecretSummary]:
        """List a workspace's secrets by name."""
        with self._database.read() as connection:
            return _read(connection, SecretSummary, workspace_id=workspace_id)

    def list_uses(self, workspace_id: WorkspaceId, names: Collection[str]) -> list[SecretUse]:
        if not names:
            return []
        with self._database.read() as connection:
            return _list_uses(connection, workspace_id, names)

    def delete_secret(self, workspace_id: WorkspaceId, name: str, *, by: str) -> SecretSummary:
        """Delete a secret, or raise `NotFound`, or `Conflict` (`secret_in_use`)."""
        with self._database.write() as connection:
            stored = _lock_secret(connection, workspace_id, name)
            if stored is None:
                raise NotFound("the secret was not found" if looks_like_token(name) else f"secret {name} not found")
            if uses := _list_uses(connection, workspace_id, [name]):
                message = f"secret {name} is used by {', '.join(map(str, uses))}"
                raise Conflict(message, code="secret_in_use", hint="give each another secret, or set a new value")
            for table in (secrets, bound_secrets):
                connection.execute(delete(table).filter_by(workspace_id=workspace_id, name=name))
            return _audit(connection, by, "secret.deleted", stored)

    def reencrypt_secrets(self, convert: Callable[[EncryptedSecret], EncryptedSecret], *, by: str) -> int:
        with self._database.write() as connection:
            count = sum(_reencrypt(connection, table, convert) for table in (secrets, bound_secrets))
            write_audit_entries(connection, [build_audit_entry(by, "secret.reencrypted", "all", {"count": count})])
        return count


def _lock_secret(connection: Connection, workspace_id: WorkspaceId, name: str) -> SecretSummary | None:
    """Read a secret under its workspace's lock, so that a concurrent change cannot miss a new origin."""
    connection.execute(select(workspaces.c.id).filter_by(id=workspace_id).with_for_update(key_share=True))
    return next(iter(_read(connection, SecretSummary, workspace_id=workspace_id, name=name)), None)


def _list_uses(connection: Connection, workspace_id: WorkspaceId, names: Collection[str]) -> list[SecretUse]:
    columns = {
        SecretUser.SCHEDULE: (schedules.c.webhook_secret, schedules.c.name),
        SecretUser.WEBHOOK: (webhooks.c.secret_name, webhooks.c.id),
    }
    queries = (
        select(secret, literal(user.value), owner).filter_by(workspace_id=workspace_id).where(secret.in_(names))
        for user, (secret, owner) in columns.items()
    )
    rows = sorted(map(tuple, connection.execute(union_all(*queries))))
    return [SecretUse(secret, SecretUser(user), owner) for secret, user, owner in rows]


def _read[Record: (EncryptedSecret, SecretSummary)](
    connection: Connection, record: type[Record], **key: str
) -> list[Record]:
    """Read the matching secrets from the tables of plain and of bound secrets.

    One statement reads both tables, so a secret that is moving between them is seen exactly once.
    """
    names = [field.name for field in fields(record) if field.name != "origin"]
    plain = select(*(secrets.c[name] for name in names), literal(None, Text).label("origin")).filter_by(**key)
    bound = select(*(bound_secrets.c[name] for name in names), bound_secrets.c.origin).filter_by(**key)
    found: dict[str, dict[str, Any]] = {}
    for row in connection.execute(union_all(plain, bound).order_by("name")):
        values = row._asdict()
        if (other := found.get(row.name)) is not None:
            values = {**(other if row.origin else values), "origin": row.origin or other["origin"]}
        found[row.name] = values
    return [record(**values) for values in found.values()]


def _reencrypt(connection: Connection, table: Table, convert: Callable[[EncryptedSecret], EncryptedSecret]) -> int:
    query = select(table.c.workspace_id, table.c.name, table.c.key_id, table.c.ciphertext)
    rows = connection.execute(query.order_by(*table.primary_key).with_for_update()).all()
    for row in rows:
        secret = convert(EncryptedSecret(*row))
        statement = update(table).filter_by(workspace_id=row.workspace_id, name=row.name)
        connection.execute(statement.values(key_id=secret.key_id, ciphertext=secret.ciphertext))
    return len(rows)


def _audit(connection: Connection, by: str, action: str, secret: SecretSummary) -> SecretSummary:
    data = {"workspace_id": secret.workspace_id, **({"origin": secret.origin} if secret.origin else {})}
    write_audit_entries(connection, [build_audit_entry(by, action, secret.name, data)])
    return secret
