"""Decide which definitions a schedule may have if a webhook fires it. Outsiders write the deliveries' text."""

from collections.abc import Mapping
from typing import Any

from oah.core.model.runs.overlap import Overlap
from oah.core.specs.schedule import ON_WEBHOOK
from oah.errors import InvalidRequest


def validate_trigger(cron: str, overlap: Overlap, *, has_webhook: bool) -> None:
    """Raise `InvalidRequest` unless a schedule has either a time or a webhook, and a fitting overlap rule."""
    if cron == ON_WEBHOOK and not has_webhook:
        raise InvalidRequest(f"{ON_WEBHOOK} needs webhook.secret", hint="pass --webhook-secret NAME")
    if cron != ON_WEBHOOK and has_webhook:
        raise InvalidRequest(f"a schedule with a webhook needs the cron expression {ON_WEBHOOK}")
    if has_webhook and overlap is not Overlap.QUEUE:
        raise InvalidRequest(f"overlap={overlap} cannot be combined with {ON_WEBHOOK}, because deliveries queue")


def validate_template(template: Mapping[str, Any], session_id: str | None) -> None:
    """Raise `InvalidRequest` if a delivery's run could publish, or reach a session that the schedule did not create."""
    session = template.get("session") or {}
    if session_id is not None or not {"key", "update"}.isdisjoint(session):
        message = f"a {ON_WEBHOOK} schedule creates its own sessions, so it cannot name a session or a session key"
        raise InvalidRequest(message, hint="choose the conversation with --key-from")
    if template.get("change") or session.get("auto_publish") or template.get("run", {}).get("publish") is not None:
        raise InvalidRequest(
            f"a {ON_WEBHOOK} schedule cannot publish or run a change, because outsiders write its input",
            code="cannot_publish",
            hint="review the session's diff, and publish it yourself",
        )
