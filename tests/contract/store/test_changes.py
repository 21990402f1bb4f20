"""Test that a member accepts one of several concurrent submits, and that a change's table has a fixed cost."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from sqlalchemy import Engine, event

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.changes.change import Member, MemberKey
from oah.core.model.dispatch.lane import Lane
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.changes.pacing import Window
from oah.errors import LimitReached
from oah.ports.store.protocol import NewRun, SubmitLimits
from oah.services.changes.table import read_members
from tests.support.plugins.ordering import FULL

LIMITS = SubmitLimits()


def submit(store, repository, suffix="", limits=LIMITS):
    session_id = f"ses_{repository}{suffix}"
    session = Session(session_id, DEFAULT_WORKSPACE, Lane("default", "shell"), SessionState.OPEN, datetime.now(UTC))
    run = NewRun(id=f"run_{repository}{suffix}", workspace_id=DEFAULT_WORKSPACE, session_id=session_id, input="true")
    member = Member(key=MemberKey(DEFAULT_WORKSPACE, "bump", repository), prompts=("digest",))
    return store.changes.submit(replace(member, pull_request_url="https://forge.test/pulls/1"), run, session, limits)


def test_concurrent_starts_store_one_session(store):
    with ThreadPoolExecutor(4) as pool:
        accepted = list(pool.map(lambda number: submit(store, "shop", number), range(4)))
    [winner] = filter(None, accepted)
    [member] = store.changes.list_members(DEFAULT_WORKSPACE, "bump")
    assert (member.session_id, member.version, member.prompts) == (winner.run.session_id, 1, ("digest",))
    assert [each.id for each in store.sessions.list_sessions(None).items] == [member.session_id]


def test_refused_run_leaves_neither_a_member_nor_a_session(store):
    submit(store, "a")
    with pytest.raises(LimitReached):
        submit(store, "b", limits=SubmitLimits(queued_per_workspace=1))
    members = store.changes.list_members(DEFAULT_WORKSPACE, "bump")
    assert (len(members), len(store.sessions.list_sessions(None).items)) == (1, 1)


def test_concurrent_processes_share_one_window(store):
    def reserve(_):
        return store.changes.reserve_request("https://forge.test", "write", Window(3, 3600), patience=0)

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(reserve, range(8))).count(0) == 3


def test_table_makes_the_same_queries_for_any_number_of_sessions(store):
    def read_table():
        statements = []

        def count(_connection, _cursor, statement, *_):
            statements.append(statement)

        event.listen(Engine, "before_cursor_execute", count)
        try:
            tasks = read_members(store.tasks, store.changes.list_members(DEFAULT_WORKSPACE, "bump"))
        finally:
            event.remove(Engine, "before_cursor_execute", count)
        assert {each.state for each in tasks} == {"queued"}
        return len(tasks), sum(each.startswith("SELECT") for each in statements)

    submit(store, "first")
    assert read_table() == (1, 5)
    size = 1000 if FULL else 30
    for number in range(1, size):
        submit(store, f"r{number}")
    assert read_table() == (size, 5)
