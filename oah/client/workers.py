"""Inspect, cordon, drain and restart workers."""

import time
from collections.abc import Callable, Iterable
from datetime import timedelta

from oah.client.base import ClientBase, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref, id_of
from oah.client.transport import Json
from oah.core import documents
from oah.errors import Conflict

POLL_SECONDS = 0.5
MISSING_WORKER_SECONDS = 15.0
"""How long a busy worker must be missing before it counts as exited.

After a broker restart, all workers are missing until their next heartbeat.
"""


class WorkerCalls(ClientBase):
    """Client methods for workers and rollouts."""

    def workers(
        self, *, pool: str | None = None, host: str | None = None, state: str | None = None, limit: int | None = None
    ) -> list[documents.Worker]:
        """List live workers.

        Args:
            pool: Only include the workers of this pool.
            host: Only include the workers on this host.
            state: Only include workers that are `starting`, `idle`, `busy` or `stopping`.
            limit: Maximum number of workers. By default, all are returned.

        Returns:
            The latest report of each worker with a recent heartbeat.
        """
        return self._list("/v1/workers", {"pool": pool, "host": host, "state": state}, limit=limit)

    def worker(self, worker_id: Ref) -> documents.Worker:
        """Get a worker.

        Args:
            worker_id: ID or name of the worker.

        Returns:
            The worker's latest report.

        Raises:
            NotFound: If the worker does not exist.
        """
        return self._fetch(documents.Worker, "GET", f"/v1/workers/{quote_id(worker_id)}")

    def cordon(self, worker_id: Ref, *, for_seconds: float | None = None) -> documents.WorkerCommand:
        """Stop a worker from taking new runs, including after restarts under the same name.

        Args:
            worker_id: ID or name of the worker.
            for_seconds: Duration of the cordon. By default, it lasts until `uncordon`.

        Returns:
            The worker's `id` and `name`, and the accepted `command`.
        """
        return self._fetch(
            documents.WorkerCommand,
            "POST",
            f"/v1/workers/{quote_id(worker_id)}/cordon",
            body=omit_none(for_seconds=for_seconds) or None,
        )

    def cordons(self) -> list[documents.WorkerCordon]:
        """List cordons.

        Returns:
            All operator cordons, including those of workers that have exited.
        """
        return self._list("/v1/cordons", {})

    def uncordon(self, worker_id: Ref) -> documents.WorkerCommand:
        """Remove a worker's cordon, even if it has exited, and cancel any drain in progress.

        Args:
            worker_id: ID or name of the worker.

        Returns:
            The worker's `id` and `name`, and the accepted `command`.
        """
        return self._fetch(documents.WorkerCommand, "POST", f"/v1/workers/{quote_id(worker_id)}/uncordon")

    def drain(
        self, worker_id: Ref, *, deadline_seconds: float | None = None, then: str | None = None, stay: bool = False
    ) -> documents.WorkerCommand:
        """Ask a worker to finish its current runs and stop.

        Args:
            worker_id: ID or name of the worker.
            deadline_seconds: Time allowed for runs to finish. Defaults to the worker's setting.
            then: Action for unfinished runs at the deadline: `wait`, `requeue` or `fail`.
            stay: Keep the process running after it has drained.

        Returns:
            The worker's `id` and `name`, and the accepted `command`.
        """
        return self._fetch(
            documents.WorkerCommand,
            "POST",
            f"/v1/workers/{quote_id(worker_id)}/drain",
            body=_build_drain_body(deadline_seconds, then, stay=stay),
        )

    def wait_drained(self, worker_ids: Iterable[Ref], *, timeout: timedelta | float | None = None) -> None:
        """Wait until the workers have drained or exited.

        Args:
            worker_ids: IDs of the workers.
            timeout: Maximum wait, as seconds or a timedelta. Defaults to no limit.

        Raises:
            Conflict: `drain_taken_back` if a drain was cancelled.
            TimeoutError: If the timeout expires. The workers keep draining.
        """
        remaining, draining = set(map(id_of, worker_ids)), set[str]()
        seen: dict[str, tuple[float, documents.Worker]] = {}
        deadline = None if timeout is None else time.monotonic() + (to_seconds(timeout) or 0.0)
        while True:
            polled_at = time.monotonic()
            found = {worker["id"]: worker for worker in self.workers() if worker["id"] in remaining}
            seen |= {each: (polled_at, worker) for each, worker in found.items()}
            draining_now = {each for each, worker in found.items() if worker["draining"]}
            cancelled = sorted((draining - draining_now) & set(found))
            if cancelled:
                raise Conflict(f"the drain of {cancelled[0]} was cancelled", code="drain_taken_back")
            draining |= draining_now
            missed = {
                each
                for each, (last, worker) in seen.items()
                if _has_sessions(worker) and polled_at - last < MISSING_WORKER_SECONDS
            }
            remaining &= {each for each in found if each not in draining_now or _has_sessions(found[each])} | (
                missed - set(found)
            )
            if not remaining:
                return
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError(f"{len(remaining)} worker(s) still draining: {', '.join(sorted(remaining)[:5])}")
            self._api.sleep(POLL_SECONDS)

    def cordon_pool(self, pool: str, *, for_seconds: float | None = None) -> documents.PoolCommand:
        """Cordon every live worker in a pool.

        Args:
            pool: Name of the pool.
            for_seconds: Duration of the cordons. By default, they last until removed.

        Returns:
            The `pool` and the IDs of the affected `workers`.

        Raises:
            NotFound: If the pool has no live workers.
        """
        return self._fetch(
            documents.PoolCommand,
            "POST",
            f"/v1/pools/{quote_id(pool)}/cordon",
            body=omit_none(for_seconds=for_seconds) or None,
        )

    def uncordon_pool(self, pool: str) -> documents.PoolCommand:
        """Uncordon every worker in a pool.

        Args:
            pool: Name of the pool.

        Returns:
            The IDs of the affected live `workers` and the names of those that are `gone`.
        """
        return self._fetch(documents.PoolCommand, "POST", f"/v1/pools/{quote_id(pool)}/uncordon")

    def drain_pool(
        self, pool: str, *, deadline_seconds: float | None = None, then: str | None = None, stay: bool = False
    ) -> documents.PoolCommand:
        """Drain all workers in a pool at once.

        Args:
            pool: Name of the pool.
            deadline_seconds: Time allowed for runs to finish. Defaults to the worker's setting.
            then: Action for unfinished runs at the deadline: `wait`, `requeue` or `fail`.
            stay: Keep the processes running after they have drained.

        Returns:
            The `pool` and the IDs of the affected `workers`.
        """
        return self._fetch(
            documents.PoolCommand,
            "POST",
            f"/v1/pools/{quote_id(pool)}/drain",
            body=_build_drain_body(deadline_seconds, then, stay=stay),
        )

    def rollouts(self, *, limit: int | None = None, pool: str | None = None) -> list[documents.Rollout]:
        """List rollouts.

        Args:
            limit: Maximum number of results. Defaults to all.
            pool: Only include this pool.

        Returns:
            The rollouts, newest first.
        """
        return self._list("/v1/rollouts", {"pool": pool}, limit=limit)

    def rollout(self, rollout_id: Ref) -> documents.Rollout:
        """Get a rollout.

        Args:
            rollout_id: ID of the rollout.

        Returns:
            The rollout, with the stage of each worker.

        Raises:
            NotFound: If the rollout does not exist.
        """
        return self._fetch(documents.Rollout, "GET", f"/v1/rollouts/{quote_id(rollout_id)}")

    def restart_pool(
        self,
        pool: str,
        *,
        batch: int | None = None,
        deadline_seconds: float | None = None,
        then: str | None = None,
        settle_seconds: float | None = None,
        health_seconds: float | None = None,
        version: str | None = None,
        reason: str | None = None,
    ) -> documents.Rollout:
        """Start a rolling restart of a pool.

        Args:
            pool: Name of the pool.
            batch: Number of workers to restart at once. Defaults to 1.
            deadline_seconds: Time allowed for runs to finish. Defaults to the worker's setting.
            then: Action for unfinished runs at the deadline: `wait`, `requeue` or `fail`.
            settle_seconds: How long a successor must stay healthy. Defaults to 5.
            health_seconds: Maximum wait for a healthy successor. Defaults to 120.
            version: Version that the successors must run.
            reason: Reason to record with the rollout.

        Returns:
            The new rollout.

        Raises:
            NotFound: If the pool has no live workers.
            Conflict: `rollout_open` if the pool already has a rollout in progress.
        """
        body = omit_none(
            pool=pool,
            batch=batch,
            deadline_seconds=deadline_seconds,
            then=then,
            settle_seconds=settle_seconds,
            health_seconds=health_seconds,
            version=version,
            reason=reason,
        )
        return self._fetch(documents.Rollout, "POST", "/v1/rollouts", body=body, once=True)

    def abort_rollout(self, rollout_id: Ref) -> documents.Rollout:
        """Abort a rollout and return its draining workers to service.

        Args:
            rollout_id: ID of the rollout.

        Returns:
            The aborted rollout.

        Raises:
            NotFound: If the rollout does not exist.
            Conflict: `rollout_ended` if it has already finished.
        """
        return self._fetch(documents.Rollout, "POST", f"/v1/rollouts/{quote_id(rollout_id)}/abort")

    def wait_rollout(
        self,
        rollout_id: Ref,
        *,
        timeout: timedelta | float | None = None,
        on_progress: Callable[[documents.Rollout], None] = lambda _: None,
    ) -> documents.Rollout:
        """Wait for a rollout to finish.

        Args:
            rollout_id: ID of the rollout.
            timeout: Maximum wait, as seconds or a timedelta. Defaults to no limit.
            on_progress: Called with the rollout after each poll.

        Returns:
            The finished rollout.

        Raises:
            TimeoutError: If the timeout expires. The rollout continues.
        """
        deadline = None if timeout is None else time.monotonic() + (to_seconds(timeout) or 0.0)
        while True:
            found = self.rollout(rollout_id)
            on_progress(found)
            if found["state"] != "running":
                return found
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError(
                    f"rollout {found['id']} is still running: {found['done']} of {found['workers']} done"
                )
            self._api.sleep(POLL_SECONDS)


def _has_sessions(worker: documents.Worker) -> bool:
    return bool(worker["busy"] or worker["parked"])


def _build_drain_body(deadline_seconds: float | None, then: str | None, *, stay: bool) -> Json:
    return omit_none(deadline_seconds=deadline_seconds, then=then, stay=stay or None)
