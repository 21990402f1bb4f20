"""Compile each SQL statement once for all the SQLite stores of a test process.

A server has one store, but most tests open their own, and would spend a tenth of their time compiling the same SQL.
"""

from functools import partial

import pytest
from sqlalchemy import create_engine

from oah.adapters.sql.sqlite import database


class _SharedCache(dict):
    """SQLAlchemy's keys start with the engine's own dialect object. The dialects of all these engines are equal."""

    def get(self, key, default=None):
        return super().get(key[1:], default)

    def __setitem__(self, key, compiled):
        super().__setitem__(key[1:], compiled)


def share_compiled_statements(patch: pytest.MonkeyPatch) -> None:
    options = {"compiled_cache": _SharedCache()}
    patch.setattr(database, "create_engine", partial(create_engine, execution_options=options))
