"""Answer a duplicate request, which shows that its sender is still waiting."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, Table, bindparam, select, update

from oah.bus.frames import build_response, encode_frame, load_envelope
from oah.bus.sql.database import BusDatabase
from oah.bus.sql.outbox import SqlOutbox, dead_letter_subject
from oah.bus.sql.records import Arrival, Outgoing
from oah.core.model.messaging.bus import (
    ERASED,
    OUTAGE_CODES,
    RELAY,
    Envelope,
    MessageKind,
    OutboxState,
    ResponseStatus,
    reply_stream,
)

_NOTICE = "response:notice"
"""The outbox kind of an error response that is sent beside the stored one."""


@dataclass(frozen=True, slots=True)
class Repeats:
    """Answers duplicate requests.

    It sends the stored response again. If there is no response yet, it forwards the request to its runtime again.
    """

    database: BusDatabase
    owner: str
    outbox: SqlOutbox

    def answer(self, connection: Connection, duplicates: Sequence[Arrival], now: int) -> None:
        """Enqueue the repeats in the transaction that counts the duplicates."""
        requests = [(each, each.envelope) for each in duplicates if each.envelope is not None]
        ids = {request.correlation_id for _, request in requests}
        received = self._load(connection, self.database.tables.inbox, ids)
        sent = self._load(connection, self.database.tables.outbox, ids)
        resends, notices = [], []
        for arrival, request in requests:
            key = (arrival.workspace, request.correlation_id)
            first = received[key].get(MessageKind.REQUEST)
            if self.owner == RELAY and first and _conflicts(request, first):
                notices.append(_report_conflict(request, arrival.workspace))
                continue
            for row in _select_repeated(sent[key]):
                if row.state == OutboxState.DLQ and row.error_code not in OUTAGE_CODES:
                    notices.append(_report_dead(row))
                else:
                    resends.append((row, _latest_frame(row, arrival.outgoing)))
        self._resend(connection, resends)
        self.outbox.replace(connection, notices, now, kind=_NOTICE)

    def _load(self, connection: Connection, table: Table, ids: set[str]) -> dict[tuple[str, str], dict[str, Any]]:
        rows: dict[tuple[str, str], dict[str, Any]] = defaultdict(dict)
        query = select(table).where(self.database.among(table.c.correlation_id, ids), table.c.owner == self.owner)
        for row in connection.execute(query):
            rows[row.workspace_id, row.correlation_id][row.kind] = row
        return rows

    def _resend(self, connection: Connection, rows: Sequence[tuple[Any, bytes]]) -> None:
        if not rows:
            return
        table = self.database.tables.outbox
        reset = update(table).where(table.c.seq == bindparam("row"))
        reset = reset.values(state=OutboxState.PENDING.value, attempts=0, finished_at=None)
        connection.execute(reset, [{"row": row.seq, "frame": frame} for row, frame in rows])
        if dead := [dead_letter_subject(row) for row, _ in rows if row.state == OutboxState.DLQ]:
            self.database.report_redriven(connection, dead, by="bus")


def _conflicts(request: Envelope, first: Any) -> bool:
    """Return whether a request differs from the inbox row with its ID. An erased row has nothing left to compare."""
    return first.error_code != ERASED and not request.has_same_content(load_envelope(first.frame))


def _select_repeated(rows: dict[str, Any]) -> list[Any]:
    """Return the rows to send again, without those that are still on their way."""
    kinds = [MessageKind.RESPONSE] if MessageKind.RESPONSE in rows else [MessageKind.REQUEST, MessageKind.CANCEL]
    return [rows[kind] for kind in kinds if kind in rows and rows[kind].finished_at is not None]


def _latest_frame(row: Any, outgoing: Outgoing | None) -> bytes:
    """Return the frame with which to send an outbox row again.

    For a forwarded request, the duplicate's frame is preferred. It no longer waits for an earlier request that has been
    answered since.
    """
    if outgoing is not None and row.kind == MessageKind.REQUEST and outgoing.stream == row.stream:
        return outgoing.frame
    return bytes(row.frame)


def _report_conflict(request: Envelope, workspace: str) -> Outgoing:
    reason = f"idempotency key '{request.idempotency_key}' was used for a different request"
    response = build_response(
        request, ResponseStatus.REJECTED, source=RELAY, error_code="idempotency_conflict", error_message=reason
    ).second_hop(workspace)
    return Outgoing(reply_stream(request.source), response, encode_frame(response))


def _report_dead(row: Any) -> Outgoing:
    message = load_envelope(row.frame)
    is_response = message.kind is MessageKind.RESPONSE
    response = build_response(
        message,
        ResponseStatus.DEAD_LETTERED,
        source=message.source if is_response else RELAY,
        run_id=message.run_id,
        error_code=row.error_code,
        error_message=f"the {message.kind} could not be published: {row.error_message}",
    )
    return Outgoing(row.stream if is_response else reply_stream(message.source), response, encode_frame(response))
