"""The records of a snapshot.

A *chunk* is a piece of a file, identified by its SHA-256 hash. A *pack* is a compressed blob of chunks. A *tree*
describes one directory with a *manifest* of one JSON line per entry, which is itself stored as chunks. A *snapshot* is
a blob that names a session's trees. It is written last, so an interrupted save leaves only unreferenced packs.

A snapshot that builds on a base has format 2. Releases up to 0.4.0 refuse it, and do not fall back to an older one.
"""

import base64
import hashlib
import json
import stat
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from oah.core.model.storage.checkpoint import TurnPosition
from oah.core.policy.storage.shared_bases import is_git_store, is_shared

CHUNK_BYTES = 512 * 1024
HOME, WORK, GIT_STATE, BASELINE = "home", "work", "git", "baseline"
"""The names of a snapshot's trees. Only a checkpoint has the baseline of its run's diff."""
CHECKOUT_TIME = -1
"""A placeholder in `mtime_ns`, which means that the file's timestamp is its tree's `checkout_ns`."""
_PRIVATE_VERSION = 1
_SHARED_VERSION = 2
_DECODER = json.JSONDecoder()


class SnapshotDamaged(Exception):
    """A blob of a snapshot is missing, or does not match its hash. `key` names that blob, if it is known."""

    def __init__(self, message: str, *, key: str | None = None) -> None:
        super().__init__(message)
        self.key = key


class SharedBaseDamaged(SnapshotDamaged):
    """A damaged blob belongs to a shared base, so its content may be available elsewhere."""


class Chunk(NamedTuple):
    """A chunk's hash and its position in an uncompressed pack."""

    digest: str
    pack: str
    offset: int
    size: int

    def encode(self) -> str:
        """Return the reference that manifests hold."""
        return f"{self.digest} {self.pack} {self.offset} {self.size}"

    @classmethod
    def decode(cls, reference: str) -> Chunk:
        """Parse the result of `encode`."""
        digest, pack, offset, size = reference.split()
        return cls(digest, pack, int(offset), int(size))


class Node(NamedTuple):
    """A manifest entry. `chunks` holds a file's chunk references, and `target` is that of a symbolic link."""

    path: str
    mode: int
    mtime_ns: int
    chunks: list[str]
    target: str

    def encode(self) -> str:
        """Return the manifest line, which is ASCII."""
        return json.dumps(self)

    @classmethod
    def decode(cls, line: str) -> Node:
        """Parse a manifest line."""
        return cls(*_DECODER.raw_decode(line)[0])

    @staticmethod
    def decode_path(line: str) -> str:
        """Parse only the path of a manifest line."""
        return str(_DECODER.raw_decode(line, 1)[0])

    @property
    def size(self) -> int:
        """A file's size in bytes."""
        return sum(int(each.rpartition(" ")[2]) for each in self.chunks)

    @property
    def packs(self) -> set[str]:
        """The packs that hold a file's content."""
        return {each.split()[1] for each in self.chunks}


@dataclass(frozen=True, slots=True)
class Tree:
    """One saved directory.

    Attributes:
        path: Where the directory was.
        manifest: The manifest's chunk references in order, each with the packs that it and its entries need.
        excluded: Paths that the configuration leaves out.
        dropped: Rebuildable directories that were left out to fit the size limit.
        unreadable: Paths that the agents' user does not own or cannot read.
        checkout_ns: The timestamp of the files of a shared checkout. It is kept here, so sessions can share manifests.
        commit: The commit of that checkout.
        outlines: For each part of the manifest that is in a repository's base, the result of `outline_part`.
    """

    path: str
    manifest: Mapping[str, list[str]]
    excluded: list[str]
    dropped: list[str]
    unreadable: list[str]
    checkout_ns: int | None = None
    commit: str | None = None
    outlines: Mapping[str, list[str]] = field(default_factory=dict)

    @classmethod
    def decode(cls, document: Mapping[str, Any]) -> Tree:
        """Parse a tree, ignoring added fields."""
        return cls(**{name: document[name] for name in cls.__slots__ if name in document})

    @property
    def has_base(self) -> bool:
        """Whether the tree builds on a base."""
        return self.checkout_ns is not None or any(map(is_shared, self.packs))

    @property
    def packs(self) -> set[str]:
        """The packs that a restore needs."""
        return {*packs for packs in self.manifest.values()}


@dataclass(frozen=True, slots=True)
class CheckpointNote:
    """The extra fields of a snapshot that is a checkpoint.

    Attributes:
        settled: The snapshot that the session's last settled run left, if any.
        baseline: The text that identifies the tree `BASELINE`, or an empty one if there is none.
    """

    position: TurnPosition
    settled: str | None
    baseline: str

    @classmethod
    def decode(cls, document: Mapping[str, Any]) -> CheckpointNote:
        """Parse a note, ignoring added fields."""
        fields = {name: document["position"][name] for name in TurnPosition.__slots__}
        fields["at"] = datetime.fromisoformat(fields["at"])
        return cls(TurnPosition(**fields), document["settled"], document["baseline"])


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A session's trees, the storage ID of the host that saved them, and the ID of the agent's conversation."""

    trees: Mapping[str, Tree]
    place: str
    session_ref: str | None
    checkpoint: CheckpointNote | None = None

    @property
    def packs(self) -> set[str]:
        """The packs that a restore needs."""
        return {*tree.packs for tree in self.trees.values()}

    def encode(self) -> bytes:
        """Serialize as JSON."""
        version = _SHARED_VERSION if any(tree.has_base for tree in self.trees.values()) else _PRIVATE_VERSION
        return json.dumps({"version": version, **asdict(self)}, default=datetime.isoformat).encode()

    @classmethod
    def decode(cls, data: bytes) -> Snapshot:
        """Parse the result of `encode`, ignoring added fields. Raises ValueError for a later format."""
        document = json.loads(data)
        if document["version"] not in (_PRIVATE_VERSION, _SHARED_VERSION):
            raise ValueError(f"snapshot format {document['version']} needs a newer release of OAH")
        trees = {name: Tree.decode(tree) for name, tree in document["trees"].items()}
        note = document.get("checkpoint")
        return cls(trees, document["place"], document["session_ref"], CheckpointNote.decode(note) if note else None)


def outline_part(nodes: Iterable[Node]) -> list[str]:
    """Return the first path, the last path and a hash of the entries in one part of a manifest.

    Only the entries that every clone of a commit has are included. Without such entries, the list is empty. If the part
    is lost, this outline identifies and verifies its entries in a new clone.
    """
    facts = [
        (node.path, stat.S_IFMT(node.mode), node.mode & stat.S_IXUSR, node.target, [c.split()[0] for c in node.chunks])
        for node in nodes
        if not is_git_store(node.path)
    ]
    return [facts[0][0], facts[-1][0], hash_chunk(json.dumps(facts).encode())] if facts else []


def hash_chunk(data: bytes) -> str:
    """Return the hash that identifies a chunk."""
    return base64.b64encode(hashlib.sha256(data).digest()).decode()
