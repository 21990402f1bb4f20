"""Decide which directories a snapshot leaves out, which blobs are garbage, and when a disk needs space."""

import itertools
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta

from oah.core.model.storage.artifact import (
    blob_generation,
    is_checkpoint_key,
    is_legacy_archive_key,
    is_snapshot_key,
    snapshot_timestamp,
)
from oah.core.policy.fleet.pressure import Usage

HOME_CACHES = (
    "~/.cache", "~/.npm", "~/.bun/install/cache", "~/.config/*/node_modules", "~/.config/*/Cache", "~/.*.json.lock",
)  # fmt: skip
"""Download caches and lock files in an agent's home, which are always left out.

The patterns are tied to these paths, because a directory of the same name elsewhere may hold a user's work.
"""
HOME_SECRETS = ("~/.*/shell_snapshots",)
"""Copies of the environment, with its keys and secrets, that an agent keeps while it runs. They are never saved."""
REBUILDABLE_NAMES = frozenset(
    {"node_modules", ".venv", "__pycache__", ".tox", ".nox", ".next", ".nuxt", ".turbo", ".terraform", ".cache"}
)
_REBUILDABLE_PATHS = frozenset({
    "target", "build", "dist", "venv", "logs", "tmp", "go/pkg", "go/bin", ".cargo/registry", ".cargo/git", ".rustup",
    ".m2/repository", ".gradle/caches", ".gradle/wrapper", ".nuget/packages", ".nvm", ".pyenv", ".local/lib",
    ".local/share/pnpm", ".local/share/uv", ".bun", ".m2/wrapper", ".gradle/jdks", ".gradle/daemon", ".gradle/.tmp",
    ".ivy2/cache", ".sbt/boot", ".konan", ".yarn/berry", ".pnpm-store", ".gem/ruby", ".local/share/gem",
    ".bundle/cache", ".composer/cache", ".pub-cache", ".hex/packages", ".conda/pkgs", ".local/share/NuGet",
})  # fmt: skip
_AMBIGUOUS_PATHS = frozenset({"build", "dist", "logs", "tmp"})
_REBUILDABLE_MARKERS = ("CACHEDIR.TAG", "pyvenv.cfg")
_EVICTION_MARGIN = 0.2
_AMPLE_DISK_BYTES = 10 * 1024**3
_COLLECTION_SHARE = 8
_SAVES_PER_PROBE = 20
"""Listing the blobs of this many saves costs about as much as looking for one blob."""


def rebuildable_directory(path: str, *, is_directory: bool) -> str | None:
    """Return the directory that this entry identifies as build output or installed packages, if any."""
    parent, _, name = path.rpartition("/")
    if is_directory:
        known = name in REBUILDABLE_NAMES or path in _REBUILDABLE_PATHS
        return path if known and "/.git/" not in f"/{path}" else None
    return parent if parent and name in _REBUILDABLE_MARKERS else None


def may_contain_work(omitted: str) -> bool:
    """Return whether a directory that a snapshot left out has a name that people also use for their own files."""
    return omitted in _AMBIGUOUS_PATHS


def choose_omissions(rebuildable: Mapping[str, int], *, excess: int) -> list[str] | None:
    """Choose directories, largest first, that free `excess` bytes. Return None if all of them are not enough."""
    chosen: list[str] = []
    for path in sorted(rebuildable, key=lambda each: (-rebuildable[each], each)):
        if excess > 0 and not any(path.startswith(f"{parent}/") for parent in chosen):
            chosen.append(path)
            excess -= rebuildable[path]
    return chosen if excess <= 0 else None


def choose_beside(sizes: Mapping[str, int], kept: Collection[str], *, excess: int) -> list[str] | None:
    """Choose files and whole directories, largest first, that free `excess` bytes and hold no `kept` path.

    `sizes` has the size of each entry, without those below it. Returns None if the kept paths alone are too large.
    """
    protected = {*_list_prefixes(path) for path in kept}
    units: Counter[str] = Counter()
    for path, size in sizes.items():
        if path not in protected:
            units[next(each for each in _list_prefixes(path) if each not in protected)] += size
    return choose_omissions(units, excess=excess)


def _list_prefixes(path: str) -> Iterable[str]:
    return itertools.accumulate(path.split("/"), "{}/{}".format)


def prefers_probes(parent: str, *, blobs: int) -> bool:
    """Return whether looking for the `blobs` of a save's parent one by one is cheaper than listing the session's."""
    return blob_generation(parent) > _SAVES_PER_PROBE * blobs


def find_expired_snapshots(keys: Iterable[str], settled: str, *, now: float, window: timedelta) -> list[str]:
    """Return the snapshots before `settled` that a later one replaced more than `window` ago.

    A checkpoint does not count as a replacement. Garbage collection has to read every remaining snapshot, so nothing is
    returned until at least one in `_COLLECTION_SHARE` snapshots has expired.
    """
    history = sorted(key for key in keys if is_snapshot_key(key) and not is_checkpoint_key(key) and key <= settled)
    cutoff = now - window.total_seconds()
    expired = [key for key, successor in itertools.pairwise(history) if snapshot_timestamp(successor) <= cutoff]
    return expired if len(expired) * _COLLECTION_SHARE >= len(history) else []


def find_replaced_checkpoints(
    places: Mapping[str, str | None], *, here: str, now: float, window: timedelta | None
) -> list[str]:
    """Choose which of a session's older checkpoints to delete.

    `places` maps each checkpoint's key to the host that saved it, and `here` is this host. The last checkpoint of each
    other host is kept for `window`. When the session returns to that host, the host compares its files with that
    checkpoint. Without it, the host would report them as unsaved.
    """
    last = {place: key for key, place in sorted(places.items()) if place not in (here, None)}
    kept = {key for key in last.values() if window is None or snapshot_timestamp(key) > now - window.total_seconds()}
    return sorted(places.keys() - kept)


def find_related_blobs(keys: Collection[str], replaced: Sequence[str]) -> list[str]:
    """Return the other blobs that garbage collection must examine when it deletes the `replaced` checkpoints.

    These are the blobs written since the last ordinary snapshot before those checkpoints. An older snapshot cannot
    refer to any of them.
    """
    if not replaced:
        return []
    full = (blob_generation(key) for key in keys if is_snapshot_key(key) and not is_checkpoint_key(key))
    floor = max((each for each in full if each < blob_generation(replaced[0])), default=0)
    recent = (key for key in keys if blob_generation(key) > floor and not is_legacy_archive_key(key))
    return [key for key in recent if key not in replaced]


def find_garbage(keys: Iterable[str], referenced: Collection[str], settled: str) -> list[str]:
    """Return the packs and legacy tar archives that no snapshot needs.

    Blobs that are newer than the `settled` snapshot are kept, because a save in progress may have written them. The
    only other packs that such a save uses are those of a settled snapshot, which are `referenced`.
    """
    newest = blob_generation(settled)
    return [
        key for key in keys if not is_snapshot_key(key) and key not in referenced and blob_generation(key) <= newest
    ]


def needs_disk_space(usage: Usage, *, pressure: float) -> bool:
    """Return whether to evict directories. `pressure` is the disk usage at which runs stop, or 0 if they never do."""
    used, stop = usage.disk or 0, pressure or 1
    ample = (usage.disk_free or 0) >= _AMPLE_DISK_BYTES
    return used >= stop * (1 - _EVICTION_MARGIN / (4 if ample else 1))
