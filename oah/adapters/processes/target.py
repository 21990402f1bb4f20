"""Scale the worker processes on this machine."""

from collections.abc import Sequence

from oah.adapters.processes.state_file import DesiredWorkers, PoolStateFile
from oah.errors import Conflict, Unavailable
from oah.ports.store.fleet.scaling import TargetState


class ProcessTarget:
    """`ScaleTarget` that identifies workers by name and removes only the named victims."""

    name = "processes"

    def __init__(self, state_file: PoolStateFile) -> None:
        self._state_file = state_file

    def read(self) -> TargetState:
        """Read the pool's state. Raises Unavailable if no supervisor is running."""
        entry = self._state_file.read()
        if not self._state_file.has_supervisor():
            raise Unavailable(
                f"the supervisor of pool '{self._state_file.pool}' on this machine has exited",
                code="no_supervisor",
                hint="run `oah up --workers MIN..MAX` or `oah worker supervise` with the controller's data directory",
            )
        pids = self._state_file.running()
        members = {name: f"pid {pids[name]}" if name in pids else "starting" for name in entry.members}
        return TargetState(
            size=len(entry.members),
            members=members,
            settled=set(pids) == set(members),
            host=entry.host,
            detail={"version": entry.version, "prefix": entry.prefix},
        )

    def select_for_removal(self, state: TargetState, idle: Sequence[str], count: int) -> Sequence[str]:
        """Choose up to `count` workers to remove: those in `idle` first, then the newest."""
        preferred = [name for name in idle if name in state.members]
        return [*preferred, *(name for name in reversed(list(state.members)) if name not in preferred)][:count]

    def resize(self, state: TargetState, size: int, *, victims: Sequence[str] = ()) -> None:
        """Update the desired workers. Raises Unavailable if the state changed or too few victims were named."""
        members = [name for name in state.members if name not in victims]
        if len(members) > size:
            raise Unavailable("scaling down would remove workers that may be busy", code="victims_uncertain")
        entry = DesiredWorkers(tuple(state.members), state.detail["version"], state.detail["prefix"], state.host)
        # A name can be reused only after its process exits, because a worker needs exclusive use of its directory.
        taken = {*state.members, *self._state_file.running()}
        number = 1
        while len(members) < size:
            name = f"{entry.prefix}-{number}"
            if name not in taken:
                members.append(name)
            number += 1
        try:
            self._state_file.update_members(entry, members)
        except Conflict as error:
            raise Unavailable(error.message, code=error.code) from error

    def close(self) -> None:
        """Do nothing, since this target holds no resources."""
