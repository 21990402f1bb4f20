"""Store encrypted workspace secrets."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict

from sqlalchemy import Connection, delete, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.access import secrets
from oah.core.model.ids import WorkspaceId
from oah.errors import NotFound
from oah.ports.store.secrets import EncryptedSecret, SecretSummary

_ENCRYPTED = pick_columns(secrets, EncryptedSecret.__slots__)
_SUMMARY = pick_columns(secrets, SecretSummary.__slots__)


class SecretRepository(Repository):
    """Repository for encrypted secrets."""

    def put_secret(self, secret: EncryptedSecret, *, by: str) -> SecretSummary:
        """Create or replace a secret."""
        values = {**asdict(secret), "updated_at": now(), "updated_by": by}
        with self._transaction() as transaction:
            insert = transaction.upsert(secrets).values(**values, created_at=now())
            upsert = insert.on_conflict_do_update(index_elements=list(secrets.primary_key), set_=values)
            stored = SecretSummary(*transaction.connection.execute(upsert.returning(*_SUMMARY)).one())
            return _audit(transaction.connection, by, "secret.set", stored)

    def find_secret(self, workspace_id: WorkspaceId, name: str) -> EncryptedSecret | None:
        """Return a secret, or None if the workspace has none with this name."""
        with self._database.read() as connection:
            row = connection.execute(select(*_ENCRYPTED).filter_by(workspace_id=workspace_id, name=name)).first()
        return None if row is None else EncryptedSecret(*row)

    def list_secrets(self, workspace_id: WorkspaceId) -> list[SecretSummary]:
        """List a workspace's secrets by name."""
        query = select(*_SUMMARY).filter_by(workspace_id=workspace_id).order_by(secrets.c.name)
        with self._database.read() as connection:
            return [SecretSummary(*row) for row in connection.execute(query)]

    def delete_secret(self, workspace_id: WorkspaceId, name: str, *, by: str) -> SecretSummary:
        """Delete a secret, or raise `NotFound`."""
        statement = delete(secrets).filter_by(workspace_id=workspace_id, name=name).returning(*_SUMMARY)
        with self._database.write() as connection:
            row = connection.execute(statement).first()
            if row is None:
                raise NotFound(f"secret {name} not found")
            return _audit(connection, by, "secret.deleted", SecretSummary(*row))

    def reencrypt_secrets(self, convert: Callable[[EncryptedSecret], EncryptedSecret], *, by: str) -> int:
        """Replace every ciphertext in one transaction, and return their number."""
        with self._database.write() as connection:
            rows = connection.execute(select(*_ENCRYPTED).order_by(*secrets.primary_key).with_for_update()).all()
            for row in rows:
                statement = update(secrets).filter_by(workspace_id=row.workspace_id, name=row.name)
                connection.execute(statement.values(asdict(convert(EncryptedSecret(*row)))))
            write_audit_entries(connection, [build_audit_entry(by, "secret.reencrypted", "all", {"count": len(rows)})])
        return len(rows)


def _audit(connection: Connection, by: str, action: str, secret: SecretSummary) -> SecretSummary:
    write_audit_entries(connection, [build_audit_entry(by, action, secret.name, {"workspace_id": secret.workspace_id})])
    return secret
