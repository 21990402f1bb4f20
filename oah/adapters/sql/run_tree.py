"""Walk the tree of runs below a run."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from typing import Any

from sqlalchemy import ColumnElement, select

from oah.adapters.sql.columns import is_among
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.schema.runs import runs
from oah.core.model.ids import RunId


def select_children(*columns: ColumnElement[Any]) -> Statement:
    """Build the statement with which `walk` reads one level. Each row has `id`, `parent_run_id` and `columns`."""
    is_child = (is_among(runs.c.parent_run_id, "parents"), runs.c.parent_run_id.is_not(None))
    return Statement(select(runs.c.id, runs.c.parent_run_id, *columns).where(*is_child))


def walk(
    sql: Statements,
    children: Statement,
    roots: Collection[RunId],
    enters: Callable[[RunId, Any], bool] = lambda root, run: True,
) -> Iterator[tuple[RunId, Any]]:
    """Yield each root with each of its descendants, level by level, whatever their status.

    A run for which `enters` is false is left out, and so are its descendants.
    """
    level = {root: [root] for root in roots}
    while level:
        rows = sql.execute(children, parents=list(level))()
        above, level = level, defaultdict(list)
        for run in rows:
            for root in above[run.parent_run_id]:
                if run.id != root and enters(root, run):
                    level[run.id].append(root)
                    yield root, run
