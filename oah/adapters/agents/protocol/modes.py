"""Track whether an agent is in plan mode, in which it proposes a plan before it may edit files.

The state is kept in the session's home, so that it moves between workers with the conversation.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace

from oah.adapters.agents.session_files import open_home
from oah.core.dialogue.config.options import PermissionsTable
from oah.core.dialogue.protocol.fields import Json, get_text
from oah.core.dialogue.protocol.planning import Planning, is_planning
from oah.ports.agent import AgentSpec

_FILE = ".oah-plan-mode.json"
_MAX_BYTES = 4096


class SessionMode:
    """Selects the permission mode of one agent process, and tracks when it enters and leaves plan mode.

    The state is kept in a file in the session's home. The agent can edit that file, so it names no mode. It only
    decides between plan mode and the profile's mode for the session's permission level. At the level `plan`, the mode
    of `ask` applies once the plan is approved.
    """

    def __init__(self, spec: AgentSpec, levels: PermissionsTable, warn: Callable[[str], None]) -> None:
        self._spec = spec
        self._level: str = spec.options.get("permissions", "")
        self._plan_mode = levels.plan.mode if levels.plan else ""
        self._approved_mode = levels.ask.mode if levels.ask else ""
        self._warn = warn
        self._file = open_home(spec).file(_FILE)
        self._run_id = spec.run_id
        self._latest: Planning | None = None
        self._is_planning = False

    def restore(self, configured: str) -> str:
        """Load the stored planning state, and return the mode in which a new process starts. May raise Unavailable.

        `configured` is the profile's mode for the session's permission level.
        """
        if not self._plan_mode:
            return configured
        self._latest = self._read()
        self._is_planning = is_planning(self._latest, self._level, self._run_id, self._spec.is_voided)
        if self._is_planning:
            return self._plan_mode
        return self._approved_mode if self._level == "plan" else configured

    def begin_turn(self, run_id: str) -> str | None:
        """Return the mode to select before a turn, if the process is in another one. Report it with `confirm`."""
        self._run_id = run_id
        if self._level != "plan" or self._is_planning:
            return None
        return self._plan_mode if is_planning(self._latest, self._level, run_id, self._spec.is_voided) else None

    def forbids(self, call: Json) -> bool:
        """Return whether a call would edit a file at the level `plan`, before a plan is approved."""
        return self._level == "plan" and self._is_planning and get_text(call, "kind") == "edit"

    def observe(self, update: Json) -> None:
        """Record the program's new mode if this update message announces one."""
        if get_text(update, "sessionUpdate") == "current_mode_update":
            self.confirm(get_text(update, "currentModeId"))

    def confirm(self, mode: str) -> None:
        """Record that the program is in a mode."""
        if not (mode and self._plan_mode) or (mode == self._plan_mode) == self._is_planning:
            return
        self._is_planning = not self._is_planning
        begun = Planning(self._level, began=self._run_id)
        self._latest = begun if self._is_planning else replace(self._latest or begun, ended=self._run_id)
        try:
            self._file.replace(json.dumps(asdict(self._latest)).encode())
        except OSError as error:
            self._warn(f"the agent's change to the mode {mode} will not outlast its process: {error}")

    def _read(self) -> Planning | None:
        """Return the stored record of when planning began and ended, if it is valid.

        A record from another permission level is deleted, so that it cannot apply again when that level returns.
        """
        with suppress(OSError, ValueError, RecursionError):
            stored = json.loads(self._file.read(_MAX_BYTES))
            latest = Planning(get_text(stored, "level"), get_text(stored, "began"), get_text(stored, "ended"))
            if latest.level == self._level and latest.began.isidentifier() and f"_{latest.ended}".isidentifier():
                return latest
            self._file.remove()
        return None
