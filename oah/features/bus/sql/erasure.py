"""Remove the content of erased sessions' requests from the bus tables.

An erased request keeps one blank row in the relay's inbox and one in the built-in runtime's. Without those, the
caller's next repeat would count as a new request, and would run. Its response becomes `erased`.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import batched
from typing import Any

from sqlalchemy import Connection, Select, Table, delete, exists, select, update

from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.transaction import pick_columns
from oah.adapters.sql.schema.bus import bus_routes, bus_tables
from oah.adapters.sql.schema.maintenance import dead_letters
from oah.adapters.sql.schema.runs import runs, sessions
from oah.bus.frames import blank_request, build_erased_response, encode_frame, load_envelope
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.inbox import SqlInbox, build_route_column
from oah.bus.sql.outbox import SqlOutbox, dead_letter_subject
from oah.bus.sql.records import Outgoing
from oah.core.model.ids import RunId, SessionId
from oah.core.model.messaging.bus import (
    AGENTS,
    RELAY,
    REQUEST_ID_KEY,
    ROUTE_LABEL,
    MessageKind,
    OutboxState,
    reply_stream,
    to_microseconds,
)
from oah.ports.store.maintenance.dead_letters import DeadLetterKind

_BATCH_SIZE = 100
_inbox, _outbox = bus_tables.inbox, bus_tables.outbox
_REQUESTS = select(_inbox).where(_inbox.c.kind == MessageKind.REQUEST)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestEraser:
    """Erases requests."""

    database: BusDatabase
    relay_inbox: SqlInbox
    relay_outbox: SqlOutbox
    runtime_inbox: SqlInbox

    def erase_route_requests(self, session_ids: Collection[SessionId], *, before: datetime) -> None:
        """Erase the requests that these sessions' routes had received by a time, unless another session runs them.

        That includes rejected and waiting requests. An erased request stays known without its content, and its
        response becomes `erased`.
        """
        with self.database.read() as connection:
            query = self._select_route_requests(connection, session_ids)
        if query is not None:
            self._erase_all(query.where(_inbox.c.created_at <= to_microseconds(before)))

    def erase_run_requests(self, run_ids: Collection[RunId]) -> None:
        """Erase the requests that have started these runs."""
        with self.database.read() as connection:
            documents = connection.scalars(select(runs.c.metadata).where(self.database.among(runs.c.id, run_ids)))
            named = [decode_description(each).get(REQUEST_ID_KEY) for each in documents]
        if request_ids := {each for each in named if isinstance(each, str)}:
            # Any caller can write that metadata, so only the request's own row proves the link.
            has_run = self.database.among(_inbox.c.target, run_ids)
            self._erase_all(_REQUESTS.where(self.database.among(_inbox.c.correlation_id, request_ids), has_run))

    def _select_route_requests(self, connection: Connection, session_ids: Collection[SessionId]) -> Select[Any] | None:
        """Build the query for the requests on these sessions' routes, or return None if they have no route."""
        c, among = _inbox.c, self.database.among
        columns = pick_columns(sessions, ("workspace_id", "agent", "labels"))
        rows = connection.execute(select(*columns).where(among(sessions.c.id, session_ids)))
        routes = {
            build_route_column(workspace, agent, name)
            for workspace, agent, labels in rows
            if (name := decode_description(labels).get(ROUTE_LABEL))
        }
        served = connection.execute(select(bus_routes).where(among(bus_routes.c.session_id, session_ids)))
        current = {build_route_column(each.workspace_id, each.capability, each.route) for each in served}
        if not (routes or current):
            return None
        belongs_elsewhere = exists().where(runs.c.id == c.target, ~among(runs.c.session_id, session_ids))
        # A request that still waits is for the route's current session.
        is_waiting = c.finished_at.is_(None) & c.target.is_(None)
        at_runtime = (c.owner == AGENTS) & ~belongs_elsewhere & (~is_waiting | among(c.route, current))
        is_refused_by_relay = (c.owner == RELAY) & c.target.is_(None)
        return _REQUESTS.where(among(c.route, routes | current), at_runtime | is_refused_by_relay)

    def _erase_all(self, query: Select[Any]) -> None:
        """Find requests without a lock, and erase those that still match while the relay and the runtime wait."""
        with self.database.read() as connection:
            found = connection.scalars(query.with_only_columns(_inbox.c.seq)).all()
        for page in batched(found, _BATCH_SIZE):
            batch = query.where(self.database.among(_inbox.c.seq, page))
            with self.database.locked(AGENTS, RELAY) as (connection, now):
                for row in connection.execute(batch).all():
                    self._erase(connection, row, now)

    def _erase(self, connection: Connection, row: Any, now: int) -> None:
        identity = {"correlation_id": row.correlation_id, "workspace_id": row.workspace_id}
        received = connection.execute(delete(_inbox).filter_by(**identity).returning(*_list_states(_inbox))).all()
        sent = connection.execute(delete(_outbox).filter_by(**identity).returning(*_list_states(_outbox))).all()
        letters = delete(dead_letters).filter_by(workspace_id=row.workspace_id, kind=DeadLetterKind.OUTBOX)
        connection.execute(letters.where(dead_letters.c.subject.in_([dead_letter_subject(each) for each in sent])))

        request = blank_request(load_envelope(row.frame))
        self.relay_inbox.store_erased(connection, request, row.workspace_id, now, target=AGENTS)
        self.runtime_inbox.store_erased(connection, request, row.workspace_id, now, target=None)
        response = build_erased_response(request).second_hop(row.workspace_id)
        outgoing = Outgoing(reply_stream(request.source), response, encode_frame(response))
        self.relay_outbox.add(connection, [outgoing], now)
        if not _awaits_response(received, sent):  # The response is then sent only if the caller repeats the request.
            connection.execute(update(_outbox).filter_by(**identity).values(state=OutboxState.ACKED, finished_at=now))


def _list_states(table: Table) -> list[Any]:
    return [table.c[name] for name in ("seq", "correlation_id", "owner", "kind", "state", "finished_at")]


def _awaits_response(received: Sequence[Any], sent: Sequence[Any]) -> bool:
    """Return whether a request's rows show that its caller has not read a response."""
    responses = [each for each in sent if (each.owner, each.kind) == (RELAY, MessageKind.RESPONSE)]
    is_undelivered = any(each.finished_at is None or each.state == OutboxState.DLQ for each in responses)
    return is_undelivered or any(each.finished_at is None for each in received)
