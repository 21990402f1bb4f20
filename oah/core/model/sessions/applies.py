"""A session's change, and the record of its merges into one checkout.

To *apply* a change is to merge it into a checkout's files. A *series* is a sequence of changes that replace each other
as a session continues. Every session has the series of its whole change. A lead's child begins a further series
whenever a task brings it other files of the lead. The changes of that series start from those files.

An *entry* is a file's mode and object ID in git, separated by a space. It is empty for a missing file.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from oah.core.parsing.patch import FilePatch

WHOLE = ""
"""The name of the series of a session's whole change. A further series is named after its first run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionPatch:
    """One version of a session's files.

    Attributes:
        digest: The SHA-256 of the patch that the session made, which may have had more files than `patch`.
        base: The commit or tree from which the patch starts, if that is known.
        head: The session's commit, if that is known.
    """

    patch: bytes
    digest: str = ""
    base: str | None = None
    head: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyRecord:
    """The record of one apply.

    Attributes:
        changes: The applied version in each series, without the files that were withheld.
        before: The earlier entry of each file that the apply changed or left in conflict. `after` has the results.
        dropped: The names of the earlier steps of which the checkout had nothing left.
        seen: The names of the records of earlier releases that existed.
    """

    name: str
    changes: Mapping[str, SessionPatch]
    before: Mapping[str, str] = field(default_factory=dict)
    after: Mapping[str, str] = field(default_factory=dict)
    conflicts: Sequence[str] = ()
    dropped: Sequence[str] = ()
    seen: Sequence[str] = ()

    def encode(self) -> bytes:
        """Serialize for storage."""
        changes = {
            series: {"patch": each.patch.decode("latin-1"), "digest": each.digest, "base": each.base, "head": each.head}
            for series, each in self.changes.items()
        }
        return json.dumps({**{name: getattr(self, name) for name in _PLAIN_FIELDS}, "changes": changes}).encode()

    @classmethod
    def decode(cls, name: str, stored: bytes) -> ApplyRecord | None:
        """Deserialize the output of `encode`, ignoring fields from later releases. Returns None if it is damaged."""
        try:
            document = json.loads(stored)
            changes = {
                series: SessionPatch(
                    patch=each["patch"].encode("latin-1"),
                    digest=str(each["digest"]),
                    base=each["base"] and str(each["base"]),
                    head=each["head"] and str(each["head"]),
                )
                for series, each in document["changes"].items()
            }
            before, after = (read_entries(document[key]) for key in ("before", "after"))
            conflicts, dropped, seen = ([*map(str, document[key])] for key in ("conflicts", "dropped", "seen"))
            return cls(
                name=name, changes=changes, before=before, after=after, conflicts=conflicts, dropped=dropped, seen=seen
            )
        except (ValueError, KeyError, TypeError, AttributeError):
            return None


_PLAIN_FIELDS = ("before", "after", "conflicts", "dropped", "seen")


def read_entries(stored: Mapping[str, object]) -> dict[str, str]:
    """Return the entries of a stored record, which an agent may have edited.

    Raises ValueError for a path outside the working tree. Release 0.9.0 stored zeros for a missing file.
    """
    if any(part in ("", ".", "..", ".git") or "\0" in part for path in stored for part in path.split("/")):
        raise ValueError("invalid path")
    return {path: str(entry) * (not str(entry).startswith("0")) for path, entry in stored.items()}


def order_steps(steps: Sequence[ApplyRecord], legacy: Sequence[ApplyRecord]) -> list[ApplyRecord]:
    """Return the steps that still count, oldest first.

    `legacy` has the records of earlier releases. One that no step has seen is from a later rollback.
    """
    seen = {name for step in steps for name in step.seen}
    dropped = {name for step in steps for name in step.dropped}
    older = [each for each in legacy if each.name in seen]
    newer = [each for each in legacy if each.name not in seen]
    return [each for each in (*older, *steps, *newer) if each.name not in dropped]


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyReport:
    """What an apply has done to a checkout.

    Attributes:
        files: The difference that it has made, without binary content.
        conflicts: The files that it has left in conflict, and those that still have markers from an earlier apply.
        unmarked: The conflicts without markers. Such a file is binary, or one side has deleted it.
        withheld: The files whose change it has not written.
        submodules: The commit that the session has in each withheld submodule, or an empty text after a removal.
        undone: The files in which a part of an earlier apply was undone, and stays so.
        restored: The files that were merged again, because the checkout had nothing left of their apply.
        filtered: The replaced files with content that a filter keeps out of git. Only their copies still have it.
        before: The entry that each file had before the first apply that has changed it and still counts.
        copies: The directory with the earlier version of each replaced file.
        is_repeat: Whether the checkout had this version already.
    """

    files: Sequence[FilePatch] = ()
    conflicts: Sequence[str] = ()
    unmarked: Sequence[str] = ()
    withheld: Sequence[str] = ()
    submodules: Mapping[str, str] = field(default_factory=dict)
    undone: Sequence[str] = ()
    restored: Sequence[str] = ()
    filtered: Sequence[str] = ()
    before: Mapping[str, str] = field(default_factory=dict)
    copies: str = ""
    is_repeat: bool = False
