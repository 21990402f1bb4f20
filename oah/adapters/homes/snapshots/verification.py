"""Find the damaged blobs of snapshots and bases, by comparing every chunk that a manifest names with its hash."""

import contextlib
import functools
from collections import defaultdict
from collections.abc import Generator, Iterable

from oah.adapters.homes.snapshots.format import Chunk, Node, SnapshotDamaged, Tree
from oah.adapters.homes.snapshots.shared_bases import SharedBaseStore
from oah.adapters.homes.snapshots.store import PackStore, SnapshotStore
from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import Session
from oah.core.model.storage.artifact import accepted_loss_key, home_archive_prefix, is_snapshot_key
from oah.core.policy.storage import shared_bases
from oah.ports.blobs import Blobs
from oah.ports.workdir import DamagedBlob

_CACHED_PACKS = 4


class Verification:
    """One pass over the blob store. The content of a base is read once, after all manifests. Raises Unavailable."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._problems: dict[str, str] = {}
        self._users: dict[str, list[SessionId]] = defaultdict(list)
        self._shared_chunks: dict[str, set[Chunk]] = defaultdict(set)
        self._shared_parts: set[str] = set()

    def run(self, sessions: Iterable[Session], *, check_bases: bool) -> list[DamagedBlob]:
        """Verify the sessions' snapshots, and return the damaged blobs in the order of their keys.

        The blobs of shared bases are included only with `check_bases`.
        """
        for session in sessions:
            for key in list_needed_snapshots(self._blobs, session):
                self._check_snapshot(session.id, key)
        if check_bases:
            self._check_bases()
        return [
            DamagedBlob(key=key, problem=problem, sessions=tuple(dict.fromkeys(self._users[key])))
            for key, problem in sorted(self._problems.items())
            if check_bases or not shared_bases.is_shared(key)
        ]

    def _check_snapshot(self, session_id: SessionId, key: str) -> None:
        store, known = SnapshotStore(self._blobs, session_id), len(self._problems)
        with self._recording():
            snapshot = store.read_record(key)
            for pack in filter(shared_bases.is_shared, snapshot.packs):
                self._users[pack].append(session_id)
            own: dict[str, set[Chunk]] = {pack: set() for pack in snapshot.packs if not shared_bases.is_shared(pack)}
            for tree in snapshot.trees.values():
                self._read_tree(store, tree, own)
            for pack, chunks in own.items():
                with self._recording():
                    store.check_pack(pack, chunks)
        for damaged in list(self._problems)[known:]:
            if damaged.startswith(home_archive_prefix(session_id)):
                self._users[damaged].append(session_id)

    def _check_bases(self) -> None:
        keys = set(self._blobs.keys(shared_bases.ROOT))
        for base in shared_bases.list_bases(keys):
            store = SharedBaseStore(self._blobs, base)
            for key in store.list_checkout_keys() if base + shared_bases.MARKER in keys else ():
                with self._recording():
                    self._read_tree(store, store.read_checkout(key), {})
        reader, marked = PackStore(self._blobs, shared_bases.ROOT), shared_bases.list_marked_packs(keys)
        for pack in sorted({*self._shared_chunks, *filter(shared_bases.is_shared, self._users), *marked}):
            with self._recording():
                reader.check_pack(pack, self._shared_chunks[pack])
            if pack in marked and pack not in self._problems:
                self._blobs.delete(pack + shared_bases.DAMAGE_SUFFIX)

    def _read_tree(self, store: PackStore, tree: Tree, own: dict[str, set[Chunk]]) -> None:
        """Verify a tree's manifest, and note the chunks that it names."""
        read_pack = functools.lru_cache(_CACHED_PACKS)(store.read_pack)
        for reference in tree.manifest:
            if reference in self._shared_parts:
                continue
            part = Chunk.decode(reference)
            if shared_bases.is_shared(part.pack):
                self._shared_parts.add(reference)
                self._shared_chunks[part.pack].add(part)
            with self._recording():
                for line in store.extract(read_pack(part.pack), part).decode().splitlines():
                    for chunk in map(Chunk.decode, Node.decode(line).chunks):
                        (self._shared_chunks if shared_bases.is_shared(chunk.pack) else own)[chunk.pack].add(chunk)

    @contextlib.contextmanager
    def _recording(self) -> Generator[None]:
        try:
            yield
        except SnapshotDamaged as error:
            self._problems.setdefault(error.key or "", str(error))


def list_needed_snapshots(blobs: Blobs, session: Session) -> list[str]:
    """Return the session's current snapshot, and the kept ones whose loss nobody has accepted. Raises Unavailable."""
    if session.home is None:
        return []
    kept = (key for key in session.home.kept if blobs.size(accepted_loss_key(key)) is None)
    return list(filter(is_snapshot_key, dict.fromkeys([session.home.snapshot or "", *kept])))
