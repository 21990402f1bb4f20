"""Store a new clone in its repository's base, before any setup or agent has run in it.

Git says which files differ from those of a stored checkout, so only these are read.

A worker with an empty git cache starts from the stored history, and fetches only the rest. Git repacks a cache after
about 50 fetches with new commits, and the history is then stored once more.
"""

import contextlib
import os
import re
import stat
import threading
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oah.adapters.homes.snapshots.format import Chunk, Node, SharedBaseDamaged, Tree
from oah.adapters.homes.snapshots.index import NO_SIGNATURE, IndexPart, IndexWriter, index_path, read_parts
from oah.adapters.homes.snapshots.scan import Entry, TreeRules, walk
from oah.adapters.homes.snapshots.shared_bases import SharedBaseStore, offer_base
from oah.adapters.homes.snapshots.stored_index import Signer, read_unsigned_parts, write_index
from oah.adapters.homes.snapshots.writer import save_tree, weigh
from oah.core.policy.storage import shared_bases as policy
from oah.core.policy.storage.checkout_changes import is_in_git
from oah.ports.blobs import Blobs
from oah.ports.homes import CompareCommits
from oah.ports.spare_directories import Proceed

_SHARED_IN_GIT = ("objects", "lfs", "modules", "packed-refs")
_GIT_PACK = re.compile(r"\.git/objects/pack/(pack-\w+\.(?:pack|idx))")
_PRIVATE_IN_SUBMODULES = ("~/.git/modules/*/index", "~/.git/modules/*/logs")
_MAX_UNMATCHED_BYTES = 512 * 1024
"""With more new content than this, it is worth searching the base's other checkouts for it."""


@dataclass(frozen=True, slots=True)
class StoredCheckout:
    """A checkout of a known commit. Methods raise SnapshotDamaged, OSError or Unavailable."""

    base: SharedBaseStore
    tree: Tree
    commit: str

    def copy_history(self, into: Path) -> str:
        """Write the checkout's git packs to a directory, and return its packed refs."""
        return _copy_history(self.base, self.tree, into)

    def index_copy(self, top: Path, proceed: Proceed) -> None:
        """Write the index for `top`, a new git checkout of the same commit as this stored checkout.

        The index leaves `SharedCheckouts.share` little to do. `proceed` is called between steps, and may raise to stop.
        """
        entries = list(walk(top))
        checkout_ns = _unify_timestamps(top, entries)
        listing = {entry.path: entry for entry in entries}
        signer = Signer(directory=top, has_stored_content=lambda _: True, checkout_ns=checkout_ns, listing=listing)
        parts = []
        for part in read_unsigned_parts(self.base, list(self.tree.manifest)):
            proceed()
            parts.append(signer.sign(part))
        write_index(top, parts)


class SharedCheckouts:
    """Adds clones to their bases, and reads the history back.

    Thread-safe. A lock for each repository keeps sessions that start together from uploading the same content.
    """

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._locks: dict[str, threading.Lock] = {}

    def share(
        self,
        top: Path,
        rules: TreeRules,
        *,
        workspace_id: str,
        url: str,
        compare: CompareCommits | None,
    ) -> int | None:
        """Upload the content of the new clone `top` that its repository's shared base lacks.

        The clone's files first get one common modification time, which is returned in nanoseconds. If the clone is too
        large for a snapshot, this does nothing and returns None. Raises the errors of `save_tree`.
        """
        rules = select_shared_files(top, rules)
        entries = list(walk(top, names=rules.exclude, paths=set(rules.ignore)))
        if sum(weigh(entry) for entry in entries if not entry.skipped) > rules.limit:
            return None
        checkout_ns = _unify_timestamps(top, entries)
        checkout = Tree(str(top), {}, [], [], [], checkout_ns, _read_head(top))
        subject = policy.name_subject(workspace_id, url)
        with self._locks.setdefault(subject, threading.Lock()):
            base, earlier = self._open_base(subject)
            parts = _match_stored(base, earlier, checkout, entries, compare)
            index_path(top).unlink(missing_ok=True)
            if parts:
                write_index(top, parts)
            previous = replace(_merge(earlier), checkout_ns=checkout.checkout_ns, commit=checkout.commit)
            with contextlib.closing(IndexWriter(top)) as index:
                tree = save_tree(base, top, rules, previous=previous, generation=1, index=index, listing=entries)
                if all((tree.manifest, tree.commit) != (each.manifest, each.commit) for each in earlier):
                    base.add_checkout(tree)
                index.commit()
        offer_base(top, tree)
        return checkout_ns

    def _open_base(self, subject: str) -> tuple[SharedBaseStore, list[Tree]]:
        """Return the shared base to add a checkout to, and the checkouts that it already has.

        A new base is created if none is open. Listing the checkouts can itself retire a base.
        """
        if (base := SharedBaseStore.find(self._blobs, subject)) is not None:
            checkouts = base.list_checkouts()
            if base.is_open():
                return base, checkouts
        return SharedBaseStore.create(self._blobs, subject, policy.CHECKOUT_LIFETIME), []

    def list_stored(self, *, workspace_id: str, url: str) -> list[StoredCheckout]:
        """Return a repository's recent checkouts, newest first. Those of release 0.5.0 name no commit."""
        base = SharedBaseStore.find(self._blobs, policy.name_subject(workspace_id, url))
        if base is None:
            return []
        return [StoredCheckout(base, tree, tree.commit) for tree in base.list_checkouts() if tree.commit]

    def copy_history(self, into: Path, *, workspace_id: str, url: str) -> str:
        """Write the git packs of the newest checkout to a directory, and return its packed refs."""
        base = SharedBaseStore.find(self._blobs, policy.name_subject(workspace_id, url))
        if base is None or not (checkouts := base.list_checkouts()):
            return ""
        return _copy_history(base, checkouts[0], into)


def _copy_history(base: SharedBaseStore, checkout: Tree, into: Path) -> str:
    refs = b""
    for node in map(Node.decode, base.read_manifest(checkout)):
        if node.path == ".git/packed-refs":
            refs = b"".join(base.read_chunks(node.chunks))
        elif pack := _GIT_PACK.fullmatch(node.path):
            draft = into / "tmp_seed"
            with draft.open("wb") as file:
                file.writelines(base.read_chunks(node.chunks))
            draft.chmod(stat.S_IMODE(node.mode))
            draft.rename(into / pack[1])
    return os.fsdecode(refs)


def _match_stored(
    base: SharedBaseStore,
    earlier: Sequence[Tree],
    checkout: Tree,
    entries: Sequence[Entry],
    compare: CompareCommits | None,
) -> list[IndexPart]:
    """Return an index of the new clone's files that a stored checkout already has, so that they need not be read.

    It uses the checkout of the same commit, or else the newest. Without one, the index is empty and every file is read.
    """
    candidates = [tree for tree in earlier if tree.commit]
    if compare is None or checkout.commit is None or not candidates:
        return []
    nearest = next((tree for tree in candidates if tree.commit == checkout.commit), candidates[0])
    if (changes := compare(nearest.commit or "", checkout.commit)) is None:
        return []
    top = Path(checkout.path)
    listing = {entry.path: entry for entry in entries}
    signer = Signer(directory=top, has_stored_content=changes.keeps, checkout_ns=checkout.checkout_ns, listing=listing)
    of_spare = (part for part in read_parts(index_path(top)).values() if part.signature != NO_SIGNATURE)
    parts = {part.reference: part for part in of_spare if part.reference in nearest.manifest}
    try:
        missing = [reference for reference in _merge([nearest]).manifest if reference not in parts]
        parts |= {part.reference: signer.sign(part) for part in read_unsigned_parts(base, missing)}
        unmatched = (listing[path] for path in changes.select_uncertain(listing) if path not in signer.signed)
        if sum(weigh(entry) for entry in unmatched if not entry.skipped) > _MAX_UNMATCHED_BYTES:
            others = [reference for reference in _merge(earlier).manifest if reference not in parts]
            parts |= {part.reference: part for part in read_unsigned_parts(base, others)}
    except SharedBaseDamaged:
        return []
    return list(parts.values())


def select_shared_files(top: Path, rules: TreeRules) -> TreeRules:
    """Return rules that leave out the files in which two new clones of a commit differ."""
    private = tuple(f".git/{name}" for name in os.listdir(top / ".git") if name not in _SHARED_IN_GIT)
    return replace(rules, ignore=private, exclude=(*rules.exclude, *_PRIVATE_IN_SUBMODULES))


def _read_head(top: Path) -> str | None:
    """Return the commit of a new clone. Git writes its branch as a file, unless it is configured to use a reftable."""
    branch = os.fsdecode((top / ".git/HEAD").read_bytes()).removeprefix("ref: ").strip()
    try:
        return (top / ".git" / branch).read_text(encoding="ascii").strip()
    except OSError:
        return None


def _unify_timestamps(top: Path, entries: list[Entry]) -> int:
    """Give all files the time at which the checkout began, and return it. Equal clones then have equal manifests.

    The entries are updated. Most files of a spare already have that time, so git's index stays valid for them.
    """
    files = (each for each in entries if _is_shared_file(each) and not is_in_git(each.path))
    checkout_ns = min((each.status.st_mtime_ns for each in files), default=top.stat().st_mtime_ns)
    for number, entry in enumerate(entries):
        if entry.status.st_mtime_ns != checkout_ns and _is_shared_file(entry):
            path = f"{top}/{entry.path}"
            os.utime(path, ns=(checkout_ns, checkout_ns), follow_symlinks=False)
            entries[number] = entry._replace(status=os.lstat(path))
    return checkout_ns


def _is_shared_file(entry: Entry) -> bool:
    return stat.S_ISREG(entry.status.st_mode) and not entry.skipped


def _merge(trees: Sequence[Tree]) -> Tree:
    """Return a tree that names all chunks of these trees. Its parts are sorted so that each pack is read once."""
    parts = {reference: packs for tree in trees for reference, packs in tree.manifest.items()}
    manifest = dict(sorted(parts.items(), key=lambda part: Chunk.decode(part[0]).pack))
    outlines = {reference: outline for tree in trees for reference, outline in tree.outlines.items()}
    return Tree("", manifest, [], [], [], outlines=outlines)
