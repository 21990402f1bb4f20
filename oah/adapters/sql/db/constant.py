"""Write a hot-path statement once for both databases, and compile it once.

A `Statement` wraps a SQLAlchemy Core statement whose variable parts are bind parameters. `Statements.execute` sends its
text straight to the driver, so that PostgreSQL prepares and pipelines it like a hand-written statement. Its rows hold
raw driver values, which `rows.py` converts.

PostgreSQL may plan a statement while its tables are empty, and keep that plan. A statement should therefore read each
table by the leading columns of one index, and use subqueries instead of joins. See `postgres/execution.py`.
"""

import json
from collections import namedtuple
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    JSON,
    ClauseElement,
    ColumnElement,
    Delete,
    Dialect,
    Insert,
    Select,
    Table,
    Update,
    bindparam,
    column,
    func,
    select,
)
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.sql.compiler import SQLCompiler
from sqlalchemy.types import TypeEngine

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.text import is_storable

type CoreStatement = Select[*tuple[Any, ...]] | Insert | Update | Delete
type Values = Mapping[str, Any]
type Rows = Callable[[], list[Any]]
"""A function that returns a statement's rows as named tuples. The call sends the statement if it is still queued."""

_NOW = now()
_COMPACT_JSON = json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=(",", ":"))


class Statement:
    """A SQL statement that is compiled once and reused with new parameters. Create it as a module-level constant.

    Pass a function of the dialect's name if the statement needs a dialect's own construct, such as ON CONFLICT.

    An INSERT or UPDATE also sets each column that is named among the values of an execution. Such a value may be
    `now()` or a constant SQL expression.
    """

    def __init__(self, statement: CoreStatement | Callable[[str], CoreStatement]) -> None:
        self._statement = statement

    def build(self, dialect: str) -> CoreStatement:
        """Return the Core statement for a dialect."""
        return self._statement if isinstance(self._statement, ClauseElement) else self._statement(dialect)

    def compile(self, dialect: Dialect, values: Values) -> CompiledStatement:
        """Compile the statement for the dialect and the parameter names in `values`. The result is cached."""
        expressions = tuple(
            (name, _NOW if isinstance(value, now) else value)
            for name, value in values.items()
            if isinstance(value, ClauseElement)
        )
        return _compile(self, dialect, tuple(values), expressions)

    def combine(self, dialect: Dialect, batch: Sequence[Values]) -> Sequence[Values]:
        """Return the parameters of each execution for a batch of rows. By default, each row is one execution."""
        return batch

    def encode_json(self, value: object) -> str:
        """Serialize a JSON parameter as SQLAlchemy does."""
        return json.dumps(value)


class BulkInsert(Statement):
    """An INSERT that sends a whole batch of rows to PostgreSQL in one statement.

    Each statement that is sent costs time in the driver, and lets other threads take the interpreter's lock.

    Args:
        table: The table to insert into.
        fields: The type of each value of a row. The values must be plain JSON, and not be named like columns.
        assign: Takes an expression for each field, and returns the value of each column.
        replace: The columns to overwrite if a row's primary key exists. A batch must not have a key twice.
    """

    def __init__(
        self,
        table: Table,
        fields: Mapping[str, TypeEngine[Any]],
        assign: Callable[[Mapping[str, ColumnElement[Any]]], Mapping[str, ColumnElement[Any]]],
        *,
        replace: Sequence[str] = (),
    ) -> None:
        def build(dialect: str) -> Insert:
            statement = build_upsert(dialect, table).inline()
            if dialect == "postgresql":
                records = func.jsonb_to_recordset(bindparam("batch", type_=postgresql.JSONB))
                source = records.table_valued(*(column(name, kind) for name, kind in fields.items()))
                values = assign(dict(source.render_derived(with_types=True).c.items()))
                statement = statement.from_select(list(values), select(*values.values()))
            else:
                statement = statement.values(
                    assign({name: bindparam(name, type_=kind) for name, kind in fields.items()})
                )
            if not replace:
                return statement
            replaced = {name: statement.excluded[name] for name in replace}
            return statement.on_conflict_do_update(index_elements=list(table.primary_key), set_=replaced)

        super().__init__(build)

    def combine(self, dialect: Dialect, batch: Sequence[Values]) -> Sequence[Values]:
        """Return one execution for PostgreSQL, and one for each row for SQLite."""
        return [{"batch": batch}] if batch and dialect.name == "postgresql" else batch

    def encode_json(self, value: object) -> str:
        """Serialize a JSON parameter without escaping Unicode. A SQL_ASCII database rejects such escapes."""
        text = _COMPACT_JSON.encode(value)
        return text if is_storable(text) else json.dumps(value)


def build_upsert(dialect: str, table: Table) -> postgresql.Insert | sqlite.Insert:
    """Return an INSERT that supports ON CONFLICT in the dialect."""
    return postgresql.insert(table) if dialect == "postgresql" else sqlite.insert(table)


class CompiledStatement:
    """The text of a statement in one dialect, with the conversions of its parameters and rows."""

    def __init__(
        self,
        statement: CoreStatement,
        dialect: Dialect,
        names: Sequence[str],
        encode_json: Callable[[Any], str] = json.dumps,
    ) -> None:
        compiled = statement.compile(dialect=dialect, column_keys=list(names))
        assert isinstance(compiled, SQLCompiler)  # The statement is not DDL.
        if compiled.post_compile_params:
            raise TypeError(f"the text of a constant statement cannot depend on its values; use is_among: {compiled}")
        self.text = compiled.string
        self._constants: dict[str, Any] = {}
        self._encoders: dict[str, Callable[[Any], Any] | None] = {}
        for bind, name in compiled.bind_names.items():
            encode = (
                encode_json if isinstance(bind.type, JSON) else bind.type.dialect_impl(dialect).bind_processor(dialect)
            )
            if bind.required:
                self._encoders[name] = encode
            else:
                self._constants[name] = bind.value if encode is None else encode(bind.value)
        columns = list(map(str, statement.exported_columns.keys()))
        row_type: Any = namedtuple("Row", columns, rename=True)  # type: ignore[misc]
        self._make_row = row_type._make

    def encode(self, values: Values) -> dict[str, Any]:
        """Return the driver's parameters."""
        parameters = self._constants.copy()
        for name, encode in self._encoders.items():
            parameters[name] = values[name] if encode is None else encode(values[name])
        return parameters

    def name_columns(self, rows: Iterable[Sequence[Any]]) -> list[Any]:
        """Convert the driver's rows to named tuples."""
        return list(map(self._make_row, rows))


@lru_cache(maxsize=1_024)
def _compile(
    statement: Statement, dialect: Dialect, names: tuple[str, ...], expressions: tuple[tuple[str, Any], ...]
) -> CompiledStatement:
    core = statement.build(dialect.name)
    if expressions:
        assert isinstance(core, Insert | Update)  # Other statements set no columns.
        core = core.values(dict(expressions))
    columns = [name for name in names if name not in dict(expressions)]
    return CompiledStatement(core, dialect, columns, statement.encode_json)
