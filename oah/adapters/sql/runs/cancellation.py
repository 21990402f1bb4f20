"""Cancel runs together with their descendants in one transaction.

Sessions must be locked in ID order, so the sessions of the whole tree are read before the transaction begins. If a run
is submitted to another session in between, the transaction is rolled back and repeated with that session too.
"""

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import replace

from sqlalchemy import ColumnElement, Connection, select

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import in_values
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.run_tree import walk
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.descendants import CHILDREN, LIVE, add_ancestors, find_runs_to_cancel
from oah.adapters.sql.runs.list_filters import match_selection
from oah.adapters.sql.runs.runs import cancel_locked_runs, load_runs
from oah.adapters.sql.runs.session_audit import audit_session, was_open
from oah.adapters.sql.schema.runs import runs
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run, RunKind, RunStatus, StopReason
from oah.errors import NotFound
from oah.ports.store.protocol import CancelReply, CancelResult
from oah.ports.store.types import RunSelection


class _SessionsNotLocked(Exception):
    """Some of the runs to cancel belong to sessions that the transaction has not locked."""

    def __init__(self, session_ids: set[SessionId]) -> None:
        self.session_ids = session_ids


class CancellationRepository(Repository):
    """Cancels runs together with their descendant runs. Implements `CancellationStore`."""

    def cancel_runs(
        self,
        run_ids: Sequence[RunId],
        workspace_id: WorkspaceId | None,
        *,
        by: str,
        only_if: RunSelection | None = None,
    ) -> list[CancelReply]:
        require_storable(by=by)
        with self._database.read() as connection:
            selected = _select_ids(connection, run_ids, workspace_id)
            session_ids = _find_tree_sessions(connection, self._database.statements(connection), selected)

        def cancel(transaction: Transaction) -> list[CancelReply]:
            if only_if is None:
                replies = _cancel_trees(transaction, selected, by=by)
            else:
                replies = _cancel_matching(transaction, selected, only_if, by=by)
            _audit(transaction.connection, replies, set(run_ids), by=by)
            return replies

        return self._with_locks(session_ids, cancel)

    def preview_cancel(
        self, run_ids: Sequence[RunId], workspace_id: WorkspaceId | None, *, only_if: RunSelection | None = None
    ) -> list[CancelReply]:
        with self._database.read() as connection:
            selected = _select_ids(connection, run_ids, workspace_id)
            matching = set(_list_matching(connection, selected, only_if or RunSelection()))
            covered = _find_covered(self._database.statements(connection), list(matching))
            found = load_runs(connection, selected)

        def predict(run: Run) -> CancelResult:
            if run.id not in matching:
                return _explain_unchanged(run)
            if run.status.terminal and not covered.get(run.id):
                return CancelResult.TOO_LATE
            return CancelResult.REMOVED if run.status is RunStatus.QUEUED else CancelResult.SIGNALLED

        return [CancelReply(run, predict(run)) for run in found]

    def cancel_session(self, session_id: SessionId, *, by: str, children_of: RunId | None = None) -> list[CancelReply]:
        require_storable(by=by)
        selected = (runs.c.session_id == session_id) & runs.c.status.in_(LIVE)
        if children_of is not None:
            selected &= runs.c.parent_run_id == children_of
        with self._database.read() as connection:
            session_ids = _find_tree_sessions(connection, self._database.statements(connection), selected)

        def close(transaction: Transaction) -> list[CancelReply]:
            if session_id not in transaction.sessions:
                raise NotFound(f"session {session_id} not found")
            transitions.close_session(transaction, session_id)
            if was_open(transaction, session_id):
                audit_session(transaction, session_id, "session.closed", by=by)
            return _cancel_trees(transaction, selected, by=by)

        return self._with_locks({session_id, *session_ids}, close)

    def cancel_descendants(self, parents: Sequence[RunId]) -> list[CancelReply]:
        with self._database.read() as connection:
            sql = self._database.statements(connection)
            roots = sorted(add_ancestors(sql, parents))
            session_ids = {run.session_id for run in find_runs_to_cancel(sql, roots)}
        if not session_ids:
            return []
        return self._with_locks(session_ids, lambda transaction: _cancel_descendants(transaction, roots))

    def _with_locks(
        self, session_ids: Iterable[SessionId], cancel: Callable[[Transaction], list[CancelReply]]
    ) -> list[CancelReply]:
        locked = set(session_ids)
        while True:
            try:
                with self._transaction(locked) as transaction:
                    return cancel(transaction)
            except _SessionsNotLocked as error:
                locked |= error.session_ids


def _audit(connection: Connection, replies: Iterable[CancelReply], named: Container[RunId], *, by: str) -> None:
    """Record each cancel that had an effect on a run that the caller has named."""
    stopped = (each.run for each in replies if each.result not in (CancelResult.TOO_LATE, CancelResult.SKIPPED))
    entries = [
        build_audit_entry(by, "run.cancelled", run.id, {"workspace_id": run.workspace_id, "session_id": run.session_id})
        for run in stopped
        if run.id in named
    ]
    if entries:
        write_audit_entries(connection, entries)


def _select_ids(
    connection: Connection, run_ids: Sequence[RunId], workspace_id: WorkspaceId | None
) -> ColumnElement[bool]:
    selected = in_values(connection, runs.c.id, run_ids)
    if workspace_id is not None:  # The concatenation keeps SQLite on the primary key.
        selected &= runs.c.workspace_id.concat("") == workspace_id
    return selected


def _list_matching(connection: Connection, roots: ColumnElement[bool], only_if: RunSelection) -> list[RunId]:
    return list(connection.scalars(select(runs.c.id).where(roots, *match_selection(connection, only_if))))


def _explain_unchanged(run: Run) -> CancelResult:
    return CancelResult.TOO_LATE if run.status.terminal else CancelResult.SKIPPED


def _find_tree_sessions(connection: Connection, sql: Statements, selected: ColumnElement[bool]) -> set[SessionId]:
    """Return the sessions of the selected runs and of their unfinished descendants."""
    roots = {row.id: row.session_id for row in connection.execute(select(runs.c.id, runs.c.session_id).where(selected))}
    return {*roots.values(), *(run.session_id for _, run in walk(sql, CHILDREN, roots) if run.status in LIVE)}


def _cancel_matching(
    transaction: Transaction, roots: ColumnElement[bool], only_if: RunSelection, *, by: str
) -> list[CancelReply]:
    """Cancel the trees of the roots that match `only_if`, and report the other roots unless such a tree has them."""
    connection = transaction.connection
    matching = _list_matching(connection, roots, only_if)
    replies = _cancel_trees(transaction, in_values(connection, runs.c.id, matching), by=by)
    others = load_runs(connection, roots, ~in_values(connection, runs.c.id, [each.run.id for each in replies]))
    return replies + [CancelReply(run, _explain_unchanged(run)) for run in others]


def _cancel_trees(transaction: Transaction, roots: ColumnElement[bool], *, by: str) -> list[CancelReply]:
    replies = _cancel(transaction, roots, by=by, reason=StopReason.CANCEL)
    stopped = [reply.run.id for reply in replies if reply.result is not CancelResult.TOO_LATE]
    descendants = _cancel_descendants(transaction, stopped)
    covered = _find_covered(transaction.hot, [reply.run.id for reply in replies])
    for run_id in covered.keys() - stopped:  # The run has ended, but its messages must cause no further wake.
        transitions.request_stop(transaction, run_id, by=by, reason=StopReason.CANCEL)
    if live := [*each for each in covered.values()]:
        selected = in_values(transaction.connection, runs.c.id, live)
        descendants += _cancel(transaction, selected, by=by, reason=StopReason.PARENT)
        descendants += _cancel_descendants(transaction, live)
    still_working = {run_id for run_id in covered.keys() - stopped if covered[run_id]}
    replies = [
        replace(each, result=CancelResult.SIGNALLED) if each.run.id in still_working else each for each in replies
    ]
    return replies + descendants


def _find_covered(sql: Statements, roots: Sequence[RunId]) -> dict[RunId, list[RunId]]:
    """Find the descendants that are cancelled with `roots` even if that root has finished.

    There are two kinds: runs that only deliver messages (wakes), and runs of a session to which work was delegated. The
    result maps each root to such descendants that are unfinished and not yet stopping. A root that has never had a
    descendant of either kind is left out.
    """
    covered: dict[RunId, list[RunId]] = {}
    for root, run in walk(sql, CHILDREN, roots):
        if run.kind == RunKind.WAKE or run.is_delegated:
            is_working = run.status in LIVE and run.stop_reason is None
            covered.setdefault(root, []).extend([run.id] if is_working else [])
    return covered


def _cancel_descendants(transaction: Transaction, parents: Sequence[RunId]) -> list[CancelReply]:
    replies: list[CancelReply] = []
    while children := find_runs_to_cancel(transaction.hot, parents):
        by_actor = defaultdict(list)
        for child in children:
            by_actor[child.by].append(child.run_id)
        for by, run_ids in by_actor.items():
            selected = in_values(transaction.connection, runs.c.id, run_ids)
            replies += _cancel(transaction, selected, by=by, reason=StopReason.PARENT)
        parents = [child.run_id for child in children]
    return replies


def _cancel(
    transaction: Transaction, selected: ColumnElement[bool], *, by: str, reason: StopReason
) -> list[CancelReply]:
    targets = load_runs(transaction.connection, selected)
    if unlocked := {run.session_id for run in targets if run.session_id not in transaction.sessions}:
        raise _SessionsNotLocked(unlocked)
    return cancel_locked_runs(transaction, targets, by=by, reason=reason)
