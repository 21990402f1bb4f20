"""Record the pull requests that sessions open, and count their outcomes."""

from __future__ import annotations

from collections import Counter
from datetime import date

from sqlalchemy import Connection, func, select

from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.results import pull_requests
from oah.adapters.sql.workspace_usage import find_responsible_actor, name_repository, read_today
from oah.core.model import actor as actors
from oah.core.model.event import EventType
from oah.core.model.ids import WorkspaceId
from oah.core.model.watch import read_pull_request_number
from oah.ports.store.types import RunFence


def record_opening(transaction: Transaction, fence: RunFence, url: str) -> None:
    """Count a pull request and emit its event, unless the session already had it. The session must be locked."""
    session = session_from_row(transaction.sessions[fence.session_id])
    number = read_pull_request_number(url)
    known = session.checkout and read_pull_request_number(session.checkout.pull_request_url)
    if session.repository is None or number is None or number in (known, session.repository.pull_request):
        return
    repository = name_repository(session.repository)
    transaction.insert_or_ignore(
        pull_requests,
        workspace_id=session.workspace_id,
        repository=repository,
        number=number,
        actor=find_responsible_actor(transaction.connection, fence.run_id) or actors.UNKNOWN,
        opened_on=read_today(transaction.connection),
        state="open",
    )
    data = {"url": url, "repository": repository, "number": number}
    transaction.append_event(
        session.id, EventType.PULL_REQUEST_OPENED, run_id=fence.run_id, attempt=fence.attempt, data=data
    )


def count_outcomes(
    connection: Connection, workspace_id: WorkspaceId, since: date, until: date, actor: str | None
) -> Counter[tuple[str, str]]:
    """Count the pull requests that were opened, merged and closed between two days, by repository and outcome."""
    c = pull_requests.c
    chosen = [c.workspace_id == workspace_id, *([] if actor is None else [c.actor == actor])]
    opened = select(c.repository, func.count()).where(*chosen, c.opened_on.between(since, until)).group_by(c.repository)
    ended = select(c.repository, c.state, func.count()).where(*chosen, c.ended_on.between(since, until))
    counts = Counter({(name, "opened"): count for name, count in connection.execute(opened)})
    counts.update({(name, state): n for name, state, n in connection.execute(ended.group_by(c.repository, c.state))})
    return counts
