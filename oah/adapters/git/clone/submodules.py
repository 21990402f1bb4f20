"""Store and check out the submodules that the worker's git has downloaded for a clone."""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import IO, NamedTuple

from oah.adapters.git.clone.shell import CloneShell


class SubmoduleRepository(NamedTuple):
    """A submodule's repository. `parent` is the git directory of its superproject, such as `.git`."""

    parent: str
    name: str
    url: str


class CloneSubmodules:
    """The clone's side of a submodule's download. Methods raise AgentError."""

    def __init__(self, shell: CloneShell) -> None:
        self._shell = shell.including("submodules.sh")

    def are_declared(self) -> bool:
        """Return whether the clone has a `.gitmodules`. This starts no process."""
        return self._shell.notes.exists(".gitmodules")

    def follow(self, before: str) -> None:
        """Update, remove and check out the submodules after the head has moved from the commit `before`."""
        self._shell.call("follow_submodules", before)

    def fill(self) -> list[str]:
        """Check out the empty submodules whose commits the clone has, and return the paths of the others."""
        return self._shell.call("fill_submodules").splitlines() if self.are_declared() else []

    def list_new(self, paths: Collection[str]) -> list[str]:
        """Return the `paths` that are neither checked out nor a submodule of the clone's head."""
        return self._shell.call("list_new_submodules", *paths).split("\0")[:-1] if paths else []

    def lacks_commit(self, path: str, commit: str) -> bool:
        """Return whether a submodule is checked out and cannot be updated to a commit."""
        script = '[ ! -e "$1/.git" ] || [ -n "$(g -C "$1" branch -r --contains "$2")" ] || echo yes'
        return bool(self._shell.run(script, path, commit))

    def store_commit(self, path: str, commit: str, pack: IO[bytes]) -> None:
        """Store a pack from a submodule's server, if the submodule is checked out."""
        store = 'g -C "$1" index-pack --stdin && g -C "$1" update-ref "refs/remotes/oah/$2" "$2"'
        self._shell.run(f'[ ! -e "$1/.git" ] || {{ {store}; }}', path, commit, stdin=pack)

    def store_repositories(self, repositories: Iterable[SubmoduleRepository], archive: IO[bytes]) -> None:
        """Store the repositories of a submodule and its own submodules, so that `git submodule update` needs no server.

        `archive` is a tar file with paths below `.git`. An earlier repository of the same name keeps its files, and
        gets the new URL.
        """
        self._shell.call("store_submodules", *chain.from_iterable(repositories), stdin=archive)
