"""The labels and metadata that tie a session or a run to an issue or a pull request."""

import re
from collections.abc import Mapping

from oah.core.model.runs.run import Run

LABEL = "oah"
"""The forge's label that starts work on an issue."""
LABEL_COLOR = "4f46e5"
LABEL_DESCRIPTION = "Ask OAH to resolve this issue"
MARKER_START = "<!-- oah:"
"""Starts the hidden marker in the first line of OAH's comments."""
WATCH_METADATA_KEY = "oah.watch"
"""Marks a run that the forge asked for. Its value says who asked, and where."""
REPOSITORY_LABEL = "oah.repository"
ISSUE_LABEL = "oah.issue"
"""The session label with the number of the issue that the session's pull request closes."""
REVIEW_LABEL = "oah.review"
"""The session label of a review, which is `automatic` or `requested`."""


def read_pull_request_number(url: str | None) -> int | None:
    """Return the number in a pull request's address."""
    number = (url or "").rstrip("/").rpartition("/")[2]
    return int(number) if number.isdecimal() else None


def read_requester(actor: str | None) -> str | None:
    """Return the login in an actor of the form `watch:REPOSITORY:LOGIN`."""
    parts = (actor or "").split(":")
    return parts[-1] if parts[0] == "watch" and len(parts) > 2 else None


def read_released_commit(run: Run) -> str | None:
    """Return the commit that a writer has released with a run. Any caller can set metadata, but not the actor."""
    record = run.metadata.get(WATCH_METADATA_KEY)
    return record.get("releases") if isinstance(record, dict) and read_requester(run.actor) else None


def is_explicit(run: Run) -> bool:
    """Return whether a writer's command or label has started a run. Release 0.11.0 recorded only the requests."""
    record = run.metadata.get(WATCH_METADATA_KEY)
    return isinstance(record, dict) and bool(record.get("explicit", record.get("requests")))


def reads_review_rules(run: Run) -> bool:
    """Return whether a run is a review that takes its rules from the trusted branch."""
    record = run.metadata.get(WATCH_METADATA_KEY)
    return isinstance(record, dict) and record.get("reads_rules") is True


def is_review(run: Run) -> bool:
    """Return whether a run reviews a pull request, also as a trial with rules of its own."""
    record = run.metadata.get(WATCH_METADATA_KEY)
    return isinstance(record, dict) and "reads_rules" in record


def read_last_reviewed(run: Run) -> str | None:
    """Return the commit that the review before this one has covered."""
    record = run.metadata.get(WATCH_METADATA_KEY)
    commit = record.get("last_reviewed") if isinstance(record, dict) else None
    return commit if isinstance(commit, str) and re.fullmatch(r"[0-9a-f]{40,64}", commit) else None


def read_issue_number(labels: Mapping[str, str]) -> int | None:
    """Return the issue that a session with these labels resolves."""
    number = labels.get(ISSUE_LABEL, "")
    return int(number) if re.fullmatch(r"[0-9]{1,18}", number) else None
