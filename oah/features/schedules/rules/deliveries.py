"""Decide what a delivery does. A *delivery* is one request that a sender has posted to a schedule's address."""

import base64
import hashlib
import json
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, cast

from oah.core.model.ids import RunId
from oah.core.model.sessions.session import Session
from oah.core.options import WEBHOOK_SCHEDULE, Attachment, SessionOptions
from oah.core.parsing.json_paths import parse_selector
from oah.core.policy.access.admission import AdmissionRules
from oah.errors import Conflict, InvalidRequest
from oah.features.schedules.model import FiringOutcome, Schedule

MAX_BODY_BYTES = 512 * 1024
"""In base64, such a body fits in the default limit on a run's options."""
REPEAT_WINDOW = timedelta(hours=24)
"""How long after it has started a run an equal body starts nothing."""
LIMIT_WINDOW = timedelta(hours=1)
_MAX_KEY_LENGTH = 255
_KEY_DIGEST_LENGTH = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """A delivery's body. `key` names its conversation, if it has one, and `mismatch` says why it is ignored."""

    digest: str
    attachment: Attachment
    key: str | None = None
    mismatch: str | None = None


@dataclass(frozen=True, slots=True)
class RecentDeliveries:
    """The run that an equal body has started within `REPEAT_WINDOW`, and the number of runs within `LIMIT_WINDOW`."""

    equal: RunId | None
    runs: int


def read_delivery(name: str, key_from: str | None, body: bytes) -> Delivery:
    """Read a body for the schedule `name`. Only a selector requires the body to be JSON."""
    documents: list[Any] = []
    with suppress(ValueError, RecursionError):
        documents.append(json.loads(body))
    attachment = Attachment(name="event.json" if documents else "event.txt", data=base64.b64encode(body).decode())
    delivery = Delivery(digest=hashlib.sha256(body).hexdigest(), attachment=attachment)
    if not body.strip():
        return replace(delivery, mismatch="the body is empty")
    if (selector := parse_selector(key_from or "")) is None:
        return delivery
    if not documents:
        return replace(delivery, mismatch="the body is not JSON")
    with suppress(RecursionError):
        if (value := selector.extract(documents)) is not None:
            return replace(delivery, key=_build_key(name, value))
    return replace(delivery, mismatch=f"the body has no match for {key_from}")


def _build_key(name: str, value: str) -> str:
    """Return `name/value`. If that is not a valid session key, its end is a digest, so that it stays distinct."""
    key = f"{name}/{value}"
    if key.isprintable() and len(key) <= _MAX_KEY_LENGTH:
        return key
    digest = hashlib.sha256(value.encode(errors="surrogatepass")).hexdigest()[:_KEY_DIGEST_LENGTH]
    start = key[: _MAX_KEY_LENGTH - _KEY_DIGEST_LENGTH - 1]
    return "".join(each if each.isprintable() else " " for each in start) + f"~{digest}"


def find_obstacle(schedule: Schedule, delivery: Delivery, recent: RecentDeliveries) -> tuple[FiringOutcome, str] | None:
    """Return the outcome and the explanation of a delivery that gets no run, or None if it gets one."""
    assert schedule.webhook is not None  # only such a schedule has an address
    if delivery.mismatch is not None:
        return FiringOutcome.IGNORED, delivery.mismatch
    if recent.equal is not None:
        return FiringOutcome.REPEATED, f"an equal body has started {recent.equal}"
    if schedule.paused:
        return FiringOutcome.SKIPPED, "the schedule is paused"
    if recent.runs >= schedule.webhook.max_per_hour:
        return FiringOutcome.SKIPPED, f"the limit of {schedule.webhook.max_per_hour} run(s) per hour is reached"
    return None


def adopt_session(session: Session, schedule_id: str) -> Session:
    """Mark an unsaved session as the schedule's own. It does not publish, even if the workspace's defaults say so."""
    options = {name: value for name, value in session.options.items() if name != "auto_publish"}
    return replace(session, options=cast(SessionOptions, {**options, WEBHOOK_SCHEDULE: schedule_id}))


def require_recipient(session: Session, schedule_id: str, rules: AdmissionRules) -> None:
    """Raise `Conflict` (`session_key_taken`) or `InvalidRequest` unless a session may get the schedule's deliveries."""
    if session.options.get(WEBHOOK_SCHEDULE) != schedule_id:
        message = f"the delivery's key names session {session.id}, which this schedule did not create; close it"
        raise Conflict(message, code="session_key_taken")
    if session.lane.profile not in rules.providers:
        raise InvalidRequest(
            f"the agent '{session.lane.profile}' is not known to have a model, so it cannot take an outsider's text",
            code="option_unsupported",
            hint="choose a coding agent whose profile the API has",
        )
