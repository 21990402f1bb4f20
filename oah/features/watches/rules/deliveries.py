"""Find the repository and the items that a forge's webhook delivery names.

A delivery only decides what is read sooner. Nothing in it is believed, so an unknown form costs only time.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.features.watches.model import Thread

_MAX_NUMBER = 2**53
_GITLAB_KINDS = {"issue": ItemKind.ISSUE, "work_item": ItemKind.ISSUE, "merge_request": ItemKind.PULL_REQUEST}
_COMMIT_PATHS = (
    "check_run.head_sha",
    "check_suite.head_sha",
    "workflow_run.head_sha",
    "workflow_job.head_sha",
    "object_attributes.sha",
    "sha",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """The repository, item, commit and branch that a webhook from a forge names.

    `project` is the forge's ID of the repository, and `branch` is the branch that was pushed to.
    """

    project: str | None = None
    item: ItemRef | None = None
    commit: str | None = None
    branch: str | None = None


def parse_delivery(body: bytes) -> Delivery:
    """Read a delivery of GitHub, Gitea, Forgejo or GitLab."""
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        return Delivery()
    project = _read_number(document, "repository.id", "project.id", "project_id")
    ref = _read_text(document, "ref") if _read_text(document, "after") else None
    return Delivery(
        project=None if project is None else str(project),
        item=_read_item(document),
        commit=_read_text(document, *_COMMIT_PATHS),
        branch=ref and ref.removeprefix("refs/heads/"),
    )


def list_named_items(delivery: Delivery, threads: Sequence[Thread]) -> list[ItemRef]:
    """Return the item that a delivery names, or else OAH's pull requests whose head is its commit."""
    if delivery.item is not None:
        return [delivery.item]
    return [each.ref for each in threads if each.is_surveyed and each.seen and each.seen.head == delivery.commit]


def needs_survey(delivery: Delivery, threads: Sequence[Thread]) -> bool:
    """Return whether a forge's webhook delivery requires checking all of OAH's pull requests in the repository.

    That is so after a push to the base branch of one of them, or after an unknown event. `threads` are the issues and
    pull requests that OAH follows there.
    """
    if delivery.item or delivery.commit:
        return False
    bases = (each.seen and each.seen.base for each in threads if each.is_surveyed)
    return delivery.branch is None or any(each in (None, delivery.branch) for each in bases)


def _read_item(document: Any) -> ItemRef | None:
    if number := _read_number(document, "pull_request.number", "merge_request.iid"):
        return ItemRef(ItemKind.PULL_REQUEST, number)
    if number := _read_number(document, "issue.number", "issue.iid"):
        return ItemRef(ItemKind.PULL_REQUEST if _read(document, "issue.pull_request") else ItemKind.ISSUE, number)
    kind = _GITLAB_KINDS.get(_read_text(document, "object_kind") or "")
    number = _read_number(document, "object_attributes.iid")
    return ItemRef(kind, number) if kind and number else None


def _read_number(document: Any, *paths: str) -> int | None:
    values = (_read(document, path) for path in paths)
    return next((each for each in values if type(each) is int and 0 < each < _MAX_NUMBER), None)


def _read_text(document: Any, *paths: str) -> str | None:
    values = (_read(document, path) for path in paths)
    return next((each for each in values if isinstance(each, str) and each), None)


def _read(document: Any, path: str) -> Any:
    for name in path.split("."):
        document = document.get(name) if isinstance(document, dict) else None
    return document
