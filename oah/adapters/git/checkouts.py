"""Open a session's clone and its remote."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

from oah.adapters.git.cache import RepositoryCache, locate_cache, prune_caches
from oah.adapters.git.checkout_source import GitCheckoutSource
from oah.adapters.git.clone.parts import GitClone
from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.mirrors import GitMirrors, format_url_rules
from oah.adapters.git.remote import GitRemote, require_allowed
from oah.adapters.git.support_files import VariableFiles
from oah.adapters.git.transport import GitTransport
from oah.adapters.git.user_config import configure_home, read_user_config, write_url_rules
from oah.adapters.homes.layout import resolve_path
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repositories.repository import GitRepository
from oah.core.model.sessions.session import Session
from oah.ports.homes import PreparedHome
from oah.ports.repositories import Credential, FilterVariables, Progress, StoredHistory

_IDENTITY = re.compile(r"GIT_(AUTHOR|COMMITTER)_(NAME|EMAIL)|EMAIL")


@dataclass(frozen=True, slots=True, kw_only=True)
class GitCheckouts:
    """Opens the clones and remotes of a worker's sessions. Implements `Checkouts`.

    `caches` is the directory of the repository caches, which must be hidden from agents. `allowed` holds the URL
    prefixes of the repositories that the worker may use.
    """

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
        reads: Sequence[GitRepository] = (),
        filter_variables: FilterVariables = dict,
    ) -> tuple[GitClone, GitRemote]:
        """Configure git in the session's home, and return the session's clone and its remote.

        Raises `repository_forbidden` if the URL is not allowed.
        """
        require_allowed(repository.url, self.allowed)
        top, home = resolve_path(place.cwd), resolve_path(place.home)
        write_url_rules(home, format_url_rules(reads, _find_tmp(place), own_url=repository.url), self.user)
        configure_home(home, read_user_config(self.search_path), self.user)
        remote = self._connect(
            session,
            repository,
            credential,
            progress,
            top=top,
            home=home,
            env=env,
            history=history,
            filter_variables=filter_variables,
        )
        return remote.clone, remote

    def open_support(
        self, session: Session, place: PreparedHome, progress: Progress
    ) -> tuple[VariableFiles, GitMirrors]:
        tmp, home = _find_tmp(place), resolve_path(place.home)

        def open_cache(repository: GitRepository, credential: Credential) -> RepositoryCache:
            require_allowed(repository.url, self.allowed)
            return self._open_cache(session, repository, credential, progress)

        run = self._open_shell(session, resolve_path(tmp), home).run
        run_in_clone = self._open_shell(session, resolve_path(place.cwd), home).run
        shell = VariableFiles(place=place, tmp=tmp, search_path=self.search_path, run=run, run_in_clone=run_in_clone)
        return shell, GitMirrors(tmp=tmp, run=run, open_cache=open_cache)

    def open_source(
        self, session: Session, repository: GitRepository, credential: Callable[[], str | None], progress: Progress
    ) -> GitCheckoutSource:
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
        filter_variables: FilterVariables = dict,
    ) -> GitRemote:
        prune_caches(self.caches)
        cache = self._open_cache(session, repository, credential, progress, history)
        identity = {name: value for name, value in (env or {}).items() if _IDENTITY.fullmatch(name)}
        shell = replace(
            self._open_shell(session, top, home),
            branch=repository.branch_of(session.id),
            identity=identity,
            filter_variables=filter_variables,
        )
        return GitRemote(git=cache.git, cache=cache, clone=GitClone(shell), allowed=self.allowed)

    def _open_shell(self, session: Session, top: Path, home: Path) -> CloneShell:
        user = replace(self.user, offline="allowed_hosts" in session.options)
        return CloneShell(top=top, home=home, branch="", user=user, search_path=self.search_path, timeout=self.timeout)

    def _open_cache(
        self,
        session: Session,
        repository: GitRepository,
        credential: Credential,
        progress: Progress,
        history: StoredHistory | None = None,
    ) -> RepositoryCache:
        path = locate_cache(self.caches, session.workspace_id, repository.url)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        git = GitTransport(
            repository=repository,
            credential=credential,
            progress=progress,
            private=path.parent,
            search_path=self.search_path,
            stall=self.timeout,
        )
        return RepositoryCache(path, git, history)


def _find_tmp(place: PreparedHome) -> str:
    assert place.tmp is not None  # a session with a repository cannot name its own `cwd`
    return place.tmp
