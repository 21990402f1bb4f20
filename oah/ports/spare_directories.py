"""Interfaces to spare directories, which a worker prepares so that a repository's next session starts quickly.

A *spare directory* holds an unused git checkout and a *cached setup*: the files that the repository's setup command
produced earlier, such as installed dependencies. A new session takes both by renaming them. A faulty spare directory
never fails a session, which then builds its own files. The rules are in `oah.core.policy.storage.spare_directories`.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from oah.core.policy.storage.spare_directories import SeedUse, SpareKey

Proceed = Callable[[], None]
"""Called between the steps of a long operation. It may wait, and it raises to end the operation."""
type BuildOutcome = Literal["built", "current", "not_stored", "no_space", "failed"]


class Abandoned(Exception):
    """The files that an operation is preparing are no longer wanted."""


@dataclass(frozen=True, slots=True)
class Seed:
    """A checkout of one commit, prepared in advance, which a new clone takes by renaming it.

    Its `.git` directory holds only the git index.
    """

    path: Path
    commit: str


class Claim(Protocol):
    """The files reserved for one new session: a prepared checkout, and the cached result of the setup command."""

    @property
    def seed(self) -> Seed | None:
        """The prepared checkout, or None if the repository had no up-to-date spare directory."""

    def move_index(self, top: Path) -> None:
        """Move the prepared checkout's snapshot index to the clone at `top`.

        That index lists the files that are already stored, so the session's next snapshot need not read them again.
        """

    def find_setup(self, entry: str, proceed: Proceed) -> Mapping[str, Path] | None:
        """Return the directories into which the setup cache's `entry` was unpacked in advance, or None if it was not.

        The result has one directory for the session's home and one for its working directory. If the entry is still
        being unpacked, this waits.
        """

    def record(self, seed_use: SeedUse, entry: str | None, *, is_restored: bool) -> None:
        """Count in a metric whether the session could use the prepared files.

        Also remember `entry`, the setup cache entry that the session needed, to predict the next session's entry.
        """


class SpareDirectories(Protocol):
    """A worker's spare directories: checkouts and setup results, prepared for each repository's next session.

    Thread-safe, but only one thread may call `build`.
    """

    def claim(self, key: SpareKey, *, may_cache: bool) -> AbstractContextManager[Claim]:
        """Reserve a repository's spare directory for a `with` block, and then discard the files that were not taken.

        If there is no spare directory, the setup cache entry that the session probably needs is unpacked in the
        background, unless `may_cache` is false.
        """

    def build(self, key: SpareKey, proceed: Proceed) -> BuildOutcome:
        """Prepare a spare directory for a repository's next session, unless an up-to-date one exists.

        Raises only the errors of `proceed`. Other failures are returned as the outcome.
        """

    def keep_only(self, keys: Collection[SpareKey]) -> bool:
        """Delete this worker's spare directories that are not in `keys`, and those that dead workers have left.

        Returns whether the deletion is complete.
        """

    def release_space(self, *, force: bool = False) -> bool:
        """Free disk space by deleting all spare directories, the checkouts prepared for future sessions.

        Without `force`, this happens only if a disk is filling up. `force` also aborts a build in progress. Returns
        whether any finished spare directory was discarded.
        """

    def close(self, *, may_linger: bool) -> None:
        """Discard all spare directories when the worker stops.

        The checkouts are deleted later, so that the worker exits quickly. With `may_linger`, the periodic cleanup of
        session directories deletes them in steps. Otherwise, the next worker's `keep_only` does.
        """


class SpareCheckouts(Protocol):
    """Checks out a commit with git for a future session. This contacts no server, and runs no hook or filter."""

    def has_commit(self, key: SpareKey, commit: str, scratch: Path) -> bool:
        """Return whether the worker's git cache has a commit."""

    def write(
        self,
        key: SpareKey,
        commit: str,
        top: Path,
        *,
        history: Callable[[Path], str],
        finish: Callable[[], None],
        proceed: Proceed,
    ) -> None:
        """Check out a commit into the directory `top`, whose parent is private. Raises AgentError or OSError.

        If the worker's git cache lacks the commit, `history` supplies the git packs, as `StoredHistory` describes.
        `finish` may change the files' timestamps and owners before git records them in its index.
        """
