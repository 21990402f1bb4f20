"""Poll many mailboxes for changes in one query, with one primary key probe each."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import BigInteger, Connection, FromClause, Text, func, literal, or_, select, true
from sqlalchemy.dialects.postgresql import ARRAY

from oah.adapters.sql.columns import age_us, now
from oah.adapters.sql.mail_tables import mailboxes
from oah.core.model.ids import MailboxId
from oah.ports.mailboxes import MailboxHead

HEAD_COLUMNS = ("id", "last_seq", "turn")
UNKNOWN_HEAD = MailboxHead(-1, gone=False, turn=-1)
"""Sentinel that differs from every real mailbox head."""


def find_changed_heads(
    connection: Connection, known: Mapping[MailboxId, MailboxHead | None]
) -> dict[MailboxId, MailboxHead]:
    """Return the current head of each mailbox that differs from its `known` head."""
    if not known:
        return {}
    postgres = connection.dialect.name == "postgresql"
    previous = (_heads_as_array_table if postgres else _heads_as_json_table)(
        [(name, head or UNKNOWN_HEAD) for name, head in known.items()]
    )
    m: Any = mailboxes
    if postgres:  # LATERAL forces one index probe per mailbox
        wanted = select(m.c.id, m.c.last_seq, m.c.turn, m.c.expires_at).where(m.c.id == previous.c.id)
        m = wanted.limit(1).lateral("box")
    joined = previous.outerjoin(m, true() if postgres else m.c.id == previous.c.id)
    changed = or_(
        m.c.id.is_(None), m.c.last_seq != previous.c.last_seq, m.c.turn != previous.c.turn, m.c.expires_at <= now()
    )
    found = select(previous.c.id.label("name"), m.c.id, m.c.last_seq, m.c.turn, age_us(m.c.expires_at).label("over"))
    rows = connection.execute(found.select_from(joined).where(changed))
    return {MailboxId(row.name): _head_from_row(row) for row in rows}


def _heads_as_array_table(known: Sequence[tuple[str, MailboxHead]]) -> FromClause:
    values = (
        literal([name for name, _ in known], ARRAY(Text)),
        literal([head.last_seq for _, head in known], ARRAY(BigInteger)),
        literal([head.turn for _, head in known], ARRAY(BigInteger)),
    )
    return func.unnest(*values).table_valued(*HEAD_COLUMNS).render_derived()


def _heads_as_json_table(known: Sequence[tuple[str, MailboxHead]]) -> FromClause:
    rows = json.dumps([(name, head.last_seq, head.turn) for name, head in known])
    each = func.json_each(rows).table_valued("value")
    fields = (func.json_extract(each.c.value, f"$[{at}]").label(name) for at, name in enumerate(HEAD_COLUMNS))
    return select(*fields).subquery("known")


def _head_from_row(row: Any) -> MailboxHead:
    if row.id is None:
        return MailboxHead(0, gone=True)
    if row.over is None:
        return MailboxHead(row.last_seq, gone=False, turn=row.turn)
    left = timedelta(microseconds=max(0, -row.over))
    return MailboxHead(row.last_seq, gone=row.over >= 0, expires_in=left, turn=row.turn)
