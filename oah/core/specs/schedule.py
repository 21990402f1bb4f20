"""The fields of a schedule."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from oah.core.model.runs.overlap import Overlap
from oah.core.parsing.json_paths import parse_selector
from oah.core.specs.base import Body
from oah.core.specs.repository import SecretName
from oah.core.specs.run import ScheduledRun
from oah.core.specs.session import ScheduledSession

ON_WEBHOOK = "@webhook"
"""The cron expression of a schedule that a webhook fires."""
CRON = "Five cron fields, six with seconds first, or `@webhook`."
CHANGE = "Name of a change to run. The name of the session's repository is then a list of patterns, with commas."
_KEY = re.compile(r"[\w@][\w@:/-]*")
_SELECTOR_FORM = "expected keys with dots and without list indexes, such as `issue.key` or `id if action=opened`"


def _validate_selector(text: str) -> str:
    """Refuse the syntax of other query languages, which would be read as keys or values that never match."""
    selector = parse_selector(text)
    if selector is None or text != text.strip() or not text.isprintable():
        raise ValueError(_SELECTOR_FORM)
    for key in (*selector.path, *(key for each in selector.conditions for key in each.path)):
        if key.isdigit() or not _KEY.fullmatch(key):
            raise ValueError(_SELECTOR_FORM)
    for value in (each.value for each in selector.conditions):
        if (
            value.startswith(("=", "~", " ", '"', "'"))
            or value.endswith((" ", " and"))
            or "=" in value.partition(" ")[2]
        ):
            raise ValueError("write each condition as PATH=VALUE without quotes or spaces, and join them with `and`")
    return text


class WebhookTrigger(Body):
    """The webhook that fires a schedule."""

    secret: SecretName = Field(description="Name of the stored secret with which the sender proves itself.")
    key_from: Annotated[str, Field(max_length=500), AfterValidator(_validate_selector)] | None = Field(
        default=None, description="Selector of the value in the body that names the conversation, such as `groupKey`."
    )
    max_per_hour: int = Field(default=10, ge=1, le=1_000, description="Limit on the runs within any hour.")


class ScheduleSpec(Body):
    """A schedule. Set either `session_id` to reuse one session, or `session` for a new or a keyed one."""

    cron: str = Field(max_length=200, description=CRON)
    timezone: str = Field(default="UTC", max_length=100, description="IANA time zone.")
    overlap: Overlap = Field(default=Overlap.SKIP, description="Action if the previous run is unfinished.")
    session_id: str | None = Field(default=None, description="Existing session to submit to.")
    session: ScheduledSession | None = Field(
        default=None, description="Template for a new session per run, or a key with its settings."
    )
    change: str | None = Field(default=None, description=CHANGE)
    run: ScheduledRun = Field(description="Template for each run.")
    webhook: WebhookTrigger | None = Field(default=None, description="Required if `cron` is `@webhook`.")
    paused: bool = Field(default=False, description="Whether the schedule is paused.")

    @property
    def effective_overlap(self) -> Overlap:
        """The requested rule, or its default. Deliveries queue."""
        return Overlap.QUEUE if self.webhook and "overlap" not in self.model_fields_set else self.overlap
