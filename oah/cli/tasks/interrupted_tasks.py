"""Recognize the tasks that a private server's crash or stop has interrupted.

Such a server runs a session only with the keys of a command, so these tasks wait until the user returns to them. The
API cannot know that, and calls them queued.
"""

from collections.abc import Mapping
from typing import Any

from oah.cli.server_access.connection import Connection
from oah.files import locks
lazy from oah.cli.data.placement import find_private_data_dir
lazy from oah.client import Client
lazy from oah.core import documents


def list_tasks(connection: Connection, **filters: Any) -> list[documents.ListedSession]:
    """List sessions with their tasks. An interrupted task needs the user, for an answer or to resume it."""
    sessions = connection.client.sessions(tasks=True, **filters)
    for session in sessions:
        task = session.get("task")
        if task and task["state"] in ("queued", "working") and not connection.is_served(session):
            session["task"] = _describe_interruption(connection.client, session["id"], task)
    return sessions


def _describe_interruption(client: Client, session_id: str, task: documents.Task) -> documents.Task:
    runs = client.session_queue(session_id)
    if not runs:
        return task
    wait = find_lost_wait(client, runs[0])
    if wait is None:
        return {**task, "state": "stopped", "needs_user": True, "note": "its server has stopped"}
    text = wait["data"].get("question", {}).get("text") or wait["name"]
    return {**task, "state": "needs_answer", "needs_user": True, "run_id": runs[0]["id"], "question": text}


def find_lost_wait(client: Client, run: documents.Run) -> documents.Step | None:
    """Return the wait for input in which the run's latest attempt was lost."""
    reason: Mapping[str, object] = run.get("wait_reason") or {}
    is_awake = run["status"] == "waiting_tool" and not reason.get("asleep")
    if not (run["status"] == "queued" or (is_awake and not _is_alive(run["worker_id"] or ""))):
        return None
    wait = find_last_wait(client, run)
    if wait is None or wait["attempt"] != run["attempt"] or wait["state"] == "finished" or "children" in wait["data"]:
        return None
    return wait if is_awake or "answer" not in wait["data"] else None


def find_last_wait(client: Client, run: documents.Run, *, after: int = 0) -> documents.Step | None:
    """Return the run's latest wait, if it follows the step `after`."""
    waits = [each for each in client.steps(run["id"]) if each["kind"] == "wait" and each["number"] > after]
    return waits[-1] if waits else None


def _is_alive(worker_id: str) -> bool:
    return locks.is_locked(find_private_data_dir() / "workers" / worker_id.rpartition(".")[0] / "lock")
