"""Keyset pagination by timestamp and ID, newest first."""

import base64
import binascii
from collections.abc import Callable
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, Table, and_, or_

from oah.adapters.sql.columns import from_us, to_us
from oah.adapters.sql.db.decoding import decode_readable
from oah.errors import InvalidRequest
from oah.ports.store.protocol import Page

MAX_PAGE_SIZE = 1_000
"""Maximum number of items in a page."""


def encode_cursor(created_at: datetime, row_id: str) -> str:
    """Encode an opaque cursor that points after the row."""
    return base64.urlsafe_b64encode(f"{to_us(created_at)}|{row_id}".encode()).decode().rstrip("=")


def after_cursor(table: Table, cursor: str, *, by: str = "created_at") -> ColumnElement[bool]:
    """Build the condition for rows after the cursor, ordered by column `by`.

    Raises `InvalidRequest` for a malformed cursor.
    """
    try:
        text = base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4)).decode()
        us, _, row_id = text.partition("|")
        created_at = from_us(int(us))
    except (binascii.Error, ValueError, OverflowError) as error:
        raise InvalidRequest("invalid pagination cursor", hint="use next_cursor from the previous page") from error
    created = table.c[by]
    return and_(created <= created_at, or_(created < created_at, table.c.id < row_id))  # `<=` bounds the index scan.


def fetch_page[T](
    connection: Connection,
    statement: Select[Any],
    table: Table,
    from_row: Callable[[Any], T],
    sort_key: Callable[[T], tuple[datetime, str]],
    *,
    cursor: str | None,
    limit: int,
    by: str = "created_at",
) -> Page[T]:
    """Fetch one page of a query, newest first by the timestamp column `by`."""
    if limit < 1:
        raise InvalidRequest("limit must be at least 1")
    limit = min(limit, MAX_PAGE_SIZE)
    if cursor is not None:
        statement = statement.where(after_cursor(table, cursor, by=by))
    rows = connection.execute(statement.order_by(table.c[by].desc(), table.c.id.desc()).limit(limit + 1)).all()
    items = decode_readable(from_row, rows[:limit])
    if len(rows) > limit and not items:  # continue after a page of unreadable rows
        return Page((), encode_cursor(getattr(rows[limit - 1], by), rows[limit - 1].id))
    return Page(tuple(items), encode_cursor(*sort_key(items[-1])) if len(rows) > limit else None)
