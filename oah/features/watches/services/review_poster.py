"""Post a review with its findings on the diff, or as one comment if that is not possible."""

import logging

from oah.core.model.forges.forge import Item
from oah.core.model.forges.review import ReviewDraft
from oah.errors import AgentError
from oah.features.watches.rules import findings
from oah.features.watches.rules.requests import mark
from oah.features.watches.services.observer import Observer
from oah.ports.forge_projects import Project
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)


def post_review(project: Project, observer: Observer, key: str, draft: ReviewDraft, telemetry: Telemetry) -> str | None:
    """Post a review, or else return the text of the comment that replaces it. Raises `AgentError`."""
    item = observer.item
    try:
        text = observer.attempt("comments on lines", lambda: _post_on_diff(project, item, key, draft))
    except AgentError as error:
        if error.code == "repository_unreachable":
            raise
        log.warning("%s: a review's findings are only in its summary: %s", item.url, error.message)
        telemetry.count("oah_watch_reviews_unplaced_total")
        text = findings.write_whole(draft)
    return None if text is None else mark(key, text)


def _post_on_diff(project: Project, item: Item, key: str, draft: ReviewDraft) -> str | None:
    """Post a review that has findings on the diff. For any other review, return the text of its comment."""
    is_outdated = item.head != draft.commit
    if is_outdated or not draft.findings:
        return findings.write_whole(draft, is_outdated=is_outdated)
    diffs = project.read_diff(item.ref, draft.commit)
    if diffs is None:
        return findings.write_whole(draft, is_outdated=True)
    placed = findings.place(draft, key, item, diffs)
    if not placed.comments:
        return placed.summary
    if not project.post_review(item.ref, draft.commit, mark(key, placed.summary), placed.comments):
        raise AgentError("the forge refused the comments on lines", code="pull_request_failed")
    return None
