"""Keep a bare copy of each remote repository, per host and workspace."""

import contextlib
import hashlib
import os
import re
import tempfile
import time
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.transport import GitTransport
from oah.errors import AgentError
from oah.files import locks, trees
from oah.ports.repositories import StoredHistory

_UNUSED_SECONDS = 7 * 24 * 3600
_ABANDONED_SECONDS = 24 * 3600


def locate_cache(caches: Path, workspace_id: str, url: str) -> Path:
    """Return the resolved path of a repository's cache."""
    return caches.resolve() / workspace_id / f"{hashlib.sha256(url.encode()).hexdigest()[:32]}.git"


@dataclass(frozen=True, slots=True)
class RepositoryCache:
    """A bare repository with the server's branches and tags. Clones copy its objects, so it can be deleted."""

    path: Path
    git: GitTransport
    history: StoredHistory | None = None

    @contextlib.contextmanager
    def locked(self) -> Generator[None]:
        """Hold the cache's file lock, which excludes the other threads and workers on this host."""
        with self.path.with_suffix(".lock").open("w") as lock:
            while not locks.try_lock(lock):
                self.git.progress.raise_if_stopped()
                time.sleep(0.05)
            yield

    def update(self) -> None:
        """Fetch from the server if any of its refs has moved.

        Listing them also proves that the session's credential may read the cached data.
        """
        head = self.git.list_refs(self.git.repository.url)
        with self.locked():
            if self._has_refs(head):
                self.path.touch()
                return
            try:
                self._fetch(head, self.history)
            except AgentError as error:
                if error.code != "repository_failed":
                    raise
                trees.remove(self.path)  # A crash may have damaged it.
                self._fetch(head, None)

    def is_empty(self) -> bool:
        """Return whether the server has no branch and no tag."""
        return not self.git.local(self.path, "for-each-ref", "--count=1")

    def resolve(self, ref: str) -> str | None:
        """Return the commit that a ref names, or None."""
        return self.git.query(self.path, "rev-parse", "-q", "--verify", "--end-of-options", f"{ref}^{{commit}}") or None

    def resolve_or_fetch(self, ref: str) -> str:
        """Return the commit that a ref names, and fetch the ref if the cache lacks it.

        The ref may be on no branch, such as `refs/pull/7/head`. The caller must hold the cache's lock.
        """
        url = self.git.locate(self.git.repository.url)
        if commit := self.resolve(f"refs/heads/{ref}") or self.resolve(ref):
            return commit
        try:
            self.git.remote(self.path, "fetch", "--progress", "--", url, ref)
        except AgentError as error:
            if not re.search(r"find remote ref|not our ref|unadvertised|invalid refspec", error.message):
                raise
            missing = "commits on its default branch" if ref == "HEAD" else f"branch, tag or commit {ref}"
            raise AgentError(f"{url} has no {missing}", code="repository_ref_not_found") from None
        return self.git.local(self.path, "rev-parse", "FETCH_HEAD^{commit}")

    def read_file(self, commit: str, path: str, *, limit: int) -> bytes | None:
        """Return the content of the file at `path` in a commit, or None if there is no such file.

        At most `limit + 1` bytes are returned, so that the caller can detect a file that is too large.
        """
        name = f"{commit}:{path}"
        # Unlike a failed read, this answer cannot come from a fault of git or of the disk.
        found = self.git.local(self.path, "cat-file", "--batch-check", "--follow-symlinks", stdin=os.fsencode(name))
        if not (blob := re.fullmatch(r"(\w+) blob \d+", found)):
            return None
        with tempfile.TemporaryFile(dir=self.git.private) as content:
            self.git.local(self.path, "cat-file", "blob", blob[1], into=content)
            content.seek(0)
            return content.read(limit + 1)

    def _has_refs(self, listing: str) -> bool:
        """Return whether the cache's branches, tags and default branch are exactly those of the server's listing."""
        default = re.match(r"ref: (refs/heads/\S+)", listing)
        if default is None or not (self.path / "HEAD").exists():
            return False
        refs = re.findall(r"(?m)^(\w+)\t(refs/(?:heads|tags)/[^^\n]+)$", listing)
        on_server = {f"{'*' if ref == default[1] else ''}{commit} {ref}" for commit, ref in refs}
        # Asking for an object's type makes git fail if the cache has lost that object.
        line = "--format=%(if)%(HEAD)%(then)*%(end)%(if)%(objecttype)%(then)%(objectname)%(end) %(refname)"
        cached = self.git.query(self.path, "for-each-ref", line, "refs/heads", "refs/tags")
        return on_server == set(cached.split("\n"))

    def _seed(self, history: StoredHistory) -> None:
        """Fill a new cache with the git packs and refs that the blob store has for the repository.

        A fetch would pack the same history differently, so snapshots would store it again.
        """
        listing = history(self.path / "objects/pack").replace(" refs/remotes/origin/", " refs/heads/")
        if refs := re.findall(r"(?m)^(\w+) (refs/(?:heads|tags)/.+)", listing):
            updates = "".join(f"update {ref} {commit}\n" for commit, ref in refs)
            self.git.local(self.path, "update-ref", "--stdin", stdin=os.fsencode(updates))

    def _fetch(self, head: str, history: StoredHistory | None) -> None:
        self.path.mkdir(exist_ok=True)
        self.path.touch()
        for leftover in (
            *self.path.glob("*.lock"),
            *self.path.glob("refs/**/*.lock"),
            *self.path.glob("objects/pack/tmp_*"),
        ):
            leftover.unlink(missing_ok=True)
        if not (self.path / "HEAD").exists():
            algorithm = "sha256" if re.search(r"(?m)^[0-9a-f]{64}\t", head) else "sha1"
            self.git.local(self.path, "init", "-q", "--bare", "--template=", f"--object-format={algorithm}")
            if history is not None:
                self._seed(history)
        refs = ("+refs/heads/*:refs/heads/*", "+refs/tags/*:refs/tags/*")
        url = self.git.locate(self.git.repository.url)
        self.git.remote(self.path, "fetch", "--progress", "--prune", "--keep", "--", url, *refs)
        if default := re.match(r"ref: (refs/heads/\S+)", head):
            self.git.local(self.path, "symbolic-ref", "HEAD", default[1])
        elif self.is_empty():  # Only a clone learns the name of a default branch that has no commit.
            with tempfile.TemporaryDirectory(dir=self.git.private, prefix="tmp-") as name:
                options = ("-q", "--bare", "--template=")
                self.git.remote(Path(name), "-c", "init.defaultBranch=main", "clone", *options, "--", url, ".")
                self.git.local(self.path, "symbolic-ref", "HEAD", self.git.local(Path(name), "symbolic-ref", "HEAD"))


def prune_caches(root: Path) -> None:
    """Delete the caches that were not used for a week, and the temporary files of killed workers. Never raises."""
    for pattern, seconds in (("*/*.git", _UNUSED_SECONDS), ("*/tmp-*", _ABANDONED_SECONDS)):
        with contextlib.suppress(OSError):
            for path in root.glob(pattern):
                if time.time() - path.stat().st_mtime > seconds:
                    trees.remove(path)
