"""Let an agent program interact with the run that it is executing."""

import os
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from types import TracebackType
from typing import Any
from uuid import UUID

from oah.client.client import Client, pop_session_arguments
from oah.client.encoding import Ref
from oah.client.mailboxes import MailboxCalls
from oah.core import documents
from oah.errors import InvalidRequest, OahError, RequestError
from oah.runtime.run_variables import read_run_variables

POLL_SECONDS = 0.5
"""Interval between checks of whether the run is still waiting for its children."""


class OwnRun:
    """The current run, for use inside an agent program.

    It is configured from `OAH_API_URL`, `OAH_RUN_KEY` and `OAH_RUN_ID`. Use it as a context manager::

        with OwnRun() as run:
            with run.step("bash", kind="tool", timeout=60):
                ...
            run.wait("May I push?")
            answer = input()
            review = run.submit("Review the change", idempotency_key="review")
            run.wait_for_children()
            print(run.client.result(review["id"])["output"])
            run.mail.send_message("team.reviews", "Change pushed")
    """

    def __init__(self, environment: Mapping[str, str] | None = None, *, timeout: float = 30.0) -> None:
        """Create a client for the current run.

        Args:
            environment: Variables to use instead of `os.environ`.
            timeout: Timeout of each request, in seconds.

        Raises:
            InvalidRequest: `not_inside_a_run` if a required variable is missing.
        """
        env = {**os.environ, **read_run_variables(os.environ)} if environment is None else environment
        try:
            url, key, self.run_id = env["OAH_API_URL"], env["OAH_RUN_KEY"], env["OAH_RUN_ID"]
        except KeyError as error:
            raise InvalidRequest(
                f"this is not inside a run: {error.args[0]} is not set", code="not_inside_a_run"
            ) from None
        self.client = Client(url, key, timeout=timeout)
        """Client that uses the run key, with access to this run, its children and mailboxes."""
        self.mail: MailboxCalls = self.client
        """The client's mailbox methods, limited to the session's workspace."""

    def __enter__(self) -> OwnRun:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections."""
        self.client.close()

    @contextmanager
    def step(
        self,
        name: str,
        *,
        kind: str = "step",
        timeout: timedelta | float | None = None,
        data: Mapping[str, Any] | None = None,
    ) -> Generator[dict[str, Any]]:
        """Record a block as a step. An exception marks the step as failed.

        Args:
            name: Name of the step.
            kind: `tool`, `model` or `step`.
            timeout: Maximum duration of the step, as seconds or a timedelta.
            data: JSON data to record at the start.

        Yields:
            A dict whose contents are recorded when the step ends.
        """
        number = self.client.begin_step(self.run_id, name, kind=kind, timeout=timeout, data=data)["number"]
        result_data: dict[str, Any] = {}
        try:
            yield result_data
        except BaseException:
            self.client.end_step(self.run_id, number, failed=True, data=result_data)
            raise
        self.client.end_step(self.run_id, number, data=result_data)

    def progress(self, text: str | None = None, *, percent: float | None = None) -> None:
        """Report progress and reset the idle timeout.

        Args:
            text: Description of the progress.
            percent: Percentage completed.
        """
        self.client.report_progress(self.run_id, text, percent=percent)

    def wait(self, reason: str, *, timeout: timedelta | float | None = None) -> None:
        """Mark the run as waiting for input, without blocking.

        Input sent with `Client.send_input` is typed into this program's terminal.

        Args:
            reason: Reason for the wait.
            timeout: Maximum duration of the wait, as seconds or a timedelta.
        """
        self.client.begin_wait(self.run_id, reason, timeout=timeout)

    def submit(
        self, text: str, *, session_id: Ref | None = None, idempotency_key: str | UUID | None = None, **more: Any
    ) -> documents.SubmitReceipt:
        """Submit a child run.

        Args:
            text: Input for the child.
            session_id: A session created with `run.client.create_session`. Defaults to a new session.
            idempotency_key: Lets a later attempt find the child that an earlier attempt submitted.
            **more: Options of `Client.submit`, and for a new session also those of `Client.create_session`. Pass the
                session's metadata as `session_metadata`.

        Returns:
            The accepted run, as from `Client.submit`.

        Raises:
            Forbidden: `child_agent` or `child_pool` if that agent or pool is not allowed.
            Conflict: `tree_too_deep`, `too_many_children`, `attempt_over` or `run_stopping`.
            LimitReached: `too_many_live_children`.
            InvalidRequest: If session options are combined with `session_id`.
        """
        session_options = pop_session_arguments(more)
        if session_id is not None and session_options:
            raise InvalidRequest(f"session_id cannot be combined with {', '.join(sorted(session_options))}")
        session = (
            self.client.create_session(**session_options, idempotency_key=idempotency_key)
            if session_id is None
            else session_id
        )
        try:
            return self.client.submit(session, text, idempotency_key=idempotency_key, **more)
        except RequestError:
            if session_id is None and idempotency_key is None:  # With a key, a repeated call reuses the session.
                with suppress(OahError):
                    self.client.close_session(session)
            raise

    def children(self) -> list[documents.ListedRun]:
        """List this run's children.

        Returns:
            The child runs from all attempts, newest first.
        """
        return self.client.runs()

    def wait_for_children(self, *, timeout: timedelta | float | None = None) -> None:
        """Lend out this run's slot, and block until all children have finished and it has a slot again.

        Args:
            timeout: Time after which this run ends with `wait_timeout`, as seconds or a timedelta.
        """
        while self.client.begin_wait(self.run_id, timeout=timeout, children=True)["status"] == "waiting_tool":
            time.sleep(POLL_SECONDS)

    def resume(self) -> None:
        """End the current wait without receiving input."""
        self.client.resume_run(self.run_id)
