"""Interfaces to the files that a worker prepares before a new session needs them.

`oah.core.policy.storage.spare_directories` defines the terms. No fault of a spare reaches a session, which then
builds its own files.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from oah.core.policy.storage.spare_directories import SeedUse, SpareKey

Proceed = Callable[[], None]
"""Called between the steps of a long operation. It may wait, and it raises to end the operation."""
BuildOutcome = Literal["built", "current", "not_stored", "no_space", "failed"]


class Abandoned(Exception):
    """The files that an operation is preparing are no longer wanted."""


@dataclass(frozen=True, slots=True)
class Seed:
    """A spare's checkout of a commit, which a new clone takes by renaming it. Its `.git` holds only the index."""

    path: Path
    commit: str


class Claim(Protocol):
    """The spare directory's checkout and cached setup that are reserved for one new session."""

    @property
    def seed(self) -> Seed | None:
        """The checkout, if there is a current spare."""

    def move_index(self, top: Path) -> None:
        """Move the spare's snapshot index to the clone at `top`, so that a snapshot need not read the files again."""

    def find_setup(self, entry: str, proceed: Proceed) -> Mapping[str, Path] | None:
        """Return the trees of a cache entry by name, if they were unpacked in advance."""

    def record(self, seed_use: SeedUse, entry: str | None, *, is_restored: bool) -> None:
        """Count the claim, and remember the cache entry that its session needed."""


class SpareDirectories(Protocol):
    """A worker's spare directories. Thread-safe, but only one thread may build."""

    def claim(self, key: SpareKey, *, may_cache: bool) -> AbstractContextManager[Claim]:
        """Hold a repository's spare, and give up the files that the block has not taken.

        Without a spare, the likely setup is unpacked in the background, unless `may_cache` is false.
        """

    def build(self, key: SpareKey, proceed: Proceed) -> BuildOutcome:
        """Build a repository's spare unless it has a current one. Raises only the errors of `proceed`."""

    def keep_only(self, keys: Collection[SpareKey]) -> bool:
        """Delete all other spares, and those of dead workers. Return whether nothing is left of them."""

    def release_space(self, *, force: bool = False) -> bool:
        """Delete all spares if a disk is filling up, or with `force`. Return whether there were any."""

    def close(self, *, may_linger: bool) -> None:
        """Give up all spares when the worker stops.

        With `may_linger`, the usual cleanup deletes them in steps. Otherwise, the next worker's `keep_only` does.
        """


class SpareCheckouts(Protocol):
    """Writes a spare's checkout with git. This contacts no server, and runs no hook or filter."""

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
        """Write a commit's files to `top`, whose parent is private. Raises AgentError or OSError.

        `history` is a `StoredHistory` for a commit that the cache lacks. `finish` may change the files' timestamps and
        owners before git records them.
        """
