"""Follow a repository on Gitea or Forgejo."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Any

from oah.adapters.forge.projects.api import checked, name_place, parse_time
from oah.adapters.forge.projects.hub import HubProject, read_labelling, read_revision
from oah.core.model.forge import Check, Comment, Item, Labelling, ProjectInfo, Revision

_SUBMITTED = ("APPROVED", "COMMENT", "REQUEST_CHANGES")
_DRAFT_PREFIXES = ("wip:", "[wip]")
_CLOCK_STEP = timedelta(seconds=1)


class GiteaProject(HubProject):
    """Implements `Project`."""

    status_field = "status"
    branch_field = "label"

    @checked
    def describe(self) -> ProjectInfo:
        """Describe the repository. Only its administrators can read other people's permissions."""
        found, now = self._api.read_repository()
        rights = found["permissions"]
        return ProjectInfo(
            id=str(found["id"]), now=now, may_write=bool(rights["push"]), sees_permissions=bool(rights["admin"])
        )

    def verify(self) -> None:
        """Read the token's account, which needs a scope of its own."""
        self._api.read_account()

    @checked
    def list_revisions(self, item: Item) -> list[Revision]:
        """Return the renames and the last update of any kind, because the API does not show edits of the description.

        That update is attributed to the author of the last event if their times match.
        """
        updated_at = parse_time(self._api.get(f"issues/{item.ref.number}")["updated_at"])
        events = sorted(self._api.pages(f"issues/{item.ref.number}/timeline"), key=lambda each: int(each["id"]))
        last = read_revision(events[-1], "user") if events else None
        editor = last.editor if last and abs(updated_at - last.created_at) <= _CLOCK_STEP else None
        renames = (read_revision(each, "user") for each in events if each["type"] == "change_title")
        return [*renames, Revision(updated_at, editor)]

    @checked
    def list_checks(self, revision: str) -> list[Check]:
        """Return the commit statuses, through which Gitea Actions report too."""
        return list(self._list_statuses(revision))

    def read_log(self, check: Check) -> str:
        """Return no log, because a commit status does not name its job."""
        return ""

    def _list_comments(self, number: int) -> Iterable[Any]:
        return list(self._api.get(f"issues/{number}/comments") or ())

    def _list_reviews(self, number: int) -> Iterator[Comment]:
        for review in self._api.pages(f"pulls/{number}/reviews"):
            if review["state"] not in _SUBMITTED:
                continue
            yield self._read_comment(review, review)
            path = f"pulls/{number}/reviews/{int(review['id'])}/comments"
            for each in self._api.get(path) if review["comments_count"] else ():
                if not each.get("resolver"):
                    place = name_place(each["path"], each["position"] or each["original_position"])
                    yield self._read_comment(each, review, place)

    def _find_labelling(self, number: int) -> Labelling | None:
        events = self._api.pages(f"issues/{number}/timeline")
        return read_labelling((each for each in events if each["type"] == "label" and each["body"] == "1"), "user")

    def _read_conflict(self, pull_request: Any) -> bool | None:
        """A draft is never mergeable, so its conflicts are unknown."""
        if pull_request["mergeable"]:
            return False
        is_draft = pull_request.get("draft") or pull_request["title"].casefold().startswith(_DRAFT_PREFIXES)
        return None if is_draft else True
