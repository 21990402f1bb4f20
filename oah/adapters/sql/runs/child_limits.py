"""Check the parent's fence and the run tree limits for child runs in a submit batch."""

from collections import Counter
from collections.abc import Iterable, Mapping

from oah.adapters.sql.db.statements import ParentRow, Statements
from oah.core.policy.runs.children import ParentCounts, find_child_limit_error
from oah.errors import Conflict, RequestError
from oah.ports.store.sessions.children import ParentAttempt


class ChildLimits:
    """Child run limits for the parents in one batch, whose sessions must be locked.

    The parents' run rows are deliberately not locked. Other transactions lock runs in any order once they hold the
    session locks, so locking runs without their sessions could deadlock. A batch without parents reads nothing.
    """

    def __init__(self, sql: Statements, parents: Iterable[ParentAttempt | None]) -> None:
        wanted = sorted({parent.run_id for parent in parents if parent is not None})
        self._rows = sql.read_parents(wanted) if wanted else {}
        self._admitted: Counter[str] = Counter()

    def try_admit(self, parent: ParentAttempt) -> RequestError | None:
        """Count one more child and return None, or return the error that rejects it."""
        admitted = self._admitted[parent.run_id]
        try:
            row = require_active_parent(self._rows, parent)
        except Conflict as over:
            return over
        refused = find_child_limit_error(
            ParentCounts(row.depth, row.live + admitted, row.in_all + admitted), parent.bounds
        )
        if refused is None:
            self._admitted[parent.run_id] += 1
        return refused


def require_active_parent(rows: Mapping[str, ParentRow], parent: ParentAttempt) -> ParentRow:
    """Return the parent's row, or raise `Conflict` if its attempt has ended or is stopping."""
    row = rows.get(parent.run_id)
    if row is None or not row.active or (row.attempt, row.token) != (parent.attempt, parent.token):
        raise Conflict("this attempt of the run has ended", code="attempt_over")
    if row.stopping:
        raise Conflict("the run is being stopped and cannot start more work", code="run_stopping")
    return row
