"""Record a run's steps, progress and waits, and send input to a waiting run.

Callers authenticate with a run key or an API key. Changes are committed to SQL; Redis event notifications are best
effort.
"""

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run, Step
from oah.core.model.runs.step import StepKind, StepOutcome
from oah.core.policy.access import admission
from oah.errors import Conflict, InDoubt, InvalidRequest, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.fleet.commands import InputDelivery
from oah.ports.store.runs.steps import NewStep, RunCaller, RunUpdateResult
from oah.ports.store.store import Store
from oah.services.runs import steer

MAX_NAME_BYTES = 200
MAX_REASON_BYTES = 2_000


@dataclass(frozen=True, slots=True)
class StepService:
    """Step operations for one caller and one run. Raises `InvalidRequest` and propagates store errors."""

    store: Store
    broker: Broker
    rules: admission.AdmissionRules
    inside: RunCaller

    def begin(self, kind: str, name: str, *, timeout: float | None, data: Mapping[str, Any]) -> Step:
        """Begin a step. `timeout` is in seconds; None uses the run's step timeout."""
        if kind not in (StepKind.TOOL, StepKind.MODEL, StepKind.STEP):
            raise InvalidRequest(f"'{kind}' is not a valid step kind", hint="tool, model or step")
        name = admission.validate_text(name, field_name="name", limit=MAX_NAME_BYTES, empty=False)
        limit = admission.validate_duration(timeout, field_name="timeout_seconds", rules=self.rules)
        step = NewStep(StepKind(kind), name, limit, self._validate_data(data))
        return self.store.steps.begin_step(self.inside, step)

    def end(self, number: int, *, failed: bool, data: Mapping[str, Any]) -> Step:
        """Mark a step as completed or failed."""
        outcome = StepOutcome.FAILED if failed else StepOutcome.COMPLETED
        return self.store.steps.end_step(self.inside, number, outcome, self._validate_data(data))

    def progress(self, text: str | None, percent: float | None) -> RunUpdateResult:
        """Record activity, with optional progress text and percentage."""
        if percent is not None and not 0 <= percent <= 100:
            raise InvalidRequest("percent must be 0 to 100")
        if text is not None:
            admission.validate_text(text, field_name="text", limit=MAX_REASON_BYTES)
        data = {name: value for name, value in (("text", text), ("percent", percent)) if value is not None}
        return self._publish_event(self.store.steps.record_progress(self.inside, data))

    def wait(self, reason: str, *, timeout: float | None, children: bool = False) -> RunUpdateResult:
        """Mark the run as waiting for a person or an external event.

        The run keeps its slot. If `children` is true, it waits for its child runs and frees the slot meanwhile.
        """
        reason = admission.validate_text(reason, field_name="reason", limit=MAX_REASON_BYTES, empty=False)
        limit = admission.validate_duration(timeout, field_name="timeout_seconds", rules=self.rules)
        update = self._publish_event(self.store.steps.wait_run(self.inside, reason, timeout=limit, children=children))
        if children and update.event_number and update.run.worker_id is not None:
            with contextlib.suppress(Unavailable):
                self.broker.notify_workers([update.run.worker_id], fail_fast=True)
        return update

    def resume(self) -> RunUpdateResult:
        """End the run's wait."""
        return self._publish_event(self.store.steps.resume_run(self.inside))

    def send_input(
        self, text: str, request: RunId, pause: Callable[[], object], *, tries: int
    ) -> tuple[Run, InputDelivery]:
        """Send input to a waiting run, and return the updated run and the delivery result.

        Polls for the result up to `tries` times, calling `pause` between polls. The input is not delivered if this
        raises `InvalidRequest`, `NotFound`, `Conflict` (`run_not_waiting`, `input_unsupported`) or `Unavailable`. After
        `InDoubt` it may have been delivered, and a retry could answer a different question.
        """
        admission.validate_run_input(text, self.rules)
        admission.validate_typed_text(text)
        owner = self.store.steps.send_input_command(self.inside, text, request_id=request)
        if owner is not None:
            with contextlib.suppress(Unavailable):
                self.broker.notify_workers([owner], fail_fast=True)
        try:
            delivery = self._wait_for_delivery(request, pause, tries)
            run = self.store.runs.get_run(self.inside.run_id, self.inside.workspace_id)
        except Unavailable as error:
            if error.code == steer.WORKER_SILENT:
                raise
            raise InDoubt(f"the input may have been delivered: {error.message}") from error
        if delivery is InputDelivery.MISSED:
            raise Conflict("the run is no longer waiting; the input was not delivered", code="run_not_waiting")
        if delivery is InputDelivery.UNSUPPORTED:
            raise Conflict("the run's agent does not accept input during a turn", code="input_unsupported")
        return run, delivery

    def _wait_for_delivery(self, request: RunId, pause: Callable[[], object], tries: int) -> InputDelivery:
        for _ in range(tries):
            found = steer.get_delivery(self.store.commands, request)
            if found is not None:
                return found
            pause()
        return steer.finalize_delivery(self.store.commands, request)

    def _publish_event(self, update: RunUpdateResult) -> RunUpdateResult:
        if update.event_number:
            with contextlib.suppress(Unavailable):
                self.broker.publish_event_hints([(update.run.session_id, update.event_number)])
        return update

    def _validate_data(self, data: Mapping[str, Any]) -> Mapping[str, Any]:
        return admission.validate_document(data, field_name="data", rules=self.rules)


INPUT_POLL_INTERVAL = timedelta(seconds=0.1)
"""Interval between polls for an input's delivery result. Inputs are rare enough for polling."""


def as_agent(inside: RunCaller) -> RunCaller:
    """Set the actor to "agent" if the caller used a run key."""
    return inside if inside.fence is None else replace(inside, by="agent")
