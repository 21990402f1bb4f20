"""Track the pools of a session worker, the local worker that runs the sessions of `oah exec`.

Each such session has a pool of its own. The supervisor, which manages local workers, changes the list at run time.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.served_work import ServedWork


class ServedPools:
    """The pools that the worker for `oah exec` sessions currently serves. They can change while it runs.

    Written by one thread at a time. Each attribute is replaced, never modified.

    Attributes:
        withdrawn: The profiles that cannot be served on any caller's `PATH`, with the reason.
    """

    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        self.lanes: tuple[Lane, ...] = ()
        self.withdrawn: Mapping[str, str] = {}
        self._repositories: tuple[Path, ...] = ()

    def replace(self, work: ServedWork, profiles: Sequence[str], withdrawn: Mapping[str, str]) -> None:
        """Switch to the pools that the supervisor assigns in `work`, with all `profiles` that are not `withdrawn`."""
        self._repositories = tuple(map(Path, work.repositories))
        self.names = tuple(work.pools)
        self.withdrawn = withdrawn
        self.lanes = tuple(Lane(pool, name) for pool in work.pools for name in profiles if name not in withdrawn)

    def list_repositories(self) -> Sequence[Path]:
        """Return the repositories of which the pools' sessions may have worktrees."""
        return self._repositories
