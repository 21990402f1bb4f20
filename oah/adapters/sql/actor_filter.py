"""Build the SQL conditions that select actors."""

from sqlalchemy import ColumnElement, Connection, Text, and_, func, literal_column, or_

from oah.adapters.sql.lookup_indexes import NAMED_PERSON
from oah.core.model.access.actor import parse_filter


def match_actor(connection: Connection, column: ColumnElement[str], text: str) -> ColumnElement[bool]:
    """Match the actors that a filter selects, as `Selection.includes` does."""
    selection = parse_filter(text)
    conditions: list[ColumnElement[bool]] = [column.in_(selection.exact)]
    if selection.key is not None:
        conditions.append(_match_named(connection, column, selection.key))
    if selection.name is not None:
        conditions.append(_match_named(connection, column, "key") & has_name(column, selection.name))
    return or_(*conditions)


def has_name(column: ColumnElement[str], name: ColumnElement[str] | str) -> ColumnElement[bool]:
    """Match `key:ID:NAME` for any key. A name can contain colons, and an ID cannot."""
    length = func.length(column) - func.length(name)
    head = func.substr(column, 1, func.abs(length), type_=Text)
    return and_(func.substr(column, length + 1) == name, head.like("key:%:"), head.not_like("key:%:%:"))


def _match_named(connection: Connection, column: ColumnElement[str], head: str) -> ColumnElement[bool]:
    """Match the named people whose actors start with `head` and a colon. An index can serve this range."""
    ordered = column.collate("C") if connection.dialect.name == "postgresql" else column
    return and_(column.like(literal_column(NAMED_PERSON)), ordered >= f"{head}:", ordered < f"{head};")
