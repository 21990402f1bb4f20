"""Store a new clone in its repository's base, before any setup or agent has run in it."""

from __future__ import annotations

import contextlib
import os
import re
import stat
import threading
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from oah.adapters.homes.snapshots.bases import BaseStore, offer_base
from oah.adapters.homes.snapshots.format import Chunk, Node, Tree
from oah.adapters.homes.snapshots.index import IndexWriter, index_path
from oah.adapters.homes.snapshots.scan import TreeRules, walk
from oah.adapters.homes.snapshots.writer import measure_tree, save_tree
from oah.core.policy.storage import bases as policy
from oah.ports.blobs import Blobs

_SHARED_IN_GIT = ("objects", "lfs", "modules", "packed-refs")
_GIT_PACK = re.compile(r"\.git/objects/pack/(pack-\w+\.(?:pack|idx))")
_PRIVATE_IN_SUBMODULES = ("~/.git/modules/*/index", "~/.git/modules/*/logs")


class SharedCheckouts:
    """Adds clones to their bases, and reads the history back.

    Thread-safe. A lock for each repository keeps sessions that start together from uploading the same content.
    """

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._locks: dict[str, threading.Lock] = {}

    def share(self, top: Path, rules: TreeRules, *, workspace_id: str, url: str) -> bool:
        """Upload the content that the base lacks. Return False if the clone is too large for a snapshot.

        This changes the files' timestamps. Raises the errors of `save_tree`.
        """
        rules = select_shared_files(top, rules)
        if measure_tree(top, rules) > rules.limit:
            return False
        checkout_ns = _unify_timestamps(top, rules)
        subject = policy.name_subject(workspace_id, url)
        index_path(top).unlink(missing_ok=True)
        with self._locks.setdefault(subject, threading.Lock()), contextlib.closing(IndexWriter(top)) as index:
            base, earlier = self._open_base(subject)
            previous = replace(_merge(earlier), checkout_ns=checkout_ns, commit=_read_head(top))
            tree = save_tree(base, top, rules, previous=previous, generation=1, index=index)
            if all(tree.manifest != each.manifest for each in earlier):
                base.add_checkout(tree)
            index.commit()
        offer_base(top, tree)
        return True

    def _open_base(self, subject: str) -> tuple[BaseStore, list[Tree]]:
        """Return the base to add to, with its checkouts. Listing those may retire a base."""
        if (base := BaseStore.find(self._blobs, subject)) is not None:
            checkouts = base.list_checkouts()
            if base.is_open():
                return base, checkouts
        return BaseStore.create(self._blobs, subject, policy.CHECKOUT_LIFETIME), []

    def copy_history(self, into: Path, *, workspace_id: str, url: str) -> str:
        """Write the git packs of the newest checkout to a directory, and return its packed refs."""
        base = BaseStore.find(self._blobs, policy.name_subject(workspace_id, url))
        if base is None or not (checkouts := base.list_checkouts()):
            return ""
        refs = b""
        for node in map(Node.decode, base.read_manifest(checkouts[0])):
            if node.path == ".git/packed-refs":
                refs = b"".join(base.read_chunks(node.chunks))
            elif pack := _GIT_PACK.fullmatch(node.path):
                draft = into / "tmp_seed"
                with draft.open("wb") as file:
                    file.writelines(base.read_chunks(node.chunks))
                draft.chmod(stat.S_IMODE(node.mode))
                draft.rename(into / pack[1])
        return os.fsdecode(refs)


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


def _unify_timestamps(top: Path, rules: TreeRules) -> int:
    """Give all files the time at which the checkout ended, and return it. Equal clones then have equal manifests."""
    checkout_ns = (top / ".git/HEAD").stat().st_mtime_ns
    for entry in walk(top, names=rules.exclude, paths=rules.ignore):
        if stat.S_ISREG(entry.status.st_mode) and not entry.skipped:
            os.utime(entry.name, ns=(checkout_ns, checkout_ns), dir_fd=entry.parent, follow_symlinks=False)
    return checkout_ns


def _merge(trees: Sequence[Tree]) -> Tree:
    """Return a tree that names all chunks of these trees. Its parts are sorted so that each pack is read once."""
    parts = {reference: packs for tree in trees for reference, packs in tree.manifest.items()}
    manifest = dict(sorted(parts.items(), key=lambda part: Chunk.decode(part[0]).pack))
    outlines = {reference: outline for tree in trees for reference, outline in tree.outlines.items()}
    return Tree("", manifest, [], [], [], outlines=outlines)
