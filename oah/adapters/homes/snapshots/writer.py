"""Save a directory as a tree, uploading only the chunks that its previous tree lacks."""

from __future__ import annotations

import contextlib
import os
import secrets
import stat
import zlib
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from itertools import zip_longest
from pathlib import Path

from oah.adapters.homes.snapshots.format import Chunk, Node, Tree, hash_chunk
from oah.adapters.homes.snapshots.index import NO_SIGNATURE, IndexWriter, index_path, is_recent, read_index, signature
from oah.adapters.homes.snapshots.scan import (
    Entry,
    TreeRules,
    TreeTooLarge,
    compile_globs,
    is_git_lock,
    read_chunks,
    walk,
)
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.core.model.artifact import pack_name
from oah.core.policy.snapshots import choose_omissions, rebuildable_directory

PACK_BYTES = 4 * 1024 * 1024
_UPLOAD_THREADS = 3
_ENTRY_BYTES = 2048
"""Counted against the limit for each entry, which bounds their number."""
_ENTRIES_PER_PART = 256
_MAX_LISTED_PATHS = 100
_MAX_MTIME_NS = 2**33 * 10**9
"""Some file systems store timestamps that others cannot restore."""


def save_tree(
    store: SnapshotStore,
    directory: Path,
    rules: TreeRules,
    *,
    previous: Tree | None,
    generation: int,
    index: IndexWriter,
) -> Tree:
    """Upload a directory's changes since `previous`. Raises TreeTooLarge, SnapshotDamaged, OSError or Unavailable."""
    limit = _SizeLimit(directory, rules)
    if previous is not None and previous.dropped:
        limit.measure()
    save = partial(_save_once, store, directory, rules, limit=limit, previous=previous, generation=generation)
    try:
        return save(index=index)
    except _OverLimit:
        index.clear()
        return save(index=index)


def matches_index(directory: Path, rules: TreeRules, tree: Tree) -> bool:
    """Return whether a directory is unchanged since it was saved as `tree`, without reading any file.

    An incomplete index counts as a change. Raises TreeTooLarge or OSError.
    """
    unreadable = set(tree.unreadable)
    with contextlib.closing(walk(directory, names=rules.exclude, paths={*rules.ignore, *tree.dropped})) as entries:
        saved = (each for each in entries if not (each.skipped or is_git_lock(each) or each.path in unreadable))
        current = (signature(each.path, each.status) for each in saved)
        indexed = (row[0] for row in read_index(index_path(directory)))
        return all(own == other for own, other in zip_longest(current, indexed))


def _save_once(
    store: SnapshotStore,
    directory: Path,
    rules: TreeRules,
    *,
    limit: _SizeLimit,
    previous: Tree | None,
    generation: int,
    index: IndexWriter,
) -> Tree:
    with ThreadPoolExecutor(_UPLOAD_THREADS, "snapshot") as pool:
        # Manifests have their own packs, so that listing a directory downloads no content.
        content, manifest = _PackWriter(store, pool, generation), _PackWriter(store, pool, generation)
        try:
            scanner = _Scanner(directory, rules, limit, content, index)
            if previous is not None:
                scanner.reuse(store, previous)
            parts = _write_manifest(scanner.scan(), manifest, previous)
            content.finish()
            manifest.finish()
        except Exception:
            pool.shutdown(cancel_futures=True)
            store.discard((*content.names, *manifest.names))
            raise
    excluded, unreadable = scanner.excluded[:_MAX_LISTED_PATHS], scanner.unreadable[:_MAX_LISTED_PATHS]
    return Tree(str(directory), parts, excluded, limit.dropped, unreadable)


class _OverLimit(Exception):
    """The scan must start again, without the directories that the size limit drops."""


class _SizeLimit:
    """Keeps a save within the size limit.

    Measuring the directory takes a walk of its own. A save of a few changes avoids it, because its scan adds up the
    same sizes. A larger save measures before its first upload.
    """

    def __init__(self, directory: Path, rules: TreeRules) -> None:
        self._directory, self._rules = directory, rules
        self._total = self._changed = 0
        self._is_measured = False
        self.dropped: list[str] = []

    def measure(self) -> None:
        """Choose the directories to drop. Raises TreeTooLarge."""
        self.dropped, self._is_measured = _fit_to_limit(self._directory, self._rules), True

    def count(self, entry: Entry, *, changed: bool) -> None:
        """Count an entry before it is read. Raises _OverLimit, at most once, or TreeTooLarge."""
        if self._is_measured:
            return
        weight = _weight(entry)
        self._total += weight
        self._changed += weight if changed else 0
        if self._total > self._rules.limit or self._changed >= PACK_BYTES:
            self.measure()
            if self.dropped:
                raise _OverLimit


def _fit_to_limit(directory: Path, rules: TreeRules) -> list[str]:
    """Return the rebuildable directories to leave out. Raises TreeTooLarge if that is not enough."""

    def entries() -> Iterator[Entry]:
        return (entry for entry in walk(directory, names=rules.exclude, paths=set(rules.ignore)) if not entry.skipped)

    excess = sum(map(_weight, entries())) - rules.limit
    if excess <= 0:
        return []
    sizes: Counter[str] = Counter()
    rebuildable = set()
    for entry in entries():
        rebuildable.add(rebuildable_directory(entry.path, is_directory=stat.S_ISDIR(entry.status.st_mode)))
        parent = entry.path
        while parent := parent.rpartition("/")[0]:
            sizes[parent] += _weight(entry)
    chosen = choose_omissions({path: sizes[path] for path in rebuildable if path}, excess=excess)
    if chosen is None:
        raise TreeTooLarge(f"it is larger than {rules.setting} ({rules.limit})")
    return chosen


def _weight(entry: Entry) -> int:
    return _ENTRY_BYTES + (entry.status.st_size if stat.S_ISREG(entry.status.st_mode) else 0)


class _PackWriter:
    """Joins new chunks into packs, which other threads compress and upload."""

    def __init__(self, store: SnapshotStore, pool: ThreadPoolExecutor, generation: int) -> None:
        self._store, self._pool, self._generation = store, pool, generation
        self._chunks: list[bytes] = []
        self._size = 0
        self._uploads: deque[Future[None]] = deque()
        self._stored: dict[int, str] = {}
        """References by the `hash()` of their digest, which takes less memory than a second copy of it."""
        self.names: list[str] = []

    def reuse(self, references: Iterable[str]) -> None:
        for reference in references:
            self._stored[hash(reference.partition(" ")[0])] = reference

    def add(self, data: bytes) -> str:
        """Return a chunk's reference, storing the chunk if it is new."""
        digest = hash_chunk(data)
        if (known := self._stored.get(hash(digest), "")).startswith(digest):
            return known
        if not self._chunks:
            self.names.append(pack_name(self._generation, secrets.token_hex(6)))
        reference = self._stored[hash(digest)] = Chunk(digest, self.names[-1], self._size, len(data)).encode()
        self._chunks.append(data)
        self._size += len(data)
        if self._size >= PACK_BYTES:
            if len(self._uploads) >= _UPLOAD_THREADS:
                self._uploads.popleft().result()
            self._uploads.append(self._pool.submit(self._store.write, self.names[-1], b"".join(self._chunks)))
            self._chunks, self._size = [], 0
        return reference

    def finish(self) -> None:
        if self._chunks:
            self._store.write(self.names[-1], b"".join(self._chunks))
        for upload in self._uploads:
            upload.result()


class _Scanner:
    """Produces a directory's manifest lines, and reads only the files that the index does not cover."""

    def __init__(
        self, directory: Path, rules: TreeRules, limit: _SizeLimit, content: _PackWriter, index: IndexWriter
    ) -> None:
        self._directory, self._rules, self._limit, self._content, self._index = directory, rules, limit, content, index
        self._lines: dict[str, str] = {}
        self.excluded: list[str] = []
        self.unreadable: list[str] = []

    def reuse(self, store: SnapshotStore, previous: Tree) -> None:
        """Load the index. Only the packs of `previous` are safe from collection, so no others are reused."""
        packs, path = previous.packs, index_path(self._directory)
        rows = read_index(path) if path.exists() else ((NO_SIGNATURE, line) for line in store.read_manifest(previous))
        for entry_signature, line in rows:
            node = Node.decode(line)
            if node.packs <= packs:
                self._lines[entry_signature] = line
                self._content.reuse(node.chunks)

    def scan(self) -> Iterator[tuple[str, str]]:
        """Yield paths with their manifest lines."""
        skipped = {*self._rules.ignore, *self._limit.dropped}
        is_growing = compile_globs(self._rules.growing).match
        is_unlisted = compile_globs(self._rules.unlisted).match
        for entry in walk(self._directory, names=self._rules.exclude, paths=skipped):
            if entry.skipped and entry.path not in skipped and not is_unlisted(f"~/{entry.path}"):
                self.excluded.append(entry.path)
            unmeasured = entry.path not in self._rules.sizes and stat.S_ISREG(entry.status.st_mode)
            if entry.skipped or is_git_lock(entry) or (unmeasured and is_growing(entry.path)):
                continue
            entry_signature, line = self._find_line(entry)
            self._limit.count(entry, changed=line is None)
            try:
                line = line or self._read(entry).encode()
            except PermissionError:
                self.unreadable.append(entry.path)
            except FileNotFoundError:
                continue
            else:
                self._index.add(entry_signature, line)
                yield entry.path, line

    def _find_line(self, entry: Entry) -> tuple[str, str | None]:
        """Return the signature for the new index, and the entry's line if it is unchanged."""
        entry_signature = signature(entry.path, entry.status)
        is_cut = self._rules.sizes.get(entry.path, entry.status.st_size) != entry.status.st_size
        line = None if is_cut else self._lines.pop(entry_signature, None)
        if line is None and (is_cut or is_recent(entry.status)):
            return NO_SIGNATURE, None
        return entry_signature, line

    def _read(self, entry: Entry) -> Node:
        status = entry.status
        if stat.S_ISDIR(status.st_mode) and not entry.denied:
            return Node(entry.path, status.st_mode, 0, [], "")
        if entry.denied or self._rules.uid not in (None, status.st_uid):
            raise PermissionError(entry.path)
        if stat.S_ISLNK(status.st_mode):
            return Node(entry.path, status.st_mode, 0, [], os.readlink(entry.name, dir_fd=entry.parent))
        if status.st_size > self._rules.limit:
            raise TreeTooLarge(f"{entry.path!r} grew beyond {self._rules.setting} ({self._rules.limit})")
        chunks = [self._content.add(data) for data in read_chunks(entry, self._rules.sizes.get(entry.path))]
        return Node(entry.path, status.st_mode, min(max(status.st_mtime_ns, 0), _MAX_MTIME_NS), chunks, "")


def _write_manifest(
    lines: Iterable[tuple[str, str]], packs: _PackWriter, previous: Tree | None
) -> dict[str, list[str]]:
    known = {} if previous is None else previous.manifest
    packs.reuse(known)
    manifest = {}
    for part in _split(lines):
        reference = packs.add("\n".join(part).encode())
        manifest[reference] = known.get(reference) or sorted(
            {Chunk.decode(reference).pack}.union(*(Node.decode(line).packs for line in part))
        )
    return manifest


def _split(lines: Iterable[tuple[str, str]]) -> Iterator[list[str]]:
    """End a part where the path's hash says so. Adding or changing a file then affects only its own part."""
    part = []
    for path, line in lines:
        part.append(line)
        if zlib.crc32(os.fsencode(path)) % _ENTRIES_PER_PART == 0:
            yield part
            part = []
    if part:
        yield part
