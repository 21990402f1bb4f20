"""Port for finding objects by part of their ID."""

from enum import StrEnum
from typing import Protocol

from oah.core.model.ids import WorkspaceId


class IdKind(StrEnum):
    """The kinds of object whose IDs can be abbreviated. Each value is the start of such an ID."""

    RUN = "run_"
    SESSION = "ses_"
    JOB = "job_"
    WEBHOOK = "wh_"
    ROLLOUT = "ro_"
    KEY = "key_"


class ShortIdStore(Protocol):
    """Lookup of abbreviated IDs."""

    def find_ids(
        self, kind: IdKind, workspace_id: WorkspaceId | None, *, prefix: str, suffix: str | None, limit: int
    ) -> list[str]:
        """Return IDs that start with `prefix` or end with `suffix`. Matching a suffix scans all IDs of the kind."""
        ...
