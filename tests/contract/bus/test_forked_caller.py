"""A caller that a web server created before it forked its workers."""

import copy
from types import SimpleNamespace

import pytest

from oah.bus import Caller, metadata
from tests.support.forks import call_in_child
from tests.support.harnesses.bus import open_engine, send


@pytest.mark.parametrize("store_url", ["postgresql"], indirect=True)
def test_child_has_its_own_connections(store_url, short_tmp):
    def read_backend():
        with engine.connect() as connection:
            return connection.exec_driver_sql("SELECT pg_backend_pid()").scalar()

    with open_engine(store_url) as engine:
        caller = Caller(engine, f"unix://{short_tmp}/absent.sock")
        caller.create_tables()
        backend = read_backend()
        assert call_in_child(read_backend) != backend
        assert read_backend() == backend
        metadata.drop_all(engine)


def test_child_starts_threads_although_its_parent_is_running(short_tmp, monkeypatch):
    with open_engine(f"sqlite:///{short_tmp}/app.db") as engine:
        caller = Caller(engine, f"unix://{short_tmp}/absent.sock")
        caller.create_tables()
        with caller, monkeypatch.context() as patch:
            inherited = copy.copy(caller)  # A real fork beside busy threads could inherit a held lock.
            patch.setattr("oah.bus.participant.os", SimpleNamespace(getpid=lambda: -1))
            with pytest.raises(TimeoutError, match="only move inside"):
                inherited.wait(send(inherited, engine).id, timeout=0)
            with inherited, pytest.raises(TimeoutError, match=r"within 0 s$"):
                inherited.wait(send(inherited, engine).id, timeout=0)
