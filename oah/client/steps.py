"""Report steps, progress and waits, and send input to waiting runs."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from oah.client.base import ClientBase, omit_none, quote_id, to_seconds
from oah.client.encoding import Ref
from oah.client.patience import get_budget
from oah.core import documents


class StepCalls(ClientBase):
    """Client methods for interacting with an active run."""

    def begin_step(
        self,
        run_id: Ref,
        name: str,
        *,
        kind: str = "step",
        timeout: timedelta | float | None = None,
        data: Mapping[str, Any] | None = None,
    ) -> documents.Step:
        """Record the start of a step.

        Args:
            run_id: ID of the run.
            name: Name of the step.
            kind: `tool`, `model` or `step`.
            timeout: Time after which the run ends with `step_timeout` or `model_timeout`. Defaults to the run's
                setting.
            data: JSON data to store with the step.

        Returns:
            The step, with the `number` to pass to `end_step`.

        Raises:
            Conflict: `run_not_active` if the run is not active.
        """
        body = omit_none(name=name, kind=kind, timeout_seconds=to_seconds(timeout), data=data)
        return self._fetch(documents.Step, "POST", _steps_path(run_id), body={"state": "started", **body}, once=True)

    def end_step(
        self, run_id: Ref, number: int, *, failed: bool = False, data: Mapping[str, Any] | None = None
    ) -> documents.Step:
        """Record the end of a step. Repeated calls keep the first outcome.

        Args:
            run_id: ID of the run.
            number: Step number from `begin_step`.
            failed: Whether the step failed.
            data: JSON data to store with the step.

        Returns:
            The finished step.
        """
        body = omit_none(number=number, failed=failed, data=data)
        return self._fetch(documents.Step, "POST", _steps_path(run_id), body={"state": "finished", **body})

    def report_progress(
        self, run_id: Ref, text: str | None = None, *, percent: float | None = None
    ) -> documents.ProgressReceipt:
        """Report progress and reset the run's idle timeout.

        Args:
            run_id: ID of the run.
            text: Description of the progress.
            percent: Percentage completed.

        Returns:
            The run's `status` and the `event` number, which is None if the event was rate-limited.
        """
        return self._fetch(
            documents.ProgressReceipt,
            "POST",
            f"/v1/runs/{quote_id(run_id)}/progress",
            body=omit_none(text=text, percent=percent),
        )

    def begin_wait(
        self,
        run_id: Ref,
        reason: str | None = None,
        *,
        timeout: timedelta | float | None = None,
        children: bool = False,
    ) -> documents.RunState:
        """Put a run into `waiting_tool` until it gets input or is resumed.

        Args:
            run_id: ID of the run.
            reason: Reason for the wait. Required unless `children` is true.
            timeout: Maximum duration of the wait, as seconds or a timedelta.
            children: Lend out the slot and wait for child runs. There is no wait if all have finished.

        Returns:
            The run's `id`, `session_id`, `status` and `attempt`.
        """
        body = omit_none(reason=reason, timeout_seconds=to_seconds(timeout), children=children or None)
        return self._fetch(documents.RunState, "POST", f"/v1/runs/{quote_id(run_id)}/wait", body=body)

    def resume_run(self, run_id: Ref) -> documents.RunState:
        """End a run's wait for a person or an external event.

        Args:
            run_id: ID of the run.

        Returns:
            The run's `id`, `session_id`, `status` and `attempt`.
        """
        return self._fetch(documents.RunState, "POST", f"/v1/runs/{quote_id(run_id)}/resume")

    def send_input(
        self, run_id: Ref, text: str, *, question: int | None = None, reason: str | None = None
    ) -> documents.InputReceipt:
        """Send input to a waiting run.

        An answer to the run's `question` is `accepted`, and the run resumes when a slot is free. Input for a wait that
        the run declared itself is typed immediately, and is `delivered` or `unverified`.

        Args:
            run_id: ID of the run.
            text: A choice's key or label, or free text where that is allowed.
            question: Number of the question, to avoid answering a different one.
            reason: With the answer `no` to a permission request, a text that tells the agent why.

        Returns:
            The run's `status`, the `delivery` result and the `question` number.

        Raises:
            InvalidRequest: `answer_unfit` if the text is not a valid answer. The hint lists the choices.
            Conflict: `run_not_waiting`, `question_over` or `already_answered`.
            Unavailable: `worker_silent` if the worker did not respond. No input was sent.
        """
        body = {"input": text, **omit_none(question=question, reason=reason or None)}
        # A question takes only one answer. A caller that waits for the run ignores the conflict that a repeat causes.
        once = question is None or get_budget() is None
        return self._fetch(documents.InputReceipt, "POST", f"/v1/runs/{quote_id(run_id)}/input", body=body, once=once)

    def steps(self, run_id: Ref) -> list[documents.Step]:
        """List a run's steps.

        Args:
            run_id: ID of the run.

        Returns:
            The steps in order, including system steps.
        """
        return self._list(_steps_path(run_id), {})


def _steps_path(run_id: Ref) -> str:
    return f"/v1/runs/{quote_id(run_id)}/steps"
