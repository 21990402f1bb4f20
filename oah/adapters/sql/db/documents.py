"""Write the JSON columns that hold OAH's own records, without losing the keys of a later release.

See `oah.core.model.stored` for the rule. A test classifies every other JSON column.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Column, Connection, select

from oah.adapters.sql.db.decoding import load_json_or_text
from oah.adapters.sql.db.rows import SESSION_COLUMNS
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.providers.usage import Usage
from oah.core.model.repositories.repository import Checkout
from oah.core.model.runs.report import RunReport
from oah.core.model.storage.home import SessionHome
from oah.core.model.stored import Shape, list_fields

USAGE_SHAPE = Shape(list_fields(Usage))


@dataclass(frozen=True, slots=True)
class Document:
    """A JSON column, and the shape of its values."""

    column: Column[Any]
    shape: Shape

    def over(self, stored: Any, document: Any) -> Any:
        """Return the value that replaces `stored`, which may still be JSON text."""
        return self.shape.write(document, over=load_json_or_text(stored) if isinstance(stored, str) else stored)

    def over_session(self, row: Any, document: Any) -> Any:
        """Return the value that replaces this column in a session's row, which is in `SESSION_COLUMNS` order."""
        return self.over(row[SESSION_COLUMNS.index(self.column.name)], document)

    def over_row(self, connection: Connection, key: Mapping[str, Any], document: Any) -> Any:
        """Lock the row with this key, if there is one, and return the value that replaces its column."""
        return self.over(connection.scalar(select(self.column).filter_by(**key).with_for_update()), document)

    def build_postgres(self, stored: str, text: str) -> str:
        """Return `over` as SQL on the column and on JSON text that may be null. It replaces whole parts."""
        assert isinstance(self.shape.keys, frozenset)
        unknown = f"{stored} - '{{{','.join(sorted(self.shape.keys))}}}'::text[]"
        is_merged = f"{text} IS NOT NULL AND jsonb_typeof({stored}) = 'object'"
        return f"CASE WHEN {is_merged} THEN ({unknown}) || {text}::jsonb ELSE coalesce({text}::jsonb, {stored}) END"

    def merge_texts(self, stored: str | None, text: str | None) -> str | None:
        """Do `over` for JSON text, as a function of SQLite. A null `text` changes nothing."""
        if text is None or stored is None:
            return text or stored
        return json.dumps(self.over(stored, json.loads(text)))


HOME = Document(sessions.c.home, Shape(list_fields(SessionHome)))
CHECKOUT = Document(sessions.c.checkout, Shape(list_fields(Checkout)))
SESSION_USAGE = Document(sessions.c.usage, USAGE_SHAPE)
REPORT = Document(runs.c.report, Shape(list_fields(RunReport), {"usage": USAGE_SHAPE}))
