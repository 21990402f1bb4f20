"""Manage workspaces, API keys and secrets."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from oah.client.base import ClientBase, format_timestamp, omit_none, quote_id
from oah.client.encoding import Ref, id_of
from oah.core import documents


class AccessCalls(ClientBase):
    """Client methods for workspaces, API keys and secrets."""

    def workspaces(self) -> list[documents.Workspace]:
        """List workspaces.

        Returns:
            The workspaces that this key can access.
        """
        return self._list("/v1/workspaces", {})

    def workspace(self, id_or_name: Ref) -> documents.Workspace:
        """Get a workspace.

        Args:
            id_or_name: ID or name of the workspace.

        Returns:
            The workspace.

        Raises:
            NotFound: If the workspace does not exist.
        """
        return self._fetch(documents.Workspace, "GET", f"/v1/workspaces/{quote_id(id_or_name)}")

    def create_workspace(
        self,
        name: str,
        *,
        weight: int | None = None,
        max_active_runs: int | None = None,
        max_queued_runs: int | None = None,
        runs_per_minute: int | None = None,
        runs_burst: int | None = None,
        recovery_strategy: str | None = None,
        recovery_max_attempts: int | None = None,
    ) -> documents.Workspace:
        """Create a workspace.

        Args:
            name: Unique name of the workspace.
            weight: Relative share of capacity under load. Defaults to 1.
            max_active_runs: Maximum number of concurrent runs.
            max_queued_runs: Maximum number of queued runs.
            runs_per_minute: Rate limit for submits.
            runs_burst: Number of submits allowed at once. Defaults to one minute's worth.
            recovery_strategy: `fail`, `requeue_safe`, `requeue_running` or `requeue_all`, for interrupted runs.
            recovery_max_attempts: Maximum number of times that recovery requeues a run.

        Returns:
            The new workspace.

        Raises:
            Conflict: If the name is in use.
        """
        body = omit_none(
            name=name,
            weight=weight,
            max_active_runs=max_active_runs,
            max_queued_runs=max_queued_runs,
            runs_per_minute=runs_per_minute,
            runs_burst=runs_burst,
            recovery_strategy=recovery_strategy,
            recovery_max_attempts=recovery_max_attempts,
        )
        return self._fetch(documents.Workspace, "POST", "/v1/workspaces", body=body, once=True)

    def update_workspace(self, /, id_or_name: Ref, **changes: Any) -> documents.Workspace:
        """Update a workspace.

        Args:
            id_or_name: ID or name of the workspace.
            **changes: Any keyword option of `create_workspace`, `answers`, `worktree`, `allowed_hosts`,
                `idle_session_days`, or `defaults` with the fields of new sessions. None clears a setting.

        Returns:
            The updated workspace.
        """
        return self._fetch(documents.Workspace, "PATCH", f"/v1/workspaces/{quote_id(id_or_name)}", body=changes)

    def keys(self, *, workspace: Ref | None = None) -> list[documents.ApiKey]:
        """List API keys.

        Args:
            workspace: Only include this workspace, by name or ID.

        Returns:
            The keys without their secrets, including revoked keys.
        """
        return self._list("/v1/keys", {"workspace": workspace})

    def create_key(
        self,
        name: str,
        *,
        workspace: Ref | None = None,
        scopes: Iterable[str] = ("read", "run"),
        expires_at: datetime | None = None,
    ) -> documents.NewApiKey:
        """Create an API key.

        Args:
            name: Label for the key.
            workspace: Name or ID of the workspace to bind the key to.
            scopes: Any of `read`, `run`, `operate`, `manage` and `admin`.
            expires_at: Expiry time. By default, the key never expires.

        Returns:
            The key with its `secret`, which cannot be retrieved later.
        """
        body = omit_none(name=name, workspace=workspace, scopes=list(scopes), expires_at=format_timestamp(expires_at))
        return self._fetch(documents.NewApiKey, "POST", "/v1/keys", body=body, once=True)

    def revoke_key(self, key_id: Ref) -> documents.ApiKey:
        """Revoke an API key. All API processes reject it within two seconds.

        Args:
            key_id: ID of the key.

        Returns:
            The revoked key.
        """
        return self._fetch(documents.ApiKey, "DELETE", f"/v1/keys/{quote_id(key_id)}")

    def revoke_person(self, person: str, *, keep_keys: bool = False) -> list[documents.ApiKey]:
        """End a person's access. They can sign in again unless the identity provider has removed them.

        Args:
            person: The `person` of their keys, usually an email address.
            keep_keys: Revoke only the sign-ins, not the keys that the person created.

        Returns:
            The keys that were revoked.

        Raises:
            NotFound: If the person has no sign-ins or keys.
        """
        return list(self._request("POST", "/v1/keys:revoke", body={"person": person, "keep_keys": keep_keys})["items"])

    def set_secret(
        self, name: str, value: str, *, workspace: Ref | None = None, origin: str | None = None
    ) -> documents.Secret:
        """Create or replace a secret. Sessions that refer to it get the value with their next run.

        Args:
            name: Name by which sessions refer to the secret.
            value: Text of up to 64 KiB. It cannot be read back.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.
            origin: Keep the value from agents and send it only to this origin. If omitted, the secret keeps its origin.

        Returns:
            The secret without its value.

        Raises:
            Conflict: `secrets_key_missing` or `secrets_key_wrong` if the API lacks the encryption key.
        """
        path = f"/v1/secrets/{quote_id(name)}"
        body = {"value": value, **omit_none(origin=origin)}
        return self._fetch(documents.Secret, "PUT", path, body=body, params=omit_none(workspace=workspace))

    def secrets(self, *, workspace: Ref | None = None) -> list[documents.Secret]:
        """List a workspace's stored secrets.

        Args:
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The secrets without their values, by name.
        """
        return self._list("/v1/secrets", {"workspace": workspace})

    def delete_secret(self, name: str, *, workspace: Ref | None = None) -> documents.Secret:
        """Delete a secret.

        Args:
            name: Name of the secret.
            workspace: Workspace name or ID. Only needed with a key that can access all workspaces.

        Returns:
            The deleted secret without its value.
        """
        path = f"/v1/secrets/{quote_id(name)}"
        return self._fetch(documents.Secret, "DELETE", path, params=omit_none(workspace=workspace))

    def reencrypt_secrets(self) -> documents.Reencryption:
        """Encrypt the secrets of all workspaces with the first configured key.

        Returns:
            The number of secrets.
        """
        return self._fetch(documents.Reencryption, "POST", "/v1/secrets:reencrypt")

    def reserve_pool(self, pool: str, workspaces: Iterable[Ref]) -> documents.PoolReservation:
        """Let only some workspaces create sessions in a pool.

        Args:
            pool: Name of the pool.
            workspaces: Workspace names or IDs. An empty list opens the pool to all.

        Returns:
            The reservation.
        """
        body = {"workspaces": [workspaces] if isinstance(workspaces, str) else list(map(id_of, workspaces))}
        return self._fetch(documents.PoolReservation, "PUT", f"/v1/pools/{quote_id(pool)}/reservation", body=body)

    def pool_reservation(self, pool: str) -> documents.PoolReservation:
        """Get the workspaces that a pool is reserved for.

        Args:
            pool: Name of the pool.

        Returns:
            The reservation, which lists no workspaces if the pool is open to all.
        """
        return self._fetch(documents.PoolReservation, "GET", f"/v1/pools/{quote_id(pool)}/reservation")

    def identity(self) -> documents.Identity:
        """Describe this client's key.

        Returns:
            The key's name, workspace and scopes.
        """
        return self._fetch(documents.Identity, "GET", "/v1/identity")

    def create_login_code(self) -> documents.LoginCode:
        """Create a one-time code that signs a browser in to the console.

        Returns:
            The code, which grants this key's permissions.
        """
        return self._fetch(documents.LoginCode, "POST", "/v1/logins")
