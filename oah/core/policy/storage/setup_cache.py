"""Decide which files are the result of a setup, how its cache entry is named, and when entries expire.

An entry is a directory of blobs, `setups/REPOSITORY/KEY/TIMESTAMP-NONCE`, beside the sessions' snapshots. Each save has
its own entry, so workers need no lock.
"""

import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from datetime import timedelta

ROOT = "setups"
MAX_AGE = timedelta(days=7)
RECORD = "record"
"""Name of the blob that describes an entry. It is written last, so an entry without it is incomplete."""
RESTORED = "restored from the cache"
"""The output of a `setup` step that has used an entry."""
SAVED_IN_GIT = (".git/hooks/", ".git/info/")
"""The parts of `.git` whose new files belong to a result."""
_DISPENSABLE_IN_GIT = re.compile(r"\.git/(hooks|info|branches|refs(/.*)?|oah-[^/]*|[A-Z_]+|packed-refs|gc\.\w+)")
"""The other entries of `.git` that a later session does not need. A changed ref is found by other means."""
_MAX_AGE_SECONDS = MAX_AGE.total_seconds()
_ENTRIES_PER_REPOSITORY = 10


def name_repository(workspace_id: str, url: str) -> str:
    """Return the directory of all entries of a workspace's repository."""
    return f"{ROOT}/{_digest([workspace_id, url])}"


def name_key(workspace_id: str, url: str, conditions: object) -> str:
    """Return the cache key, which is also the directory of its entries.

    `conditions` is JSON data that describes everything on which the setup's result depends.
    """
    return f"{name_repository(workspace_id, url)}/{_digest(conditions)}"


def name_entry(key: str, *, now: float, nonce: str) -> str:
    """Name a new entry."""
    return f"{key}/{round(now * 1000)}-{nonce}"


def choose_entry(entries: Iterable[str], *, now: float) -> str | None:
    """Return the newest entry, unless it is too old."""
    return max((each for each in entries if now - _saved_at(each) < _MAX_AGE_SECONDS), key=_saved_at, default=None)


def is_newer(entry: str, *, than_ns: int | None) -> bool:
    """Return whether an entry was saved after a timestamp."""
    return than_ns is not None and _saved_at(entry) * 10**9 > than_ns


def has_moved(recorded: Mapping[str, str], current: Mapping[str, str]) -> bool:
    """Return whether a setup might get other files from a repository that it has read. Both arguments map refs.

    A new tag can satisfy a version range, but a new or deleted branch changes nothing that the setup has installed.
    """
    return any(recorded.get(ref) != commit for ref, commit in current.items() if ref in recorded or _is_tag(ref))


def _is_tag(ref: str) -> bool:
    return ref.startswith("refs/tags/")


def find_expired_entries(entries: Iterable[str], *, now: float) -> set[str]:
    """Return the entries that are too old, or not among their repository's newest."""
    by_repository: dict[str, list[str]] = defaultdict(list)
    expired = set()
    for entry in sorted(set(entries), key=_saved_at, reverse=True):
        newer = by_repository[entry.removeprefix(f"{ROOT}/").partition("/")[0]]
        if len(newer) >= _ENTRIES_PER_REPOSITORY or now - _saved_at(entry) >= _MAX_AGE_SECONDS:
            expired.add(entry)
        newer.append(entry)
    return expired


def configures_filter(settings: Iterable[str]) -> bool:
    """Return whether any of these git settings belongs to a filter other than LFS."""
    return any(each.startswith("filter.") and not each.startswith("filter.lfs.") for each in settings)


def find_unsaved_effect(added: Iterable[str], rewritten: Iterable[str], settings: Iterable[str]) -> str | None:
    """Return why a cached result would give less than its setup, if it would.

    The arguments are the paths that the setup added to the clone, those that it wrote again, and the git settings that
    it changed. A tool such as git-crypt stores its key in `.git`, and checks out files that git then sees as unchanged.
    """
    in_git = (each for each in added if each.startswith(".git/") and not each.startswith(SAVED_IN_GIT))
    if unsaved := sorted(each for each in in_git if not _DISPENSABLE_IN_GIT.fullmatch(each)):
        return f"it wrote {unsaved[0]}, which is not part of the result"
    files = sorted(each for each in rewritten if each.partition("/")[0] != ".git")
    if files and configures_filter(settings):
        return f"it checked out {files[0]} again with a new git filter"
    return None


def list_untouched(paths: Iterable[str], written: Collection[str]) -> tuple[str, ...]:
    """Return the paths to skip, so that only the `written` paths and their parent directories remain.

    A skipped directory is listed without its contents.
    """
    kept = {""}
    for path in written:
        ancestor = path
        while ancestor not in kept:
            kept.add(ancestor)
            ancestor = ancestor.rpartition("/")[0]
    return tuple(path for path in paths if path not in kept and path.rpartition("/")[0] in kept)


def _digest(data: object) -> str:
    return hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()[:32]


def _saved_at(entry: str) -> float:
    timestamp = entry.rpartition("/")[2].partition("-")[0]
    return int(timestamp) / 1000 if timestamp.isdecimal() else 0
