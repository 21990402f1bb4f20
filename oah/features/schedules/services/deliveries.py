"""Receive the webhooks that fire schedules."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from oah.core.model.access.actor import of_schedule
from oah.core.model.access.secret_use import SecretUser
from oah.core.policy.webhooks.proofs import is_signed
from oah.errors import Conflict, LimitReached, NotFound, PayloadTooLarge, RequestError, Unauthorized, Unavailable
from oah.features.schedules.model import Firing, Schedule, Trigger
from oah.features.schedules.rules.deliveries import MAX_BODY_BYTES, read_delivery
from oah.features.schedules.services.definitions import MAX_UPDATE_ATTEMPTS, ScheduleService
from oah.features.schedules.services.scheduler import MAX_STORED_FIRINGS
from oah.features.schedules.sql.definitions import ScheduleRepository
from oah.features.schedules.sql.firings import FiringRepository
from oah.features.schedules.sql.records import DueRun, FireResult
from oah.ports.telemetry import Telemetry
from oah.services.access.secrets import WorkspaceSecrets


@dataclass(frozen=True, slots=True)
class DeliveryReceiver:
    """Verifies each delivery, and commits its outcome before the sender gets a response."""

    service: ScheduleService
    secrets: WorkspaceSecrets
    telemetry: Telemetry

    def __call__(self, schedule_id: str, headers: Mapping[str, str], body: bytes) -> Firing:
        """Record a delivery, and submit its run if it gets one.

        Raises `PayloadTooLarge` or `Unauthorized` without storing anything, and `Unavailable` if a retry can succeed.
        """
        if len(body) > MAX_BODY_BYTES:
            raise PayloadTooLarge(f"the body has {len(body)} bytes, the limit is {MAX_BODY_BYTES}")
        for _ in range(MAX_UPDATE_ATTEMPTS):
            schedule, webhook = self._verify(schedule_id, headers, body)
            with suppress(Conflict, NotFound):  # The schedule or its session has changed, so prepare the run again.
                result = self._record(schedule, webhook, body)
                break
        else:
            raise Unavailable("the schedule or its session keeps changing")
        [firing] = result.firings
        self.telemetry.count("oah_schedule_firings_total", outcome=str(firing.outcome))
        if result.accepted is not None:
            self.service.enqueue(result.accepted)
        if isinstance(result.refusal, LimitReached):  # More senders retry a 503 than a 429.
            raise Unavailable("the workspace cannot take another run now", code=result.refusal.code)
        return firing

    def _verify(self, schedule_id: str, headers: Mapping[str, str], body: bytes) -> tuple[Schedule, Trigger]:
        """Return the schedule at an address. An unknown caller learns neither that it exists nor about its secret."""
        with suppress(NotFound):
            schedule = self.service.store.open(ScheduleRepository).get_schedule(schedule_id, None)
            webhook = schedule.webhook if schedule.id == schedule_id else None
            if webhook is not None and is_signed(self._read_secret(schedule, webhook), headers, body):
                return schedule, webhook
        raise Unauthorized("the webhook has no valid token or signature for a schedule")

    def _read_secret(self, schedule: Schedule, webhook: Trigger) -> str:
        try:
            return self.secrets.read_proof(schedule.workspace_id, webhook.secret, SecretUser.SCHEDULE)
        except RequestError as error:  # The sender is not at fault, so it should retry.
            raise Unavailable("the webhook cannot be verified now") from error

    def _record(self, schedule: Schedule, webhook: Trigger, body: bytes) -> FireResult:
        delivery = read_delivery(schedule.name, webhook.key_from, body)
        due: DueRun | RequestError
        try:
            by = of_schedule(schedule.name)
            due = self.service.prepare_delivery(schedule.template, schedule.workspace_id, schedule.id, delivery, by=by)
        except RequestError as error:
            due = error
        firings = self.service.store.open(FiringRepository)
        return firings.deliver(schedule, delivery, due, limits=self.service.limits, keep=MAX_STORED_FIRINGS)
