"""List and unpack cached setup results. `oah.core.policy.storage.setup_cache` defines their keys."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.homes.snapshots import overlay
from oah.adapters.homes.snapshots.format import Snapshot, SnapshotDamaged
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.storage.artifact import home_archive_prefix
from oah.core.policy.storage import setup_cache as policy
from oah.core.policy.storage.uv_builds import UvBuild
from oah.ports.blobs import Blobs
from oah.ports.spare_directories import Proceed


def list_entries(blobs: Blobs, directory: str) -> list[str]:
    """Return the complete entries below a cache key, or below a repository's directory. Raises Unavailable."""
    prefix = home_archive_prefix(directory)
    paths = (f"{directory}/{key.removeprefix(prefix)}".rpartition("/") for key in blobs.keys(prefix))
    return [entry for entry, _, name in paths if name == policy.RECORD]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetupEntry:
    """The record of one entry. Methods raise SnapshotDamaged, OSError or Unavailable.

    Attributes:
        paths: The saving session's own strings, which a restore replaces.
        mentions: For each tree, the files and links that contain one of them.
        replaced: For each tree, the files that existed before the setup changed them.
        config: The git settings that the setup changed.
        reads: The refs of each granted repository that the setup read. Releases up to 0.6.0 did not record them.
        commit: The commit on which the setup ran. Those releases did not record it either.
        uv_builds: The checkout's projects that uv has installed.
        is_partial: Whether it configures a git filter, and is from a release up to 0.10.0. Those saved such a setup
            without its key and the files that it had decrypted.
    """

    store: SnapshotStore
    snapshot: Snapshot
    paths: Sequence[str]
    mentions: Mapping[str, Sequence[str]]
    replaced: Mapping[str, Sequence[str]]
    config: Mapping[str, Sequence[str]]
    reads: Mapping[str, Mapping[str, str]] | None
    commit: str | None
    uv_builds: Sequence[UvBuild]
    is_partial: bool

    @classmethod
    def read(cls, blobs: Blobs, entry: str) -> SetupEntry:
        """Read an entry's record."""
        store = SnapshotStore(blobs, entry)
        try:
            record = json.loads(store.read_pack(policy.RECORD))
            fields = {name: record[name] for name in ("paths", "mentions", "replaced", "config")}
            snapshot = Snapshot.decode(record["snapshot"].encode())
            fields |= {name: record.get(name) for name in ("reads", "commit")}
            builds = [UvBuild(**each) for each in record.get("uv_builds", ())]
            is_partial = policy.configures_filter(record["config"]) and not record.get("has_whole_filters")
            return cls(store=store, snapshot=snapshot, uv_builds=builds, is_partial=is_partial, **fields)
        except (ValueError, KeyError, TypeError) as error:
            raise SnapshotDamaged(f"the record of {entry} is not valid") from error

    def unpack(self, into: Mapping[str, Path], user: AgentUser, proceed: Proceed) -> None:
        """Create a private directory for each tree, and restore the tree to its `overlay.locate_root`."""
        for name, tree in self.snapshot.trees.items():
            into[name].mkdir(mode=0o700)
            overlay.unpack(self.store, tree, into[name], user, mentions=set(self.mentions[name]), proceed=proceed)
