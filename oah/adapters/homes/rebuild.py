"""Restore a snapshot whose base is damaged, by taking the base's content from other sources.

A damaged pack may hold four kinds of content:

* Chunks of checked-out files. Any bytes with the same hash replace them: from this host's disk, or from a new clone.
* Parts of the checkout's manifest. The snapshot has an outline of each, which verifies the entries of a new clone.
* Git's objects and packed refs. A new clone has them in other bytes, so git verifies the restored history instead.
* Files of a cached setup. The setup runs again; see `pending_setup`.
"""

import contextlib
import functools
import itertools
import json
import posixpath
import stat
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oah.adapters.homes.pending_setup import SetupNote
from oah.adapters.homes.shared_checkouts import select_shared_files
from oah.adapters.homes.snapshots.format import Chunk, Node, SharedBaseDamaged, Tree, outline_part
from oah.adapters.homes.snapshots.scan import TreeRules, TreeTooLarge
from oah.adapters.homes.snapshots.store import PackStore
from oah.adapters.homes.snapshots.substitutes import Substitutes, find_indexed_parts
from oah.core.policy.storage.shared_bases import LOSS_NOTE, is_from_checkout, is_from_setup, is_git_store, is_shared
from oah.core.policy.storage.snapshots import rebuildable_directory
from oah.errors import AgentError
from oah.files.atomic import write_atomic
from oah.files.operations import is_directory
from oah.ports.homes import CheckoutSource

_MAX_NAMED_PATHS = 3
_MAX_REASON_CHARACTERS = 200
_CACHED_PACKS = 4


class SharedBaseLost(Exception):
    """The content of a damaged base is not available anywhere else."""


@dataclass(frozen=True, slots=True)
class RebuiltTree:
    """Supplies the files of a damaged snapshot for a restore. Implements `TreeSource`.

    Each chunk of a file comes from an intact pack, or from substitute content with the same hash.
    """

    nodes: Sequence[Node]
    store: PackStore
    substitutes: Substitutes

    def read_manifest(self, tree: Tree) -> Iterable[str]:
        return map(Node.encode, self.nodes)

    def read_pack(self, name: str) -> bytes:
        return self.substitutes.read_pack(name) or self.store.read_pack(name)

    def extract(self, pack: bytes, chunk: Chunk) -> bytes:
        return self.store.extract(pack, chunk)


class Rebuild:
    """Lives for one restore.

    Methods raise SharedBaseLost, SnapshotDamaged for a session's own blob, OSError or Unavailable.

    Attributes:
        shared_files: For each tree with a base, the files whose whole content came from it.
        losses: With `accepts_loss`, descriptions of the content that could not be replaced.
        omitted: The paths at or below which files are missing for that reason.
    """

    def __init__(
        self, store: PackStore, source: CheckoutSource | None, scratch: Path, *, damage: str, accepts_loss: bool
    ) -> None:
        self._store = store
        self._source = source
        self._scratch = scratch
        self._damage = damage
        self._accepts_loss = accepts_loss
        self._substitutes = Substitutes(scratch)
        self._clone: list[Node] | None = None
        self._clone_failure: str | None = None
        self._lacks_history = False
        self._setups: dict[str, SetupNote] = {}
        self._gaps: dict[str, list[tuple[str, str]]] = {}
        self.shared_files: dict[str, set[str]] = {}
        self.losses: list[str] = []
        self.omitted: list[str] = []

    def replace_content(self, name: str, tree: Tree, directory: Path, rules: TreeRules) -> RebuiltTree:
        """Replace a tree's damaged chunks, and return a source from which the tree can be restored.

        `directory` is the destination of the restore. It and its sibling directories are searched for replacements
        first.
        """
        parts = self._read_parts(tree, directory)
        lost_parts = [reference for reference in tree.manifest if reference not in parts]
        lost_checkout = [reference for reference in lost_parts if is_from_checkout(Chunk.decode(reference).pack)]
        stored = [*part for part in parts.values()]
        damaged = self._find_damaged_chunks(stored)
        self._substitutes.search_neighbours(directory, {chunk.digest for chunk in damaged})
        unfound = (chunk for chunk in damaged if self._substitutes.find(chunk.digest) is None)
        # Equal chunks are stored once, so a checked-out file can also depend on a pack of the setup.
        if lost_checkout or any(is_from_checkout(chunk.pack) or tree.commit is not None for chunk in unfound):
            self._fetch_clone(tree.commit, rules)
        parts |= self._match_parts(tree, lost_checkout)

        nodes: dict[str, Node] = {}
        incomplete = []
        for node in (node for reference in tree.manifest for node in parts.get(reference, ())):
            if (complete := self._substitute(node, damaged)) is None:
                incomplete.append(node)
            else:
                _insert(nodes, complete)
        history = [node for node in incomplete if is_git_store(node.path)]
        if history or lost_checkout:
            self._replace_history(nodes, history)
        of_setup = [node for node in incomplete if _is_from_setup(node) and not is_git_store(node.path)]
        if of_setup or len(lost_checkout) < len(lost_parts):
            self._setups[name] = _plan_setup(stored, of_setup, self._damage)
        self._gaps[name] = _list_gaps([parts.get(reference) for reference in tree.manifest])
        if others := [node.path for node in incomplete if not (_is_from_setup(node) or is_git_store(node.path))]:
            self._lose(name_paths(others), others)
        own = {node.path for node in stored if not all(map(is_shared, node.packs))}
        self.shared_files[name] = {path for path, node in nodes.items() if node.chunks} - own
        return RebuiltTree(list(nodes.values()), self._store, self._substitutes)

    def find_setup(self, name: str, tree: Tree) -> SetupNote | None:
        """Return the note for running the setup again in a tree, or None if no file of a cached setup was lost.

        A tree that lacks no file also gets a note, because the setup writes to it too.
        """
        if not self._setups:
            return None
        note = self._setups.get(name, SetupNote(damage=self._damage, held=[], installed=[], lost=[]))
        unsaved = [*tree.excluded, *tree.dropped, *tree.unreadable, *self.omitted]
        return replace(note, unsaved=unsaved, gaps=self._gaps.get(name, []))

    def verify_history(self, top: Path) -> None:
        """Check a restored clone that has lost git objects. If the loss is accepted, mark the clone for a repair."""
        if not self._lacks_history:
            return
        try:
            if self._source is None or self._clone_failure is not None:
                raise AgentError("there is no new clone", code="repository_failed")
            self._source.verify_history(top)
        except AgentError as error:
            self._clone_failure = self._clone_failure or error.message
            self._lose("the history", ())
            if is_directory(str(top), ".git"):
                write_atomic(top / LOSS_NOTE, json.dumps(self.omitted), mode=0o644, durable=False)

    def _read_parts(self, tree: Tree, directory: Path) -> dict[str, list[Node]]:
        read_pack = functools.lru_cache(_CACHED_PACKS)(self._store.read_pack)
        parts = {}
        for reference in tree.manifest:
            chunk = Chunk.decode(reference)
            with contextlib.suppress(SharedBaseDamaged):
                text = self._store.extract(read_pack(chunk.pack), chunk).decode()
                parts[reference] = list(map(Node.decode, text.splitlines()))
        return parts | find_indexed_parts(directory, tree.manifest.keys() - parts.keys())

    def _find_damaged_chunks(self, nodes: Iterable[Node]) -> set[Chunk]:
        by_pack: dict[str, set[Chunk]] = defaultdict(set)
        for chunk in (Chunk.decode(each) for node in nodes for each in node.chunks):
            if is_shared(chunk.pack):
                by_pack[chunk.pack].add(chunk)
        damaged = set()
        for name, chunks in by_pack.items():
            try:
                self._store.check_pack(name, chunks)
            except SharedBaseDamaged:
                damaged |= chunks
        return damaged

    def _fetch_clone(self, commit: str | None, rules: TreeRules) -> None:
        if self._clone is not None:
            return
        top, self._clone = self._scratch / "clone", []
        try:
            if self._source is None:
                raise AgentError("this worker cannot check out repositories", code="repository_forbidden")
            self._source.clone(top, commit)
            self._clone = self._substitutes.add_clone(top, select_shared_files(top, rules))
        except (AgentError, TreeTooLarge) as error:
            self._clone_failure = str(error)

    def _match_parts(self, tree: Tree, references: Collection[str]) -> dict[str, list[Node]]:
        """Rebuild lost parts of a snapshot's manifest from the entries of the new clone, and return them by reference.

        A part is returned only if the entries match its outline: its first path, last path and hash.
        """
        clone = [node for node in self._clone or () if not is_git_store(node.path)]
        positions = {node.path: number for number, node in enumerate(clone)}
        parts = {}
        for reference in references:
            outline = tree.outlines.get(reference)  # A snapshot from 0.5.0 has none.
            nodes = clone[positions.get(outline[0], 0) : positions.get(outline[1], -1) + 1] if outline else []
            if outline_part(nodes) == outline:
                parts[reference] = nodes
        if len(parts) < len(references):
            self._lose("the list of the checkout's files", [node.path for node in clone if "/" not in node.path])
        return parts

    def _substitute(self, node: Node, damaged: Collection[Chunk]) -> Node | None:
        """Return the entry without damaged chunks, or None if one of them has no substitute."""
        references = []
        for chunk in map(Chunk.decode, node.chunks):
            found = self._substitutes.find(chunk.digest) if chunk in damaged else chunk
            if found is None:
                return None
            references.append(found.encode())
        return node._replace(chunks=references)

    def _replace_history(self, nodes: dict[str, Node], lost: Iterable[Node]) -> None:
        """Add the new clone's objects, and remove the index files of the lost git packs."""
        self._lacks_history = True
        lost_packs = {posixpath.splitext(node.path)[0] for node in lost}
        for path in [path for path in nodes if is_git_store(path) and posixpath.splitext(path)[0] in lost_packs]:
            del nodes[path]
        for node in self._clone or ():
            if is_git_store(node.path) and node.path not in nodes:
                _insert(nodes, node)

    def _lose(self, content: str, paths: Iterable[str]) -> None:
        reason = "" if self._clone_failure is None else f" ({self._clone_failure[:_MAX_REASON_CHARACTERS]})"
        problem = f"git cannot supply {content}{reason}"
        if not self._accepts_loss:
            raise SharedBaseLost(f"{self._damage}, and {problem}")
        self.losses.append(f"git cannot supply {content}" if self.losses else problem)
        self.omitted += paths


def name_paths(paths: Sequence[str]) -> str:
    """List a few paths, so that a warning has room for its advice."""
    others = len(paths) - _MAX_NAMED_PATHS
    named = ", ".join(paths[:_MAX_NAMED_PATHS])[:_MAX_REASON_CHARACTERS]
    return f"{named} and {others} more" if others > 0 else named


def _insert(nodes: dict[str, Node], node: Node) -> None:
    """Add an entry after its parents, whose own entries may be lost. Nothing is added below a file or a link."""
    parent = posixpath.dirname(node.path)
    if parent and parent != node.path and parent not in nodes:
        _insert(nodes, Node(parent, stat.S_IFDIR | 0o755, 0, [], ""))
    if not parent or (parent in nodes and stat.S_ISDIR(nodes[parent].mode)):
        nodes[node.path] = node


def _list_gaps(parts: Iterable[Sequence[Node] | None]) -> list[tuple[str, str]]:
    """Return the known paths before and after each run of lost manifest parts. An empty path is the start or end."""
    gaps = []
    last_known = ""
    for is_lost, run in itertools.groupby(parts, key=lambda part: part is None):
        if is_lost:
            gaps.append((last_known, ""))
        elif paths := [node.path for part in run for node in part or ()]:
            if gaps and not gaps[-1][1]:
                gaps[-1] = (gaps[-1][0], paths[0])
            last_known = paths[-1]
    return gaps


def _is_from_setup(node: Node) -> bool:
    return bool(node.chunks) and all(map(is_from_setup, node.packs))


def _plan_setup(stored: Sequence[Node], lost: Iterable[Node], damage: str) -> SetupNote:
    """Choose the directories that the setup must find absent. An installer does not repair a partial package."""
    installed = [node.path for node in stored if _is_from_setup(node)]
    parents = {str(parent) for path in installed for parent in Path(path).parents}
    rebuildable = {rebuildable_directory(node.path, is_directory=stat.S_ISDIR(node.mode)) for node in stored}
    rebuildable |= {rebuildable_directory(path, is_directory=True) for path in parents}
    directories = parents & rebuildable
    outermost = sorted(path for path in directories if directories.isdisjoint(map(str, Path(path).parents)))
    return SetupNote(damage=damage, held=outermost, installed=installed, lost=[node.path for node in lost])
