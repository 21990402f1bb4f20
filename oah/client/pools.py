"""Inspect queues, pools and scaling decisions, and repair queues."""

from collections.abc import Iterator

from oah.client.base import ClientBase, omit_none, quote_id
from oah.client.encoding import Ref
from oah.core import documents


class PoolCalls(ClientBase):
    """Client methods for queues and pools."""

    def queue(self) -> documents.QueueHealth:
        """Get queue and worker health.

        Returns:
            The health snapshot, with camelCase field names.
        """
        return self._fetch(documents.QueueHealth, "GET", "/v1/queue")

    def pools(self) -> list[documents.Pool]:
        """List pools.

        Returns:
            The load and capacity of each pool that has work or workers.
        """
        return self._list("/v1/pools", {})

    def pool(self, name: str) -> documents.PoolDetail:
        """Get a pool.

        Args:
            name: Name of the pool.

        Returns:
            The pool with its `members` and recent scaling `decisions`.

        Raises:
            NotFound: If the pool does not exist.
        """
        return self._fetch(documents.PoolDetail, "GET", f"/v1/pools/{quote_id(name)}")

    def pool_metric(self, name: str) -> documents.PoolMetric:
        """Get a pool's load for an autoscaler.

        Args:
            name: Name of the pool.

        Returns:
            The metric, whose `value` is ready plus running work, plus blocked slots.

        Raises:
            Unavailable: If the value might be too low.
        """
        return self._fetch(documents.PoolMetric, "GET", f"/v1/pools/{quote_id(name)}/metric")

    def scale_decisions(self, *, pool: str | None = None, limit: int | None = None) -> list[documents.ScaleDecision]:
        """List scaling decisions.

        Args:
            pool: Only include this pool.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The decisions, newest first.
        """
        return self._list("/v1/controller/decisions", {"pool": pool}, limit=limit)

    def queue_session(self, session_id: Ref) -> documents.SessionDispatch:
        """Get a session's dispatch state.

        Args:
            session_id: ID of the session.

        Returns:
            Its `owner` in SQL and its placement in the `broker`.

        Raises:
            NotFound: If the session does not exist.
        """
        return self._fetch(documents.SessionDispatch, "GET", f"/v1/queue/sessions/{quote_id(session_id)}")

    def queue_faults(self) -> Iterator[documents.QueueScan]:
        """Scan for inconsistencies between SQL and the broker without repairing them.

        Yields:
            Each page of the scan, with its `faults`.
        """
        cursor: str | None = None
        while True:
            page = self._fetch(documents.QueueScan, "GET", "/v1/queue/faults", params={"cursor": cursor})
            yield page
            cursor = page["next_cursor"]
            if cursor is None:
                return

    def repair_queue(self, *, reconcile: bool = False) -> Iterator[documents.QueueScan]:
        """Repair inconsistencies between SQL and the broker as the result is iterated.

        Args:
            reconcile: Send every session with queued runs to the broker again.

        Yields:
            Each page of the scan, with its `faults` and the `repaired` sessions.

        Raises:
            Unavailable: While the queues are being rebuilt.
        """
        cursor: str | None = None
        while True:
            page = self._fetch(
                documents.QueueScan,
                "POST",
                "/v1/queue/repair",
                body=omit_none(cursor=cursor, reconcile=reconcile or None),
            )
            yield page
            cursor = page["next_cursor"]
            if cursor is None:
                return
