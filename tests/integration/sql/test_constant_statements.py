"""Test the statements that are written once for both databases. A new statement is covered without being listed."""

import importlib
import pkgutil
import re
from contextlib import closing

import pytest
from sqlalchemy import Insert, Update, bindparam, select

import oah.adapters.sql
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.constant import BulkInsert, CompiledStatement, Statement
from oah.adapters.sql.db.portable import UPDATE_RUN
from oah.adapters.sql.postgres import database as postgres
from oah.adapters.sql.postgres.connections import Connector
from oah.adapters.sql.schema.runs import runs
from oah.adapters.sql.sqlite import database as sqlite
from oah.adapters.sql.store import open_store
from tests.support.checks.query_plans import nodes

FIRST_INDEX_COLUMNS = """
SELECT indexrelid::regclass::text, attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
"""
POLLS = ("oah.adapters.sql.monitoring.activity._FIND_WORK", "oah.adapters.sql.recovery.recover._NEWEST_EPOCH")
"""These have no key to probe, and stop at the first row of each index. `is_first_row_near` has their rule."""
UNFILTERED = ("change_firings", "dispatch_epochs")
PARTIAL_INDEXES = {
    index.name
    for table in runs.metadata.tables.values()
    for index in table.indexes
    if index.dialect_options["postgresql"]["where"] is not None and index.dialect_options["sqlite"]["where"] is not None
}


def is_first_row_near(table, index, *, has_range):
    """Return whether a poll reads no finished history before its first row."""
    return table in UNFILTERED or index in PARTIAL_INDEXES or has_range


def compile_all(dialect):
    """Compile every module's statements. A write sets one column, or all columns of a new row."""
    names = [each.name for each in pkgutil.walk_packages(oah.adapters.sql.__path__, "oah.adapters.sql.")]
    modules = [importlib.import_module(name) for name in names if ".migrations" not in name]
    statements = {
        value: f"{module.__name__}.{name}"
        for module in modules
        for name, value in vars(module).items()
        if isinstance(value, Statement)
    }
    assert len(statements) > 40
    compiled = {}
    for statement, name in statements.items():
        core = statement.build(dialect.name)
        columns = (
            core.table.c.keys() if isinstance(core, Insert | Update) and not isinstance(statement, BulkInsert) else []
        )
        compiled[name] = CompiledStatement(core, dialect, columns[-1:] if isinstance(core, Update) else columns)
    return compiled


def test_plans_made_on_empty_postgres_tables_probe_an_index(postgres_fresh_url):
    """PostgreSQL keeps such a plan while a table grows."""
    scans = {}
    with closing(Connector(postgres_fresh_url).open_hot()) as connection:
        connection.autocommit = True
        connection.execute("ANALYZE")
        first_columns = dict(connection.execute(FIRST_INDEX_COLUMNS, prepare=False).fetchall())
        for number, (name, compiled) in enumerate(compile_all(postgres.DIALECT).items()):
            parameters = list(dict.fromkeys(re.findall(r"%\(\w+\)s", compiled.text)))
            text = compiled.text
            for position, parameter in enumerate(parameters, start=1):
                text = text.replace(parameter, f"${position}")
            connection.execute(f"PREPARE s{number} AS {text}", prepare=False)
            arguments = f"({', '.join(['NULL'] * len(parameters))})" if parameters else ""
            [[[found]]] = connection.execute(f"EXPLAIN (FORMAT JSON) EXECUTE s{number}{arguments}", prepare=False)
            for node in nodes(found["Plan"]):
                if "Relation Name" in node and node["Node Type"] != "ModifyTable":
                    column = first_columns.get(node.get("Index Name"))
                    condition = node.get("Index Cond", "")
                    has_range = f"({column} " in condition
                    if name in POLLS:
                        if not is_first_row_near(node["Relation Name"], node.get("Index Name"), has_range=has_range):
                            scans[name, node["Relation Name"]] = node
                    elif f"({column} = " not in condition:
                        scans[name] = node
    assert scans == {}


def test_sqlite_scans_no_table(sqlite_url):
    scans = {}
    with closing(open_store(sqlite_url)) as store, store._database.read() as connection:
        for name, compiled in compile_all(sqlite.DIALECT).items():
            parameters = dict.fromkeys(re.findall(r":(\w+)", compiled.text))
            plan = [row[3] for row in connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {compiled.text}", parameters)]
            found = [step.split() for step in plan if re.match(r"SCAN (?!json_each|CONSTANT)", step)]
            if name in POLLS:
                found = [words for words in found if not is_first_row_near(words[1], words[-1], has_range=False)]
            if found:
                scans[name] = found
    assert scans == {}


def test_statement_is_compiled_once_for_each_set_of_columns():
    def compile_update(**values):
        return UPDATE_RUN.compile(sqlite.DIALECT, {"run": "r", **values})

    assert compile_update(note="a", ended_at=now()) is compile_update(note="b", ended_at=now())
    assert "ended_at=now_us()" in compile_update(ended_at=now()).text
    assert "ended_at=:ended_at" in compile_update(ended_at=None).text


def test_statement_whose_text_depends_on_its_values_is_refused():
    statement = Statement(select(runs.c.id).where(runs.c.id.in_(bindparam("ids", expanding=True))))
    with pytest.raises(TypeError, match="use is_among"):
        statement.compile(sqlite.DIALECT, {"ids": ["a"]})
