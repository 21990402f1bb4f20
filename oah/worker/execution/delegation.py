"""Carry out a worker's part of delegation: move files, and keep a run open until it has all messages and results."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from oah.core.dialogue.input.message_format import format_agent_messages
from oah.core.model.runs.run import RunStatus
from oah.core.model.runs.turn import FollowUp
from oah.core.model.sessions.delegation import MAX_MESSAGES, Child, Merge, read_delegated
from oah.core.parsing.patch import FilePatch
from oah.core.policy.delegation import texts
from oah.core.policy.delegation.merges import needs_approval
from oah.core.policy.delegation.waits import Deadlock, News, NothingToAwait, WaitEnd
from oah.errors import AgentError, Conflict, LeaseError, OahError, Unavailable
from oah.ports.agent import TurnStatus
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Ids
from oah.ports.file_exchange import OpenExchange
from oah.ports.store.delegation import DelegationStore, Pending
from oah.ports.store.fleet.commands import WorkerCommand
from oah.ports.store.protocol import RunStore
from oah.ports.workdir import LocalDirectories
from oah.worker.context import ProfileRules
from oah.worker.execution.endings import StepFailed
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.execution.turn_control import AttemptControl

log = logging.getLogger(__name__)

_POLL_SECONDS = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class DelegationServices:
    """The collaborators that all attempts of a worker share."""

    store: DelegationStore
    runs: RunStore
    broker: Broker
    ids: Ids
    exchanges: OpenExchange
    directories: LocalDirectories


class AttemptDelegation:
    """One attempt of a lead or a child."""

    def __init__(
        self,
        services: DelegationServices,
        control: AttemptControl,
        files: AttemptFiles,
        profile: ProfileRules,
        warn: Callable[[str], None],
    ) -> None:
        self._services = services
        self._control = control
        self._files = files
        self._profile = profile
        self._warn = warn
        self._session = files.session
        self._run = control.assignment.started.run
        self._exchange = services.exchanges(files.session, self._run, files.home)
        self._has_ended = False

    def prepare_files(self) -> None:
        """Give a child its lead's files, or find out which changes a lead's files have. Raises OahError."""
        try:
            if (delegated := read_delegated(self._session)) is None:
                self._reconcile_applied()
            else:
                self._services.directories.open(self._session, self._files.home)
                self._exchange.receive(delegated["files"])
        except Unavailable:
            raise
        except (OahError, OSError) as error:
            raise AgentError(f"cannot prepare the files for delegation: {error}", code="delegation_files") from error

    def _reconcile_applied(self) -> None:
        for child in self._list_children():
            if self._files.home.cwd_is_older:
                self._exchange.forget_applied(child.session.id)
            if (applied := self._exchange.find_applied(child.session.id)) != child.applied:
                self._control.store.delegation.record_applied(child.session.id, applied)

    def serve(self, command: WorkerCommand) -> None:
        """Answer a `FILES` command. This runs in its own thread, while the agent waits for its tool."""
        answer: dict[str, Any]
        with self._files.lock:
            if self._has_ended or self._control.is_interrupted():
                return
            try:
                is_apply = "apply" in command.data
                answer = {"merge": self._apply(command.data)} if is_apply else {"files": self._exchange.share()}
            except Exception as error:  # The agent would otherwise wait forever.
                log.warning("run %s: %s", self._run.id, error, exc_info=not isinstance(error, OahError))
                answer = {"error": self._control.access.mask.text(f"the files were not transferred: {error}")}
        with suppress(StepFailed):
            self._control.store.delegation.answer_request(command.id, answer)

    def _apply(self, request: Mapping[str, Any]) -> Merge:
        [child] = self._list_children(request["apply"])
        delegated = read_delegated(child.session)
        if delegated is None or child.change is None or child.change.error is not None:
            raise OahError(child.change.error or "" if child.change else "the child's runs have expired")
        directory = delegated["files"]["directory"] if delegated["files"] else ""

        def withhold(file: FilePatch) -> bool:
            return not request["unrestricted"] and needs_approval(file, directory, self._profile.agent_files)

        merge = self._exchange.apply(child.session.id, delegated, child.change, withhold)
        self._control.store.delegation.record_applied(child.session.id, child.change.digest)
        if omitted := ", ".join(filter(None, (*merge["withheld"], child.change.warning))):
            self._warn(f"the change of {child.name} ({child.session.id}) was applied without: {omitted}")
        return merge

    def list_follow_ups(self, save_files: Callable[[], None]) -> Iterator[FollowUp]:
        """Yield a turn for each arrival of news, until none can follow. Raises StepFailed or LeaseError."""
        previous: WaitEnd | None = None
        while not isinstance(end := self._await_news(save_files), NothingToAwait):
            if isinstance(end, Deadlock) and end == previous:
                message = f"the lead has finished, but these children wait for its message: {', '.join(end.names)}"
                raise StepFailed(TurnStatus.FAILED, "delegation_deadlock", message)
            text = (
                format_agent_messages(end.messages)
                if isinstance(end, News)
                else f"[OAH] {texts.describe_deadlock(end)}"
            )
            yield FollowUp(text, "delegation")
            previous = end

    def _await_news(self, save_files: Callable[[], None]) -> WaitEnd:
        if self._control.store.message_waits.has_loop(self._session, self._run.id):
            message = f"one agent has sent another {MAX_MESSAGES} messages, which counts as a loop"
            raise StepFailed(TurnStatus.FAILED, "message_loop", message)
        call = self._services.ids.nonce()
        with self._control.budget:
            if isinstance(end := self._poll(call), Pending):
                self._control.outlast_outage(save_files)
            while isinstance(end, Pending):
                self._control.pause(_POLL_SECONDS)
                end = self._poll(call)
        return end

    def _poll(self, call: str) -> WaitEnd | Pending:
        try:
            end = self._control.store.message_waits.poll(self._control.assignment.fence, call, after_turn=True)
        except Conflict as error:
            raise LeaseError(error.message) from error
        if isinstance(end, Pending) and end.worker is not None:
            with suppress(Unavailable):  # The next heartbeat finds the work too.
                self._services.broker.notify_workers([end.worker], fail_fast=True)
        return end

    def close(self) -> None:
        """Wait for a merge in progress, and allow no further one."""
        with self._files.lock:
            self._has_ended = True

    def warn_of_unapplied_work(self) -> None:
        """Warn about children whose change the files lack, and about any remaining conflict markers."""
        try:
            for child in self._services.store.list_children(self._session.workspace_id, self._session.id):
                change = f"the change of {child.name}"
                if child.has_unapplied_change and not self._was_warned_of(child):
                    # `oah session apply` merges the whole change, which can conflict with an applied part.
                    self._warn(
                        f"the latest change of {child.name} was not applied; ask the lead to apply it"
                        if child.applied
                        else f"{change} was not applied; get it with: oah session apply {child.session.id}"
                    )
                if paths := self._exchange.list_unresolved(child.session.id, child.name):
                    self._warn(f"{change} has left conflict markers in {', '.join(paths)}")
        except (OahError, OSError, ValueError) as error:
            self._warn(f"cannot check whether the children's changes were applied: {error}")

    def _was_warned_of(self, child: Child) -> bool:
        """Return whether the child last worked for an earlier run that has completed, and so has the warning."""
        parent = None if child.run is None else child.run.parent_run_id
        return parent is not None and self._services.runs.get_run(parent, None).status is RunStatus.COMPLETED

    def _list_children(self, name: str | None = None) -> list[Child]:
        return self._control.store.delegation.list_children(self._session.workspace_id, self._session.id, name=name)
