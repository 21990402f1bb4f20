"""The result of staging a clone's files. Staging visits every file, so the phases after a turn share one result."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from oah.adapters.git.command import OBJECT_ID
from oah.errors import AgentError


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """A clone's files at one time.

    Attributes:
        tree: The ID of the tree that a commit would have.
        head: The current commit, or None if the branch has no commit yet.
        is_complete: Whether git could read every file.
        added: The files that the head lacks, each with its line in `git ls-files --stage`.
        modified: The files that differ from the head's, in the same form.
        base_tree: The tree of the clone's base commit, if that is known.
        is_committed: Whether OAH has made `head` a commit of `tree`, which lacks any file that was written later.
    """

    tree: str
    head: str | None
    is_complete: bool = True
    added: Mapping[str, str] = field(default_factory=dict)
    modified: Mapping[str, str] = field(default_factory=dict)
    base_tree: str | None = None
    is_committed: bool = False


def parse_inspection(output: str) -> Inspection:
    """Parse the output of the shell function `inspect`. Raises AgentError."""
    header, _, listing = output.partition("\n")
    status, tree, head, base_tree = [*header.split(" "), "", "", ""][:4]
    if not OBJECT_ID.fullmatch(tree) or (head and not OBJECT_ID.fullmatch(head)):
        raise AgentError("git returned an invalid object ID", code="repository_failed")
    fields = listing.split("\0")
    files: dict[str, dict[str, str]] = {"A": {}, "M": {}}
    for (_, mode, _, blob, kind), path in zip(map(str.split, fields[::2]), fields[1::2], strict=False):
        files[kind][path] = f"{mode} {blob} 0\t{path}"
    return Inspection(
        tree=tree,
        head=head or None,
        is_complete=status == "0",
        added=files["A"],
        modified=files["M"],
        base_tree=base_tree if OBJECT_ID.fullmatch(base_tree) else None,
    )


class InspectionCache:
    """Caches the last result of staging a clone's files.

    Nothing is cached until `start` is called, because uploads and the agent can still change the files.
    """

    def __init__(self) -> None:
        self._is_started = False
        self.current: Inspection | None = None

    def start(self) -> None:
        """Clear the cache, and enable caching for later inspections."""
        self._is_started = True
        self.clear()

    def clear(self) -> None:
        """Forget the last inspection, because the files, the head or the ignore rules may change."""
        self.current = None

    def get(self, inspect: Callable[[], Inspection]) -> Inspection:
        """Return the last inspection, or make a new one."""
        inspection = self.current or inspect()
        if self._is_started:
            self.current = inspection
        return inspection

    def commit(self, tree: str, create: Callable[[], str]) -> str:
        """Call `create`, which moves the head to a commit of `tree`, and return the new head."""
        before = self.current
        self.clear()
        head = create()
        self.current = Inspection(
            tree=tree, head=head, base_tree=before.base_tree if before else None, is_committed=True
        )
        return head
