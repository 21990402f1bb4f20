"""Storage for watched repositories, their cursors and their threads."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Protocol

from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import Session
from oah.core.model.storage.session_file import Upload
from oah.core.model.watches.forge import ItemRef
from oah.core.model.watches.review import ReviewTally
from oah.core.model.watches.watch import Proposal, SessionMark, Thread, Watch
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits


class WatchStore(Protocol):
    """Stores which repositories are watched. Deleting a repository deletes its watch. Changes are audited."""

    def put_watch(self, watch: Watch, *, by: str) -> Watch:
        """Store a watch. If the repository has one for the same project, only its options change.

        Raises `NotFound` for an unknown repository, or `Conflict` if another watch has the project.
        """

    def delete_watch(self, workspace_id: WorkspaceId, name: str, *, by: str) -> Watch:
        """Delete a watch with its threads, and return it. Raises `NotFound`."""

    def list_watches(self, workspace_id: WorkspaceId | None) -> list[Watch]:
        """List the watches of one workspace or of all, by name."""

    def find_watch(self, watch_id: str) -> Watch | None:
        """Return a watch, if it exists."""

    def find_by_project(self, project: str) -> Watch | None:
        """Return the watch of a forge's repository, if it has one."""

    def find_repository(self, workspace_id: WorkspaceId, name: str) -> Mapping[str, Any] | None:
        """Return the fields of one stored repository, if it exists."""

    def wake(self, watch_id: str) -> None:
        """Ask for an early poll and survey."""

    def name_items(self, watch_id: str, refs: Collection[ItemRef]) -> None:
        """Ask for an early poll that reads these items."""

    def take_named_items(self) -> list[tuple[str, ItemRef]]:
        """Remove and return the items that `name_items` has stored, each with its watch's ID."""

    def begin_poll(self, watch: Watch, at: datetime) -> bool:
        """Record the start of a poll, or return False if another one has begun since the watch was read."""

    def end_poll(self, watch: Watch, cursor: datetime, error: str | None) -> None:
        """Record the result of a poll."""


class ThreadStore(Protocol):
    """Stores threads. A write returns None and changes nothing if the thread has changed or its watch is gone."""

    def list_active_threads(self, watch: Watch) -> list[Thread]:
        """List the threads whose sessions OAH follows."""

    def list_working_watches(self) -> set[str]:
        """Return the IDs of the watches with a thread that waits for its run."""

    def list_marks(self, watch: Watch) -> dict[ItemRef, tuple[int, SessionMark | None]]:
        """Return each active thread's version, and a summary of its session if that exists.

        This query is cheap. The summary changes whenever anything happens in the session.
        """

    def record_outcome(self, watch: Watch, number: int, state: str) -> None:
        """Record that a pull request is open, merged or closed, if a session has opened it."""

    def get_thread(self, watch: Watch, ref: ItemRef) -> Thread:
        """Return a thread. One that was never saved has version 0."""

    def save_thread(self, watch: Watch, thread: Thread, tally: ReviewTally | None = None) -> Thread | None:
        """Save a thread, and return it with its new version.

        If `tally` describes a completed review, the same transaction adds it to the repository's statistics.
        """

    def submit_run(
        self,
        watch: Watch,
        thread: Thread,
        run: NewRun,
        *,
        session: Session | None,
        files: Sequence[Upload],
        limits: SubmitLimits,
    ) -> tuple[Thread, AcceptedRun] | None:
        """Save a thread, a run, its files and any new session atomically. A refused run raises `RequestError`."""

    def list_proposals(self, watch: Watch, *, without_agents: Collection[str]) -> list[Proposal]:
        """List the open sessions that have checked out the repository, oldest first. `created` is not filled in.

        Sessions whose agent is in `without_agents` are left out, unless they belong to a change.
        """
