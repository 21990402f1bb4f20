"""Check out a commit in advance for a repository's next session. The result is part of a *spare directory*.

The git objects come from the worker's repository cache, or else from git packs in the blob store.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from oah.adapters.git.cache import locate_cache
from oah.adapters.git.command import OBJECT_ID
from oah.adapters.git.remote import require_allowed
from oah.adapters.git.transport import GitTransport
from oah.core.model.repositories.repository import GitRepository
from oah.core.policy.storage.spare_directories import SpareKey
from oah.errors import AgentError
from oah.files import trees
from oah.ports.repositories import StoredHistory
from oah.ports.spare_directories import Proceed

_SHA1_DIGITS = 40


@dataclass(frozen=True, slots=True)
class _SilentProgress:
    """Discards the progress output of work that belongs to no run. Implements `Progress`."""

    proceed: Proceed

    def show(self, text: str) -> None:
        """Discard the text."""

    def raise_if_stopped(self) -> None:
        self.proceed()


@dataclass(frozen=True, slots=True, kw_only=True)
class GitSpareCheckouts:
    """Checks out commits for future sessions, without contacting the git server. Implements `SpareCheckouts`.

    It reads the repository cache's objects without taking the cache's lock, so no session has to wait.
    """

    caches: Path
    allowed: tuple[str, ...]
    search_path: str

    def has_commit(self, key: SpareKey, commit: str, scratch: Path) -> bool:
        cache = locate_cache(self.caches, key.workspace_id, key.url)
        if not (cache.is_dir() and OBJECT_ID.fullmatch(commit)):
            return False
        git = self._open(key, scratch, lambda: None)
        return bool(git.query(cache, "rev-parse", "-q", "--verify", f"{commit}^{{commit}}"))

    def write(
        self,
        key: SpareKey,
        commit: str,
        top: Path,
        *,
        history: StoredHistory,
        finish: Callable[[], None],
        proceed: Proceed,
    ) -> None:
        """Write a commit's files to `top`, without LFS files and submodules.

        Those need a credential, so they are added when a session takes the spare.
        """
        require_allowed(key.url, self.allowed)
        if not OBJECT_ID.fullmatch(commit):
            raise AgentError("the stored checkout has an invalid commit", code="repository_failed")
        git, repository = self._open(key, top.parent, proceed), top.with_name("repository.git")
        algorithm = "sha1" if len(commit) == _SHA1_DIGITS else "sha256"
        git.local(top.parent, "init", "-q", "--bare", "--template=", f"--object-format={algorithm}", repository.name)
        if self.has_commit(key, commit, top.parent):
            objects = locate_cache(self.caches, key.workspace_id, key.url) / "objects"
            (repository / "objects/info/alternates").write_bytes(os.fsencode(objects))
        else:
            history(repository / "objects/pack")
        top.mkdir()
        places = (f"--git-dir={repository}", f"--work-tree={top}")
        proceed()
        git.local(top, *places, "read-tree", "--reset", "-u", commit)
        proceed()
        finish()
        git.local(top, *places, "update-index", "-q", "--refresh")
        (top / ".git").mkdir()
        (repository / "index").rename(top / ".git/index")
        trees.remove(repository)

    def _open(self, key: SpareKey, private: Path, proceed: Proceed) -> GitTransport:
        return GitTransport(
            repository=GitRepository(url=key.url),
            credential=lambda: None,
            progress=_SilentProgress(proceed),
            private=private,
            search_path=self.search_path,
            stall=timedelta(0),
        )
