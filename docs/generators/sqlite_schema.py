"""Write the ready schema from which a new SQLite database starts, by running all migrations."""

import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from oah.adapters.sql.migrate import READY_SQLITE_SCHEMA, STATEMENT_END, run_migrations
from oah.adapters.sql.sqlite.database import SqliteDatabase

_HEADER = "-- The result of all migrations. `make reference` generates this file.\n"


def render() -> str:
    """Return the statements that rebuild a freshly migrated database."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "oah.db")
        with closing(SqliteDatabase(f"sqlite:///{path}")) as database, database.migration_transaction() as connection:
            run_migrations(connection)
        with closing(sqlite3.connect(path)) as connection:
            return _HEADER + STATEMENT_END.join(_list_statements(connection)) + ";\n"


def _list_statements(connection: sqlite3.Connection) -> Iterator[str]:
    """Yield the tables, the other objects and the rows, each in the order of their names."""
    own = "SELECT type, name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY type <> 'table', name"
    objects = connection.execute(own).fetchall()
    for _, _, definition in objects:
        yield "\n".join(line.rstrip() for line in definition.strip().splitlines() if line.strip())
    for table in (name for kind, name, _ in objects if kind == "table"):
        columns = [name for (name,) in connection.execute("SELECT name FROM pragma_table_info(?)", (table,))]
        values = ("'now_us()'" if name == "created_at" else f'quote("{name}")' for name in columns)
        for row in connection.execute(f"SELECT {', '.join(values)} FROM {table}"):
            yield f"INSERT INTO {table} VALUES ({', '.join(row)})"


if __name__ == "__main__":
    READY_SQLITE_SCHEMA.write_text(render(), encoding="utf-8")
