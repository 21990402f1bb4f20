"""Manage pauses and concurrency caps."""

from oah.client.base import ClientBase, omit_none, quote_id
from oah.core import documents


class PauseCalls(ClientBase):
    """Client methods for pauses and concurrency caps."""

    def pauses(self) -> list[documents.Pause]:
        """List pauses.

        Returns:
            The pauses visible to this key, excluding paused sessions.
        """
        return self._list("/v1/pauses", {})

    def pause(self, kind: str, name: str | None = None, *, reason: str | None = None) -> documents.Pause:
        """Stop starting runs in a group. Active runs continue.

        Args:
            kind: `workspace`, `pool`, `profile` or `all`.
            name: Name of the workspace, pool or profile.
            reason: Reason to show for the waiting runs.

        Returns:
            The pause.

        Raises:
            NotFound: If the workspace does not exist.
            Forbidden: If the key may not pause this group.
        """
        return self._fetch(documents.Pause, "POST", "/v1/pauses", body=omit_none(kind=kind, name=name, reason=reason))

    def resume(self, kind: str, name: str | None = None) -> documents.Resumption:
        """Resume a paused group.

        Args:
            kind: `workspace`, `pool`, `profile` or `all`.
            name: Name of the workspace, pool or profile.

        Returns:
            The group's `kind` and `name`, and whether it `was_paused`.
        """
        return self._fetch(documents.Resumption, "POST", "/v1/pauses/resume", body=omit_none(kind=kind, name=name))

    def close_breaker(self, breaker_id: str) -> documents.ClosedBreaker:
        """Close a circuit breaker, so that its runs start without waiting for a trial.

        Args:
            breaker_id: The ID from a problem, or from a run's wait reason.

        Returns:
            The breaker's `id`.

        Raises:
            NotFound: If the breaker is not open.
        """
        return self._fetch(documents.ClosedBreaker, "DELETE", f"/v1/breakers/{quote_id(breaker_id)}")

    def release_suspects(self, pool: str | None = None) -> documents.ReleasedSuspects:
        """Let the recovered runs that are kept apart share workers again.

        If one of them crashes its worker after all, the other runs there lose a recovery attempt.

        Args:
            pool: Name of a pool, or None for all pools.

        Returns:
            The number of `runs` that were suspects.
        """
        return self._fetch(documents.ReleasedSuspects, "POST", "/v1/suspects/release", params=omit_none(pool=pool))

    def caps(self) -> list[documents.Cap]:
        """List concurrency caps.

        Returns:
            The profile and global caps, or an empty list for a key bound to one workspace.
        """
        return self._list("/v1/caps", {})

    def set_cap(self, kind: str, name: str | None = None, *, max_active_runs: int | None) -> documents.Cap:
        """Set a profile or global concurrency cap. For a workspace, use `update_workspace`.

        Args:
            kind: `profile` or `all`.
            name: Name of the profile.
            max_active_runs: Maximum number of runs that hold a slot, or None to remove the cap.

        Returns:
            The updated cap.
        """
        return self._fetch(
            documents.Cap,
            "PUT",
            "/v1/caps",
            body={**omit_none(kind=kind, name=name), "max_active_runs": max_active_runs},
        )
