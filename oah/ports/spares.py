"""Interfaces to the files that a worker prepares before a new session needs them.

`oah.core.policy.storage.spares` defines the terms. No fault of a spare reaches a session, which then builds its own
files.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Literal, Protocol

from oah.core.policy.storage.spares import SpareKey

Proceed = Callable[[], None]
"""Called between the steps of a long operation. It may wait, and it raises to end the operation."""
BuildOutcome = Literal["built", "current", "not_stored", "no_space", "failed"]


class Abandoned(Exception):
    """The files that an operation is preparing are no longer wanted."""


class HeadStart(Protocol):
    """One new session's claim on prepared files. Its attempt's thread calls the methods in this order."""

    def take_checkout(self, into: Path, *, can_move: Callable[[str], bool]) -> bool:
        """Rename the spare's checkout to `into`, and return whether that was done. Its `.git` holds only the index.

        Call this once the server has accepted the session's credential. `can_move` gets the spare's commit. Without a
        spare, this starts to unpack the likely setup in the background.
        """

    def report_failure(self, problem: str) -> None:
        """Record that the session could not use the checkout that it took."""

    def take_setup(self, entry: str, into: Mapping[str, Path], proceed: Proceed) -> bool:
        """Rename the unpacked trees of this cache entry to the named paths, and return whether that was done."""

    def reject_setup(self) -> None:
        """Record that the session runs its setup, whatever it has taken."""

    def close(self) -> None:
        """Give up the files that were not taken. This can be repeated.

        Raises AgentError `home_unavailable` if they must be gone before the session's programs start, and are not.
        """


class Spares(Protocol):
    """A worker's spare directories. Thread-safe, but only one thread may build."""

    def open(self, key: SpareKey, top: Path, *, may_cache: bool, on_close: Callable[[], None]) -> HeadStart:
        """Return the claim of a new session that works in `top`. `may_cache` is false if no setup can be cached."""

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
