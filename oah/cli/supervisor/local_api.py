"""The requests that a supervisor makes to its own API. The SDK would double the supervisor's memory."""

import json
from typing import Any

from oah.cli.server_access.connection import read_admin_key
from oah.cli.supervisor.stack import StackPlan, fetch_page
from oah.errors import Unavailable
lazy from oah.core import documents

_WORK_FIELDS = ("ready", "running", "waiting", "unserved", "bound")


class LocalApi:
    """A minimal client for the supervisor's own API. Each method raises Unavailable if the API does not answer."""

    def __init__(self, plan: StackPlan) -> None:
        self._plan = plan

    def list_busy_pools(self) -> dict[str, documents.Pool]:
        """Return the pools that have work or whose load is unknown, by name."""
        pools = self._get("/v1/pools")["items"]
        return {each["pool"]: each for each in pools if not each["sure"] or any(each[name] for name in _WORK_FIELDS)}

    def get_session(self, session_id: str) -> documents.Session:
        """Return a session's document."""
        session: documents.Session = self._get(f"/v1/sessions/{session_id}")
        return session

    def has_runs(self, session_id: str) -> bool:
        """Return whether a session has an unfinished run, including a delayed or sleeping one."""
        session = self.get_session(session_id)
        return bool(session["active_run_id"] or session["queued_count"])

    def has_any_runs(self) -> bool:
        """Return whether any run is unfinished. Unlike the pools' load, this is never out of date."""
        return bool(self._get("/v1/runs?status=queued&status=running&status=waiting_tool&limit=1")["items"])

    def has_executing_runs(self) -> bool:
        """Return whether any run is active and not asleep, so that it should have an agent process."""
        runs = self._get("/v1/runs?status=running&status=waiting_tool")["items"]
        return any(not (each.get("wait_reason") or {}).get("asleep") for each in runs)

    def _get(self, path: str) -> Any:
        body = fetch_page(self._plan, path, key=read_admin_key(self._plan.data_dir))
        if body is None:
            raise Unavailable(f"the API did not return {path}")
        return json.loads(body)
