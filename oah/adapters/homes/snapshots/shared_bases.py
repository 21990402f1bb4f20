"""Write bases, and let a session's first snapshot build on them.

`oah.core.policy.storage.shared_bases` explains the protocol.
"""

import contextlib
import json
import secrets
import time
from dataclasses import asdict
from datetime import timedelta
from pathlib import Path

from oah.adapters.homes.layout import sidecar
from oah.adapters.homes.snapshots.format import SnapshotDamaged, Tree
from oah.adapters.homes.snapshots.store import PackStore, SnapshotStore
from oah.core.policy.storage import shared_bases as policy
from oah.ports.blobs import Blobs

_RECENT_CHECKOUTS = 20


class SharedBaseStore(PackStore):
    """The blobs of one base, for the duration of one operation. Methods raise SnapshotDamaged or Unavailable."""

    @classmethod
    def create(cls, blobs: Blobs, subject_prefix: str, lifetime: timedelta) -> SharedBaseStore:
        """Start an empty base."""
        expires_at = time.time() + lifetime.total_seconds()
        base = policy.name_base(subject_prefix, expires_at=expires_at, nonce=secrets.token_hex(4))
        blobs.put(base + policy.MARKER, b"open")
        return cls(blobs, base)

    @classmethod
    def find(cls, blobs: Blobs, subject_prefix: str) -> SharedBaseStore | None:
        """Return the newest base that takes new sessions."""
        markers = (key for key in blobs.keys(subject_prefix) if key.endswith(f"/{policy.MARKER}"))
        base = max(policy.list_bases(markers), default=None)
        return None if base is None or policy.is_expired(base, now=time.time()) else cls(blobs, base)

    def is_open(self) -> bool:
        """Return whether the base still has its `open` marker, without which no new session may use it."""
        return self._blobs.size(self._prefix + policy.MARKER) is not None

    def name_pack(self, generation: int) -> str:
        """Name a new pack by its whole key, so that any session can refer to it."""
        return self._prefix + policy.PACKS + super().name_pack(generation)

    def list_checkouts(self) -> list[Tree]:
        """Return the most recent checkouts that are complete, newest first."""
        trees = []
        for key in self.list_checkout_keys():
            with contextlib.suppress(SnapshotDamaged):
                trees.append(self.read_checkout(key))
        return [tree for tree in trees if self.has_packs(tree.packs)]

    def list_checkout_keys(self) -> list[str]:
        """Return the keys of the checkouts that new clones build on, newest first."""
        return sorted(self._blobs.keys(self._prefix + policy.CHECKOUTS), reverse=True)[:_RECENT_CHECKOUTS]

    def read_checkout(self, key: str) -> Tree:
        """Read a checkout's record."""
        return Tree.decode(json.loads(self._read(key)))

    def add_checkout(self, tree: Tree) -> None:
        """Record a checkout whose packs are stored."""
        self.write(f"{policy.CHECKOUTS}{time.time_ns()}-{secrets.token_hex(4)}", json.dumps(asdict(tree)).encode())


def offer_base(directory: Path, tree: Tree) -> None:
    """Record beside a directory that it has the files of a shared tree, so that its next save can refer to them.

    If the record cannot be written, the session stores its own copy.
    """
    with contextlib.suppress(OSError), sidecar(directory, "bases").open("a", encoding="ascii") as file:
        file.write(f"{json.dumps(asdict(tree))}\n")


def list_offers(directory: Path) -> list[Tree]:
    """Return the shared trees that `offer_base` has recorded for a directory. The checkout's tree comes first."""
    try:
        lines = sidecar(directory, "bases").read_text(encoding="ascii").splitlines()
        return [Tree.decode(json.loads(line)) for line in lines]
    except OSError, ValueError:
        return []


def claim_bases(store: SnapshotStore, directory: Path) -> list[Tree]:
    """Pin the trees that were offered for a directory, and return those that are safe to use. Raises Unavailable."""
    return [tree for tree in list_offers(directory) if store.claim(tree.packs)]
