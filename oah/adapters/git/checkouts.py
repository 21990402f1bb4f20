"""Open a session's clone and its remote."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

from oah.adapters.git.cache import RepositoryCache, prune_caches
from oah.adapters.git.checkout_source import GitCheckoutSource
from oah.adapters.git.clone import GitClone
from oah.adapters.git.remote import GitRemote, require_allowed
from oah.adapters.git.transport import GitTransport
from oah.adapters.git.user_config import configure_home, read_user_config
from oah.adapters.homes.layout import resolve_path
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repository import GitRepository
from oah.core.model.session import Session
from oah.ports.homes import PreparedHome
from oah.ports.repositories import Progress, StoredHistory

_IDENTITY = re.compile(r"GIT_(AUTHOR|COMMITTER)_(NAME|EMAIL)|EMAIL")


@dataclass(frozen=True, slots=True, kw_only=True)
class GitCheckouts:
    """Implements `Checkouts`. `caches` must be hidden from agents, and `allowed` holds URL prefixes."""

    caches: Path
    allowed: tuple[str, ...]
    user: AgentUser
    search_path: str
    timeout: timedelta

    def open(
        self,
        session: Session,
        place: PreparedHome,
        repository: GitRepository,
        credential: Callable[[], str | None],
        progress: Progress,
        env: Mapping[str, str] | None = None,
        history: StoredHistory | None = None,
    ) -> tuple[GitClone, GitRemote]:
        """Return both ends. Raises `repository_forbidden` if the URL is not allowed."""
        require_allowed(repository.url, self.allowed)
        top, home = resolve_path(place.cwd), resolve_path(place.home)
        configure_home(home, read_user_config(self.search_path, Path("/")), self.user)
        remote = self._connect(session, repository, credential, progress, top=top, home=home, env=env, history=history)
        return remote.clone, remote

    def open_source(
        self, session: Session, repository: GitRepository, credential: Callable[[], str | None], progress: Progress
    ) -> GitCheckoutSource:
        """Return the source that replaces a damaged base. Raises `repository_forbidden` if the URL is not allowed."""
        require_allowed(repository.url, self.allowed)
        return GitCheckoutSource(
            connect=lambda top: self._connect(session, repository, credential, progress, top=top, home=top),
            base_commit=None if session.checkout is None else session.checkout.base_commit or None,
        )

    def _connect(
        self,
        session: Session,
        repository: GitRepository,
        credential: Callable[[], str | None],
        progress: Progress,
        *,
        top: Path,
        home: Path,
        env: Mapping[str, str] | None = None,
        history: StoredHistory | None = None,
    ) -> GitRemote:
        prune_caches(self.caches)
        private = self.caches.resolve() / session.workspace_id
        private.mkdir(mode=0o700, parents=True, exist_ok=True)
        git = GitTransport(
            repository=repository,
            credential=credential,
            progress=progress,
            private=private,
            search_path=self.search_path,
            stall=self.timeout,
        )
        clone = GitClone(
            top=top,
            home=home,
            branch=repository.branch_of(session.id),
            user=replace(self.user, offline="allowed_hosts" in session.options),
            search_path=self.search_path,
            timeout=self.timeout,
            identity={name: value for name, value in (env or {}).items() if _IDENTITY.fullmatch(name)},
        )
        cache = RepositoryCache(
            private / f"{hashlib.sha256(repository.url.encode()).hexdigest()[:32]}.git", git, history
        )
        return GitRemote(git=git, cache=cache, clone=clone, allowed=self.allowed)
