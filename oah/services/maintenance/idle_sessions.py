"""Close the idle sessions that hold no work, so that retention can delete their files."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import WorkspaceId
from oah.core.model.session import Session
from oah.core.policy.maintenance.idle_sessions import (
    REF_FILES,
    IdleSession,
    KeepReason,
    find_use,
    find_work,
    has_other_commits,
)
from oah.errors import Conflict, OahError
from oah.ports.repositories import Forge
from oah.ports.secrets import Secrets, require_secret
from oah.ports.store.repositories import RepositoryStore
from oah.ports.store.session_storage import SessionStorageStore
from oah.ports.workdir import Snapshots
from oah.services.repositories.definitions import read_repository

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class IdleSessionCloser:
    """`allowed` holds the URL prefixes of the repositories whose forges this process may contact."""

    sessions: SessionStorageStore
    repositories: RepositoryStore
    snapshots: Snapshots
    secrets: Secrets
    forge: Forge
    allowed: tuple[str, ...]

    def close(
        self,
        age: timedelta,
        *,
        workspace_id: WorkspaceId | None = None,
        discard_work: bool = False,
        dry_run: bool = False,
    ) -> Iterator[tuple[IdleSession, KeepReason | None]]:
        """Yield each session that has been idle for `age`, with the reason if it stays open. Raises Unavailable."""
        for idle in self.sessions.find_idle(age, workspace_id):
            reason = find_use(idle)
            if reason is None and not discard_work:
                reason = self._find_work(idle)
            reason = reason or self._check_pull_request(idle.session)
            if reason is None and not dry_run:
                reason = self._close(idle)
            yield idle, reason

    def _close(self, idle: IdleSession) -> KeepReason | None:
        if not self.sessions.close_unchanged(idle):
            return KeepReason.BUSY
        log.info("closed session %s, which has been idle since %s", idle.session.id, idle.activity.last_at.date())
        return None

    def _find_work(self, idle: IdleSession) -> KeepReason | None:
        reason = find_work(idle)
        if reason is None and self._has_other_commits(idle.session):
            return KeepReason.UNPUBLISHED
        return None if reason is KeepReason.FILES and self._is_empty(idle.session) else reason

    def _has_other_commits(self, session: Session) -> bool:
        if session.repository is None or session.checkout is None:  # A worktree's branches outlive its session.
            return False
        try:
            files = self.snapshots.read_files(session, REF_FILES)
        except (Conflict, ValueError) as error:
            log.warning("session %s stays open, because its branches cannot be read: %s", session.id, error)
            return True
        return has_other_commits({path: content.decode(errors="surrogateescape") for path, content in files.items()})

    def _is_empty(self, session: Session) -> bool:
        try:
            directory = self.snapshots.open(session)
            return directory is not None and not directory.entries("")
        except (OahError, ValueError):
            return False

    def _check_pull_request(self, session: Session) -> KeepReason | None:
        url = None if session.checkout is None else session.checkout.pull_request_url
        if url is None:
            return None
        repository = read_repository(self.repositories, session)
        if repository is None or repository.token_secret is None or not repository.address.is_below(self.allowed):
            return KeepReason.UNKNOWN_PULL_REQUEST
        try:
            token = require_secret(self.secrets, repository.token_secret, session.workspace_id)
            if repository.app_id is not None:
                token = self.forge.authenticate_app(repository.web_address, repository.app_id, token)
            state = self.forge.read(repository.web_address, token.strip().split(":", 1)[-1], url)
        except OahError as error:
            log.warning("session %s stays open, because %s cannot be read: %s", session.id, url, error)
            return KeepReason.UNKNOWN_PULL_REQUEST
        return KeepReason.PULL_REQUEST if state.status == "open" else None
