"""Keep each lead's children by name, and pass a lead's file requests to its worker."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any

from sqlalchemy import delete, exists, func, or_, select, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now
from oah.adapters.sql.db.text import sanitize_json
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.delegation.queries import is_child_of, is_named, list_unreported_runs, select_children
from oah.adapters.sql.git_repositories import read_last_session_diff
from oah.adapters.sql.messaging.relations import find_session
from oah.adapters.sql.messaging.wakes import ACTIVE
from oah.adapters.sql.runs.child_limits import require_active_parent
from oah.adapters.sql.runs.current_work import select_last_run
from oah.adapters.sql.runs.runs import find_fenced_run, load_runs, require_run
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.schema.delegation import CLOSES_WITH_LEAD, delegations, reported_runs
from oah.adapters.sql.schema.runs import runs, sessions, worker_commands
from oah.core.model.access.actor import of_run
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.messaging.mailbox import SESSION_PREFIX
from oah.core.model.runs.run import Run
from oah.core.model.sessions.delegation import Child, ChildState, SharedFiles, get_latest_files, read_delegated
from oah.core.model.sessions.session import Session, SessionState
from oah.core.options import DELEGATED
from oah.core.policy.delegation.texts import describe_result, is_worth_reporting
from oah.core.policy.delegation.workplace import name_later_base, offer_files
from oah.errors import Conflict
from oah.ports.store.delegation import Pending
from oah.ports.store.fleet.commands import CommandKind
from oah.ports.store.sessions.children import ParentAttempt
from oah.ports.store.types import RunFence

_ANSWER_TIMEOUT = timedelta(minutes=5)
_CLOSE_BATCH = 100
_IS_OPEN = sessions.c.state == SessionState.OPEN.value


class DelegationRepository(Repository):
    """Stores the named child sessions to which a session delegates tasks. Implements `DelegationStore`."""

    def add_child(self, lead: str, name: str, session: Session, parent: ParentAttempt | None) -> SessionId:
        """See `DelegationStore`.

        If concurrent calls use one name, its unique constraint lets only one create a child.
        """
        named = is_child_of(session.workspace_id, lead) & (delegations.c.name == name)
        with self._transaction([] if parent is None else [parent.session_id]) as transaction:
            connection = transaction.connection
            if parent is None:
                is_open = exists().where(sessions.c.id == delegations.c.session_id, _IS_OPEN)
                connection.execute(delete(delegations).where(named, ~is_open))
            elif (
                require_active_parent(transaction.hot.read_parents([parent.run_id]), parent).opened
                >= parent.bounds.in_all
            ):
                raise Conflict(f"a run may open at most {parent.bounds.in_all} sessions", code="too_many_children")
            insert_session(connection, session)
            row = {"session_id": session.id, "workspace_id": session.workspace_id, "lead": lead, "name": name}
            transaction.insert_or_ignore(delegations, **row, closes_with_lead=parent is not None)
            holder = SessionId(connection.execute(select(delegations.c.session_id).where(named)).scalar_one())
            if holder != session.id:
                connection.execute(delete(sessions).where(sessions.c.id == session.id))
            return holder

    def list_children(self, workspace_id: WorkspaceId, lead: str, *, name: str | None = None) -> list[Child]:
        """See `DelegationStore`."""
        statement = select_children(workspace_id, lead)
        if name is not None:
            statement = statement.where(delegations.c.name == name)
        if not lead.startswith(SESSION_PREFIX):
            statement = statement.where(_IS_OPEN)
        children = []
        with self._database.read() as connection:
            for row in connection.execute(statement).all():
                active = select(runs.c.id).where(runs.c.session_id == row.session_id, runs.c.status.in_(ACTIVE))
                shown = func.coalesce(active.scalar_subquery(), select_last_run())
                current = connection.scalar(select(shown).where(sessions.c.id == row.session_id))
                if (session := find_session(connection, row.session_id)) is not None:
                    applied, _, base = (row.applied or "").partition(" ")
                    child = Child(
                        name=row.name,
                        session=session,
                        state=ChildState(row.activity),
                        run=next(iter(load_runs(connection, runs.c.id == current)), None),
                        whole_change=read_last_session_diff(connection, session.id),
                        applied=applied or None,
                    )
                    is_current = child.change is not None and base == name_later_base(child)
                    children.append(child if is_current else replace(child, applied=None))
        return children

    def list_names(self, workspace_id: WorkspaceId, lead: str) -> list[str]:
        """See `DelegationStore`."""
        names = select(delegations.c.name).join(sessions, sessions.c.id == delegations.c.session_id)
        with self._database.read() as connection:
            return sorted(connection.scalars(names.where(is_child_of(workspace_id, lead), _IS_OPEN)))

    def has_busy_child(self, workspace_id: WorkspaceId, lead: str, *, suffix: str = "") -> bool:
        """See `DelegationStore`."""
        children = select_children(workspace_id, lead).where(_IS_OPEN, is_named(None, suffix)).order_by(None).subquery()
        busy = children.c.activity.in_([state.value for state in ChildState if state.is_busy])
        with self._database.read() as connection:
            return bool(connection.scalar(select(exists().where(busy))))

    def find_task(self, child: SessionId, task: str, parent: RunId | None) -> Run | None:
        """See `DelegationStore`."""
        same = select(runs.c.id).filter_by(session_id=child, input=task, parent_run_id=parent)
        with self._database.read() as connection:
            run_id = connection.scalar(same.order_by(runs.c.position.desc()).limit(1))
        with self._database.lookup() as sql:
            return None if run_id is None else require_run(sql, run_id, None)

    def take_result(
        self, workspace_id: WorkspaceId, lead: str, *, name: str | None = None, suffix: str = ""
    ) -> str | None:
        """See `DelegationStore`."""
        with self._database.read() as connection:
            if not list_unreported_runs(connection, workspace_id, lead, name, suffix):
                return None
        with self._transaction() as transaction:
            results = take_results(transaction, workspace_id, lead, name=name, suffix=suffix)
            return next((text for _, text in results), None)

    def is_reported(self, run: Run) -> bool:
        """See `DelegationStore`."""
        reported = select(reported_runs.c.run_id).filter_by(run_id=run.id, attempt=run.attempt)
        with self._database.read() as connection:
            return connection.execute(reported).first() is not None

    def offer_files(self, child: Child, files: SharedFiles) -> None:
        """See `DelegationStore`. A run that is already active has read its options, so it does not get these files."""
        with self._transaction([child.session.id]) as transaction:
            session = find_session(transaction.connection, child.session.id)
            if session is not None and (delegated := read_delegated(session)) and get_latest_files(delegated) != files:
                offered = offer_files(delegated, files, child.change.base if child.change else None)
                options = {**session.options, DELEGATED: offered}
                transaction.connection.execute(update(sessions).filter_by(id=session.id).values(options=options))

    def record_applied(self, child: Child, digest: str | None) -> None:
        """Record the digest of the child's change that was applied. See `DelegationStore`.

        If the change starts from a later git tree than the child's first task did, that tree is stored with the digest.
        The record then does not match the change of a new task.
        """
        base = name_later_base(child)
        applied = f"{digest} {base}" if digest and base else digest
        with self._database.write() as connection:
            connection.execute(update(delegations).filter_by(session_id=child.session.id).values(applied=applied))

    def list_children_to_close(self, lead: SessionId | None) -> list[SessionId]:
        """See `DelegationStore`."""
        state = select(sessions.c.state).where(sessions.c.id == delegations.c.lead).scalar_subquery()
        has_ended = or_(state.is_(None), state == SessionState.CLOSED.value)
        statement = select(delegations.c.session_id).where(CLOSES_WITH_LEAD, has_ended).limit(_CLOSE_BATCH)
        with self._database.read() as connection:
            return list(connection.scalars(statement if lead is None else statement.where(delegations.c.lead == lead)))

    def set_closes_with_lead(self, child: SessionId, *, closes: bool) -> None:
        """See `DelegationStore`."""
        with self._database.write() as connection:
            connection.execute(update(delegations).filter_by(session_id=child).values(closes_with_lead=closes))

    def ask_worker(self, fence: RunFence, call: str, request: Mapping[str, Any]) -> Mapping[str, Any] | Pending:
        """See `DelegationStore`."""
        with self._database.read() as connection:
            state = select(worker_commands.c.answer, age_us(worker_commands.c.at).label("age"))
            sent = connection.execute(state.where(worker_commands.c.request_id == call)).first()
        if sent is not None:
            is_lost = sent.age > _ANSWER_TIMEOUT // MICROSECOND  # A worker reads each command only once.
            return sent.answer or ({"error": "your worker did not answer; try again"} if is_lost else Pending())
        with self._transaction([fence.session_id]) as transaction:
            run = require_fenced_run(transaction, fence)
            command = {"worker_id": run.worker_id, "kind": CommandKind.FILES.value, "given_by": of_run(run.id)}
            target = {"run_id": run.id, "attempt": run.attempt, "request_id": call}
            transaction.insert_or_ignore(worker_commands, **command, **target, data=dict(request), at=now())
            return Pending(run.worker_id)

    def answer_request(self, command_id: int, answer: Mapping[str, Any]) -> None:
        """See `DelegationStore`."""
        values = {"answer": sanitize_json(dict(answer)), "answered_at": now()}
        with self._database.write() as connection:
            connection.execute(update(worker_commands).filter_by(id=command_id).values(**values))


def take_results(
    transaction: Transaction,
    workspace_id: str,
    lead: str,
    reader: RunId | None = None,
    *,
    name: str | None = None,
    suffix: str = "",
) -> Iterator[tuple[str, str]]:
    """Mark the unreported results of a lead's children as reported, and yield a unique key and a description for each.

    `reader` is the lead's run that receives the results. A result that is not worth reporting to that run is marked but
    not yielded. `name` and `suffix` select the children, as in `is_named`.
    """
    for row in list_unreported_runs(transaction.connection, workspace_id, lead, name, suffix):
        transaction.insert_or_ignore(reported_runs, run_id=row.id, attempt=row.attempt)
        run = require_run(transaction.hot, row.id, None)
        if is_worth_reporting(run, reader):
            yield f"{row.id}_{row.attempt}", describe_result(row.name, run)


def require_fenced_run(transaction: Transaction, fence: RunFence) -> Run:
    """Return the run of an active attempt, or raise Conflict."""
    if (run := find_fenced_run(transaction, fence)) is None:
        raise Conflict("this attempt of the run has ended", code="attempt_over")
    return run
