"""Choose the PATH on which agent programs are found."""

import os

from oah.adapters.agents.host_client.spawn_request import DEFAULT_PATH
from oah.settings import Settings


def agent_path(settings: Settings, *callers: str, inherit: bool = True) -> str:
    """Return `worker.path` if it is set, or else the callers' PATH, this process's and the system directories.

    Without `inherit`, this process's is left out. Relative entries are dropped, because they would resolve inside a
    session's working directory.
    """
    if settings.worker.path:
        return settings.worker.path
    own = os.get_exec_path() if inherit else []
    entries = [*os.pathsep.join(callers).split(os.pathsep), *own, *DEFAULT_PATH.split(os.pathsep)]
    return os.pathsep.join(dict.fromkeys(entry for entry in entries if os.path.isabs(entry)))
