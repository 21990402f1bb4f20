"""Reach the forges of a change's repositories from the API."""

import logging
from dataclasses import dataclass

from oah.core.model.changes.change import MemberKey
from oah.core.model.changes.task import Task
from oah.core.policy.runs.retry import PUBLISH_PACED
from oah.errors import AgentError, NotFound
from oah.features.watches.services.access import ForgeAccess
from oah.ports.repositories import Forge
from oah.ports.store.changes import ChangeStore, TaskStore
from oah.services.repositories.member_forge import MemberForge

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberForges:
    """Opens the forges of members outside a worker, with the stored repositories' tokens."""

    access: ForgeAccess
    forge: Forge
    changes: ChangeStore
    tasks: TaskStore

    def open(self, key: MemberKey) -> MemberForge:
        """Connect to a member's forge. Raises `AgentError`, or `NotFound` if the repository is no longer stored."""
        repository = self.access.get_repository(key.workspace_id, key.repository)
        token = self.access.read_credential(key.workspace_id, repository)
        if repository.app_id is not None:
            token = self.forge.authenticate_app(repository.web_address, repository.app_id, token)
        return MemberForge(
            key=key,
            repository=repository,
            token=token.strip().split(":", 1)[-1],
            forge=self.forge,
            changes=self.changes,
            tasks=self.tasks,
        )

    def refresh(self, task: Task) -> bool:
        """Read the state of a task's pull request from the forge, and return whether it has changed.

        A pull request that is merged, or that a watch already polls, is not read. Raises the errors of `open`.
        """
        known = task.pull_request
        if task.member is None or known is None or known.is_watched or known.state == "merged":
            return False
        forge = self.open(task.member.key)
        forge.reserve("read")
        return forge.refresh(known.url) != known.state

    def try_refresh(self, task: Task) -> bool:
        """Call `refresh`, but return False if this process cannot read from the forge.

        The worker then finds out whether the pull request has ended. A `publish_paced` error is still raised.
        """
        try:
            return self.refresh(task)
        except (AgentError, NotFound) as error:
            if error.code == PUBLISH_PACED:
                raise
            log.info("cannot read the state of a change's pull request: %s", error.message)
            return False
