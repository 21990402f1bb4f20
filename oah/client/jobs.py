"""Requeue runs, manage maintenance jobs and read the audit log."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any

from oah.client.base import ClientBase, format_timestamp, omit_none, quote_id, to_seconds
from oah.client.transport import Json

TERMINAL_JOB_STATES = frozenset({"completed", "failed", "cancelled"})
POLL_SECONDS = 0.3


class JobCalls(ClientBase):
    """Client methods for requeues, maintenance jobs and the audit log."""

    def requeue(self, run_id: str, *, reason: str | None = None) -> Json:
        """Requeue a finished run.

        Args:
            run_id: ID of the run.
            reason: Reason to record in the audit log.

        Returns:
            The run's `id`, `session_id`, `status` and new `position`.

        Raises:
            Conflict: `run_requeue_invalid_status` if the run's status does not allow a requeue.
        """
        body = {"reason": reason} if reason is not None else None
        return self._request("POST", f"/v1/runs/{quote_id(run_id)}/requeue", body=body, once=True)

    def requeue_many(
        self,
        run_ids: Iterable[str] | None = None,
        *,
        filter: Json | None = None,  # noqa: A002 - the name of the field in the interface
        dry_run: bool = False,
        reason: str | None = None,
    ) -> Json:
        """Requeue finished runs by ID or by filter.

        The filter accepts `status` (one or several; by default `failed` and `timed_out`), `error_code`,
        `recovery_state`, `workspace`, `agent`, `session`, `created_after`, `since` and `until`. The last two apply to
        the end time. Times are aware datetimes or RFC 3339 strings.

        Args:
            run_ids: IDs of the runs.
            filter: Filter to use instead of `run_ids`.
            dry_run: Only return the `total` with a `sample` or the expected `items`.
            reason: Reason to record in the audit log.

        Returns:
            Results in `items` for up to 100 IDs, and otherwise a `job` to wait for.

        Raises:
            InvalidRequest: If the filter is invalid, or both or neither of `run_ids` and `filter` are given.
        """
        encoded_filter = None
        if filter is not None:
            encoded_filter = {
                name: format_timestamp(value) if isinstance(value, datetime) else value
                for name, value in filter.items()
            }
        ids = None if run_ids is None else list(run_ids)
        body = omit_none(run_ids=ids, filter=encoded_filter, dry_run=dry_run or None, reason=reason)
        return self._request("POST", "/v1/runs/requeue", body=body, once=True)

    def jobs(self, *, limit: int | None = None, **filters: Any) -> list[Json]:
        """List maintenance jobs.

        Args:
            limit: Maximum number of results. Defaults to all.
            **filters: `state` or `kind`.

        Returns:
            The jobs, newest first.
        """
        return self._list("/v1/jobs", filters, limit=limit)

    def job(self, job_id: str) -> Json:
        """Get a maintenance job.

        Args:
            job_id: ID of the job.

        Returns:
            The job, with its progress and outcome counts.

        Raises:
            NotFound: If the job does not exist.
        """
        return self._request("GET", f"/v1/jobs/{quote_id(job_id)}")

    def job_items(self, job_id: str, *, limit: int | None = None) -> list[Json]:
        """List a job's items.

        Args:
            job_id: ID of the job.
            limit: Maximum number of results. Defaults to all.

        Returns:
            The outcome of each item, in processing order.
        """
        return self._list(f"/v1/jobs/{quote_id(job_id)}/items", {}, limit=limit)

    def cancel_job(self, job_id: str) -> Json:
        """Cancel a job after its current chunk. Completed work is not undone.

        Args:
            job_id: ID of the job.

        Returns:
            The updated job.
        """
        return self._request("POST", f"/v1/jobs/{quote_id(job_id)}/cancel")

    def wait_job(
        self,
        job_id: str,
        *,
        timeout: timedelta | float | None = None,
        on_progress: Callable[[Json], None] = lambda _: None,
    ) -> Json:
        """Wait for a job to finish.

        Args:
            job_id: ID of the job.
            timeout: Maximum wait, as seconds or a timedelta. Defaults to no limit.
            on_progress: Called with the job after each poll.

        Returns:
            The finished job.

        Raises:
            TimeoutError: If the timeout expires. The job continues.
        """
        deadline = None if timeout is None else time.monotonic() + (to_seconds(timeout) or 0.0)
        while True:
            found = self.job(job_id)
            on_progress(found)
            if found["state"] in TERMINAL_JOB_STATES:
                return found
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError(f"job {job_id} is {found['state']}")
            time.sleep(POLL_SECONDS)

    def audit(self, *, since: datetime | None = None, limit: int | None = None, **filters: Any) -> list[Json]:
        """List audit records.

        Args:
            since: Only include records from this time on.
            limit: Maximum number of results. Defaults to all.
            **filters: `workspace`, `actor`, `subject` or `action`. The action `run.` matches all run actions.

        Returns:
            The records, newest first.
        """
        return self._list("/v1/audit", {**filters, "since": format_timestamp(since)}, limit=limit)
