"""Move objects and refs in and out of a clone, for the worker's git that talks to the server."""

import os
from collections.abc import Collection, Mapping
from typing import IO

from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.command import BASE_REF, OBJECT_ID

TRACKING = "refs/remotes/origin"


class CloneTransfer:
    """The clone's side of a fetch or a push. Methods raise AgentError."""

    def __init__(self, shell: CloneShell) -> None:
        self._shell = shell

    def read_url(self) -> str:
        """Return the URL from which the clone came."""
        return self._shell.run("g config --local remote.origin.url || :")

    def write_url(self, url: str) -> None:
        """Record the server's new URL."""
        self._shell.run('g config --replace-all remote.origin.url "$1"', url)

    def list_roots(self) -> list[str]:
        """Return the oldest commits of the base commit's history."""
        return OBJECT_ID.findall(self._shell.run(f"g rev-list --max-parents=0 {BASE_REF}"))

    def list_recent(self, *, with_remotes: bool) -> list[str]:
        """Return some commits that the clone has, so that a transfer can leave out their history."""
        script = f'g rev-list -100 HEAD; g rev-parse "$@" {BASE_REF}'
        return OBJECT_ID.findall(self._shell.run(script, *(["--remotes"] if with_remotes else [])))

    def list_branches_with(self, commits: Collection[str]) -> list[str]:
        """Return the server's branches that have any of these commits."""
        script = f'g for-each-ref --format="%(refname:lstrip=3)" "$@" {TRACKING}'
        return self._shell.run(script, *(f"--contains={each}" for each in commits)).split()

    def update_refs(self, *, deleted: Collection[str], moved: Mapping[str, str]) -> None:
        """Delete and move refs. Deletions come first, because a name may be in the way of a new branch."""
        deletions = "".join(f"delete {ref}\n" for ref in deleted)
        updates = "".join(f"update {ref} {commit}\n" for ref, commit in moved.items())
        for lines in filter(None, (deletions, updates)):
            self._shell.run("g update-ref --no-deref --stdin", stdin=os.fsencode(lines))

    def write_pack(self, revisions: bytes, into: IO[bytes], *, with_blobs: bool) -> None:
        """Write a pack with the objects that the revisions select."""
        options = () if with_blobs else ("--filter=blob:none",)
        self._shell.run('g pack-objects -q --revs --stdout "$@"', *options, stdin=revisions, into=into)

    def store_pack(self, pack: IO[bytes]) -> None:
        """Add the objects of a pack."""
        self._shell.run("g index-pack --stdin", stdin=pack)

    def read_lfs_object(self, path: str, into: IO[bytes]) -> None:
        """Copy a file from below `.git`."""
        self._shell.run('cat "$1"', f".git/{path}", into=into)

    def store_lfs_object(self, path: str, content: IO[bytes]) -> None:
        """Store a file below `.git`."""
        self._shell.run('mkdir -p "${1%/*}" && cat > "$1.new" && mv "$1.new" "$1"', f".git/{path}", stdin=content)

    def check_out_missing(self) -> None:
        """Write the files of the index that the directory lacks."""
        self._shell.run("g ls-files -dz | g checkout-index -z --stdin")
