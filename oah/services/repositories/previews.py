"""Hold a session's preview for its owner. A *preview* is work that nobody has asked to publish.

A publication covers all files of a session. The checkout's `Approval` therefore records whether all of them may be
published, and an automatic run is refused while some are only a preview. Such a run comes from a watch, or from a
change's schedule.
"""

from __future__ import annotations

from dataclasses import replace

from oah.core.model.changes.change import CHANGE_METADATA_KEY, UNAPPROVED
from oah.core.model.ids import RunId
from oah.core.model.repositories.repository import Approval
from oah.core.model.runs.run import Run
from oah.core.model.watches.watch import WATCH_METADATA_KEY
from oah.core.policy.changes.tasks import has_preview
from oah.core.policy.repositories.publishing import name_files
from oah.errors import AgentError
from oah.ports.clone import CloneFiles
from oah.ports.store.changes import TaskStore
from oah.ports.store.runs.results import UploadStore
from oah.services.repositories.attempt import CheckoutRecord


class Previews:
    """Keeps the approval of one attempt's session up to date. Methods raise AgentError."""

    def __init__(
        self,
        run: Run,
        *,
        publishes: bool,
        is_in_change: bool,
        record: CheckoutRecord,
        files: CloneFiles,
        tasks: TaskStore,
        uploads: UploadStore,
    ) -> None:
        self._run = run
        self._publishes = publishes
        self._is_in_change = is_in_change
        self._record = record
        self._files = files
        self._tasks = tasks
        self._uploads = uploads
        self._earlier = record.state.approval
        change = run.metadata.get(CHANGE_METADATA_KEY)
        self._is_scheduled = isinstance(change, dict) and change.get("scheduled") is True
        self._is_automatic = publishes and (self._is_scheduled or WATCH_METADATA_KEY in run.metadata)
        options = run.options.get("publish", {})
        self._has_turn = not options.get("skip_agent", False)
        self._names_diff = "require_diff" in options

    def must_wait(self) -> bool:
        """Return whether the run must not start, because it would publish a preview."""
        run, state = self._run, self._record.state
        is_approved = state.approval is not None and state.approval.scope == "all"
        if is_approved if self._is_in_change else not self._is_automatic:
            return False
        work = self._tasks.read_work([run.session_id]).get(run.session_id) if state.base_commit else None
        if self._is_in_change and not has_preview(work):
            self._record.defer(approval=Approval(run_id=run.id, scope="all"))
        return self._is_automatic and has_preview(work, for_schedule=self._is_scheduled)

    def refuse(self) -> AgentError:
        """Return the error of a run that must wait."""
        message = "the run did not start, because its session has work that nobody has asked to publish"
        return AgentError(message, code=UNAPPROVED, hint=self._hint)

    def begin_turn(self) -> None:
        """Record that the files are about to change. A person's request to publish covers only a complete turn."""
        self._hold_uploads(since=self._earlier)
        if not self._has_turn:
            return
        approval = Approval(run_id=self._run.id)
        if self._is_automatic:
            approval = replace(approval, scope="schedule" if self._is_scheduled else "all")
        self._record.approve(approval)

    def end_turn(self) -> None:
        """Approve a complete turn that is to be published. A request that names a diff approves only that one."""
        self._hold_uploads(since=self._record.state.approval)
        if self._publishes and not self._names_diff:
            self._record.defer(approval=Approval(run_id=self._run.id, scope="all"))  # It is saved with the turn.

    def end_push(self) -> None:
        """Approve the files, because they have passed the gate."""
        if self._names_diff:
            self._record.update(approval=Approval(run_id=self._run.id, scope="all"))

    def _hold_uploads(self, *, since: Approval | None) -> None:
        """Keep an automatic run from publishing a file that a person has uploaded since a run was approved."""
        if not self._is_automatic:
            return
        uploaded = self._uploads.list_since(self._run.session_id, RunId(since.run_id) if since else None)
        if all(each.startswith(".git/") for each in uploaded):  # A watch keeps its own files there.
            return
        changed = self._files.list_differences(self._files.head(), self._files.working_tree())
        if paths := sorted(uploaded.keys() & set(changed)):
            self._record.approve(Approval(run_id=self._run.id))
            message = f"nothing was pushed, because nobody has asked to publish these uploads: {name_files(paths)}"
            raise AgentError(message, code=UNAPPROVED, hint=self._hint)

    @property
    def _hint(self) -> str:
        return f"read it with `oah session diff {self._run.session_id}`, then publish or undo it"
