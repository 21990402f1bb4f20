"""Decide which spare directories a worker keeps, and which cached setup each of them holds.

A *spare* is a checkout and an unpacked setup that no session has touched. A new session takes both by renaming them.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Literal

from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.storage.setup_cache import choose_entry
from oah.core.policy.storage.snapshots import needs_disk_space

type SeedUse = Literal["used", "missing", "outdated", "failed"]
"""Whether a new session used a spare's checkout, or else the reason why it did not."""

MAX_SPARES = 4
MAX_IDLE = timedelta(hours=24)
"""A repository without a new session for this long loses its spare."""
_DISK_MARGIN = 0.05
"""Spares are deleted this fraction below the disk threshold, so that they never cause an idle session's eviction."""


@dataclass(frozen=True, slots=True)
class SpareKey:
    """The sessions that may claim a spare. `name` is that of their stored repository, if they have one."""

    workspace_id: str
    url: str
    name: str | None = None


@dataclass(frozen=True, slots=True)
class SetupChoice:
    """The cached setup that a session or a spare uses.

    `entry` is its name, or None if it uses none. `known` names all of the repository's entries at that time.
    """

    entry: str | None = None
    known: frozenset[str] = frozenset()


def guess_entry(entries: Collection[str], last: SetupChoice, *, now: float) -> str | None:
    """Predict which cached setup a repository's next session will need, so that a spare can unpack it in advance.

    An entry that was saved since the last session comes first, then the entry that this session used, and then the
    newest one. The result is None if no entry is usable, or if none is new and the last session used none.

    `entries` names the repository's cached setups, and `last` is the last session's choice among them.
    """
    if newest := choose_entry(set(entries) - last.known, now=now):
        return newest
    if last.entry is None:
        return None
    return choose_entry({last.entry}.intersection(entries), now=now) or choose_entry(entries, now=now)


def is_outdated(held: SetupChoice, entries: Collection[str]) -> bool:
    """Return whether a setup was cached after a spare was built.

    That setup's output is newer than the spare's source files, so build tools would wrongly consider it up to date.
    """
    return not held.known.issuperset(entries)


def classify_claim(seed_use: SeedUse, *, held: str | None, needed: str | None, is_restored: bool) -> str:
    """Return how much of a spare a new session could use.

    `held` is the cached setup in the spare, and `needed` is the one that the session requires.
    """
    has_setup = held == needed and (needed is None or is_restored)
    return "checkout_only" if seed_use == "used" and not has_setup else seed_use


def choose_recent(used_at: Mapping[SpareKey, float], *, now: float) -> list[SpareKey]:
    """Return the repositories that get a spare on a shared worker, the most recently used first."""
    recent = (key for key, at in used_at.items() if now - at < MAX_IDLE.total_seconds())
    return sorted(recent, key=used_at.__getitem__, reverse=True)[:MAX_SPARES]


def choose_most_served(newest_first: Sequence[SpareKey]) -> list[SpareKey]:
    """Return the repository that a fresh pod prepares, if its pool has served any. The more recent one wins a tie."""
    return [key for key, _ in Counter(newest_first).most_common(1)]


def find_size_limit(disk_bytes: int, *, single_use: bool) -> int:
    """Return the bytes that all spares of a worker may take. A pod's only session would need that space anyway."""
    return disk_bytes // (2 if single_use else 4)


def has_room(usage: Usage, *, pressure: float, adding: int = 0) -> bool:
    """Return whether a disk may keep its spares and `adding` more bytes. See `needs_disk_space` for `pressure`."""
    if adding and usage.disk is not None and usage.disk_free is not None:
        if adding >= usage.disk_free:
            return False
        used = usage.disk + (1 - usage.disk) * adding / usage.disk_free
        usage = replace(usage, disk=used, disk_free=usage.disk_free - adding)
    return not needs_disk_space(usage, pressure=(pressure or 1) * (1 - _DISK_MARGIN))
