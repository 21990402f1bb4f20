"""Carry out the delegation tools for an agent that runs in an OAH session.

Steps that need the agent's files, such as merging a child's change, are passed to the session's worker.
"""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, assert_never

from oah.core.dialogue.input.message_format import format_agent_messages
from oah.core.model.access.actor import of_run
from oah.core.model.ids import SessionId
from oah.core.model.messaging.message import Sender
from oah.core.model.runs.run import Run, RunStatus
from oah.core.model.sessions.applies import MergeStart
from oah.core.model.sessions.delegation import (
    LEAD,
    Child,
    ChildState,
    Delegated,
    SharedFiles,
    find_lead,
    read_delegated,
)
from oah.core.model.sessions.session import SessionState
from oah.core.policy.delegation import texts
from oah.core.policy.delegation.child_fields import derive_delegate
from oah.core.policy.delegation.inheritance import follow_lead
from oah.core.policy.delegation.tools import Offer, offer_to_child, offer_to_lead
from oah.core.policy.delegation.waits import Deadlock, News, NothingToAwait, TimeIsUp, parse_limit
from oah.core.policy.sessions.settings import find_level
from oah.core.specs.run import RunSpec
from oah.errors import Conflict, Forbidden
from oah.ports.store.delegation import Pending
from oah.services.delegation.holds import HoldReporter
from oah.services.delegation.tools import Tools, ToolServices
from oah.services.runs import sessions
from oah.services.runs.children import ParentScope


class SessionTools(Tools):
    """The delegation tools for an agent that runs in a lead's session or in a child's session.

    The constructor raises Forbidden `delegation_off` for a session that is neither a lead nor a child.
    """

    def __init__(self, services: ToolServices, call: str, scope: ParentScope) -> None:
        fence = scope.fence
        if (lead := find_lead(scope.own)) is None:
            raise Forbidden("this session was created without delegate_to", code="delegation_off")
        sender = Sender(by=of_run(fence.run_id), session_id=fence.session_id, run_id=fence.run_id)
        super().__init__(services, call, scope.workspace_id, lead, sender)
        self._scope = scope
        self._own = scope.own
        self._fence = fence
        self._holds = HoldReporter(services.store, services.broker, services.clock, fence)
        self._limit: timedelta | None = None
        self._is_lead = lead == scope.own.id

    @property
    def offer(self) -> Offer:
        """See `Tools`."""
        delegated = read_delegated(self._own)
        return offer_to_lead(self._own.options["delegate_to"]) if delegated is None else offer_to_child(delegated)

    def _start(self, name: str, task: str, settings: Mapping[str, str]) -> str | Pending:
        sessions.require_pool(self._store.access, self._own.lane.pool, self._workspace_id)
        answer = self._ask_worker({})
        if isinstance(answer, Pending):
            return answer
        agent = settings.get("agent", self._own.options["delegate_to"][0])
        child = derive_delegate(
            self._scope.describe_parent(self._services.rules),
            SessionId(self._services.ids.new("ses")),
            Delegated(lead=self._own.id, name=name, files=answer["files"]),
            agent=agent,
        )
        self._give_task(self._store.delegation.add_child(self._lead, name, child, self._scope.parent), task)
        place = "on a copy of your files" if answer["files"] else "without your files, which are in no git repository"
        if answer["files"] and answer["files"].get("starts_in_directory") and answer["files"]["directory"]:
            place += f", in {answer['files']['directory']} like you"
        return f"Started {name} ({agent}) {place}. Use wait for its result."

    def _continue(self, child: Child, task: str, earlier: Run | None, settings: Mapping[str, str]) -> str | Pending:
        started_at = self._store.runs.get_run(self._fence.run_id, None).started_at
        is_untouched = child.run is not None and started_at is not None and child.run.created_at < started_at
        if earlier and earlier.status is RunStatus.COMPLETED and is_untouched:
            # An earlier attempt made this call, and the restored conversation lacks it.
            return f"You gave this task before an interruption. {texts.describe_result(child.name, earlier)}"
        files = self._offer_files([child])
        if isinstance(files, Pending):
            return files
        self._prepare(child)
        self._give_task(child.session.id, task)
        return texts.describe_next_task(child.name, files)

    def _prepare_waking(self, names: Sequence[str]) -> Pending | None:
        children = self._list_children() if self._is_lead else []
        idle = [each for each in children if each.name in names and each.state is ChildState.IDLE]
        files = self._offer_files(idle) if idle else None
        return files if isinstance(files, Pending) else None

    def _offer_files(self, children: Sequence[Child]) -> SharedFiles | Pending | None:
        """Let the next run of each child start from the lead's current files."""
        answer = self._ask_worker({"children": [each.name for each in children]})
        if isinstance(answer, Pending):
            return answer
        files: SharedFiles | None = answer["files"]
        if files is not None:
            for child in children:
                self._store.delegation.offer_files(child, files)
        return files

    def _list(self) -> str | Pending:
        """List the children, after the worker has checked which of their changes are in the lead's files."""
        if self._is_lead and any(each.applied or each.has_unapplied_change for each in self._list_children()):
            answer = self._ask_worker({"inspect": True})
            if isinstance(answer, Pending):
                return answer
        return super()._list()

    def _give_task(self, child: SessionId, task: str) -> None:
        run = self._store.runs.get_run(self._fence.run_id, None)
        recovery = {"strategy": run.recovery_strategy, "max_attempts": run.recovery_max_attempts}
        self._submit(
            child, RunSpec.parse({"input": task, "parent_run_id": run.id, "recovery": recovery}), self._scope.parent
        )

    def _prepare(self, child: Child) -> None:
        """Reopen a child that was closed with its lead, and give it the lead's current settings."""
        services = self._services
        lead = self._store.sessions.get_acting_session(SessionId(self._lead), self._workspace_id)
        if changes := follow_lead(child.session, lead, services.rules):
            sessions.update(
                self._store,
                services.broker,
                child.session,
                changes,
                rules=services.rules,
                by=self._sender.by,
                is_request=True,
            )
        if child.session.state is not SessionState.OPEN:
            self._store.delegation.set_closes_with_lead(child.session.id, closes=True)
            sessions.reopen(self._store, child.session, home_retention=services.home_retention, by=self._sender.by)

    def _list_recipients(self) -> dict[str, SessionId]:
        everyone = {LEAD: SessionId(self._lead), **super()._list_recipients()}
        return {name: session_id for name, session_id in everyone.items() if session_id != self._own.id}

    def _wait_for(self, name: str | None = None, page: str | None = None, seconds: str | None = None) -> str | Pending:
        self._limit = None if seconds is None else parse_limit(seconds)
        return super()._wait_for(name, page)

    def _wait(self, child: Child | None) -> str | Pending:
        # An unreported result arrives as a message, which also ends a wait that this call has begun.
        if child and child.run and child.state is ChildState.IDLE and self._store.delegation.is_reported(child.run):
            return self._describe_again(child.name, child.run)
        if self._is_lead:
            self._holds.report()
        match end := self._store.message_waits.poll(self._fence, self._call, limit=self._limit):
            case Pending():
                return end
            case News():
                return format_agent_messages(end.messages)
            case Deadlock():
                raise Conflict(texts.describe_deadlock(end), code="delegation_deadlock")
            case NothingToAwait():
                return texts.NO_WORK if self._is_lead else "No message can arrive now. End your turn."
            case TimeIsUp():
                return texts.TIME_IS_UP
            case _:
                assert_never(end)

    def _apply(self, child: Child, start: MergeStart) -> str | Pending:
        level = find_level(self._own, self._services.rules)
        if level == "read_only":
            raise Forbidden("applying a change needs the permission to edit, and this session is read_only")
        if child.change is None:
            message = f"no change of {child.name} is stored, because its runs were cut short or have expired"
            raise Conflict(message, code="delegation_files", hint="delegate to it again")
        if not (child.has_unapplied_change or child.applied or start is not MergeStart.COUNTED):
            return f"{child.name} has changed no files."
        rights = {"unrestricted": level == "all", "unasked": level in ("edit", "all")}
        options = {MergeStart.BASE: {"from_base": True}, MergeStart.LAST: {"only_new": True}}.get(start, {})
        answer = self._ask_worker({"apply": child.name, **rights, **options})
        return answer if isinstance(answer, Pending) else texts.describe_merge(child.name, answer["merge"])

    def _ask_worker(self, request: Mapping[str, Any]) -> Mapping[str, Any] | Pending:
        answer = self._store.delegation.ask_worker(self._fence, self._call, request)
        if not isinstance(answer, Pending) and "error" in answer:
            raise Conflict(answer["error"], code="delegation_files")
        return answer
