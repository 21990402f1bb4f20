"""A caller works on the application's own engine, with no relay running."""

from datetime import datetime, timedelta

import pytest
from alembic.autogenerate import produce_migrations, render_python_code
from alembic.migration import MigrationContext
from sqlalchemy.orm import Session

from oah.bus import MAX_PAYLOAD_BYTES, Caller, RetryPolicy, metadata
from oah.errors import Conflict, InvalidRequest, NotFound, PayloadTooLarge, Unavailable
from tests.support.harnesses.bus import open_engine, running_broker, send
from tests.support.waiting import eventually


@pytest.fixture
def engine(store_url):
    with open_engine(store_url) as opened:
        yield opened
        metadata.drop_all(opened)


@pytest.fixture
def caller(engine, short_tmp):
    metadata.create_all(engine)  # As an application's migration would: without the identity row.
    return Caller(engine, f"unix://{short_tmp}/absent.sock", retry=RetryPolicy(first_seconds=0.001))


def test_only_committed_requests_reach_the_outbox(caller, engine):
    with Session(engine) as session:
        lost = caller.send(session, route="r", capability="shell", payload="a")
        session.rollback()
        kept = caller.send(session, route="r", capability="shell", payload="b")
        session.commit()
    caller.create_tables()
    assert caller.status().outbox["PENDING"] == 1
    with pytest.raises(NotFound):
        caller.wait(lost.id)
    with pytest.raises(TimeoutError, match="with caller"):
        caller.wait(kept.id, timeout=0)


def test_idempotency_key_returns_first_request_or_conflicts(caller, engine):
    assert send(caller, engine, idempotency_key="k") == send(caller, engine, idempotency_key="k")
    with pytest.raises(Conflict):
        send(caller, engine, "other", idempotency_key="k")
    assert caller.status().outbox["PENDING"] == 1


def test_batch_keeps_order_and_merges_repeated_keys(caller, engine):
    items = [{"route": "r", "capability": "noop", "payload": key, "idempotency_key": key} for key in "cabc"]
    with engine.begin() as connection:
        assert caller.send_many(connection, []) == []
        with pytest.raises(InvalidRequest):
            caller.send_many(connection, [items[1], {**items[0], "route": ""}])
        requests = caller.send_many(connection, items)
        stored = connection.exec_driver_sql("SELECT correlation_id FROM oah_bus_outbox ORDER BY seq").scalars().all()
    assert requests[0] == requests[3]
    assert stored == [request.id for request in requests[:3]]


def test_invalid_arguments_are_refused_by_name(caller, engine):
    invalid = {
        "route": ["", " ", "a\nb", 17, "x" * 201],
        "capability": ["Shell", None],
        "payload": [b"bytes", {"a": 1}, "a\0", "\ud800"],
        "idempotency_key": ["", "a b"],
        "trace_id": ["0" * 32, "xyz"],
        "deadline": [datetime(2030, 1, 1), float("nan"), 1e30, "soon"],
    }
    for name, values in invalid.items():
        for value in values:
            with pytest.raises(InvalidRequest, match=name):
                send(caller, engine, **{name: value})
    with pytest.raises(PayloadTooLarge, match=str(MAX_PAYLOAD_BYTES)):
        send(caller, engine, "é" * (MAX_PAYLOAD_BYTES // 2) + "x")
    send(caller, engine, "é" * (MAX_PAYLOAD_BYTES // 2))
    assert caller.status().outbox["PENDING"] == 1


def test_explicit_policy_spends_its_retries_on_an_unreachable_broker(caller, engine):
    request, late = send(caller, engine), send(caller, engine, deadline=-1)
    with caller:
        assert caller.wait(request.id, 60).status == "dead_lettered"
        assert caller.wait(late.id, 60).status == "expired"
    assert [(step.state, step.attempts) for step in caller.trace(request.id)] == [("DLQ", 6)]
    assert caller.prune(timedelta(0)) == 1
    assert caller.redrive() == 1
    assert caller.get_response(request.id) is None


def test_default_retry_doubles_from_100_ms_to_60_s():
    delay = RetryPolicy().to_rules().delay
    assert [delay(attempt).total_seconds() for attempt in (1, 2, 3, 4, 5, 99)] == [0.1, 0.2, 0.4, 0.8, 1.6, 60]


def test_missing_tables_name_the_fix(engine, short_tmp):
    with pytest.raises(Unavailable, match="create_tables"), Caller(engine, f"unix://{short_tmp}/absent.sock"):
        pass


def test_generated_migration_needs_no_import_from_oah():
    with open_engine("sqlite://") as engine, engine.connect() as connection:
        code = render_python_code(produce_migrations(MigrationContext.configure(connection), metadata).upgrade_ops)
    assert code.count("op.create_table") == 3
    assert "oah." not in code


def test_outage_uses_no_attempt_and_deadlines_hold_before_and_after_it(caller, engine, tmp_path, monkeypatch):
    def take():
        with engine.begin() as connection:
            return [(each.request_id, each.status) for each in caller.take_responses(connection)]

    with running_broker("redis", tmp_path) as broker:
        broker.stop()
        caller = Caller(engine, broker.url)
        sent, unsent = (send(caller, engine, deadline=seconds) for seconds in (3600, -1))
        with caller:
            assert eventually(take, within=60) == [(unsent.id, "expired")]
        assert [(step.state, step.attempts) for step in caller.trace(sent.id)] == [("PENDING", 0)]
        broker.start()
        with caller:
            eventually(lambda: caller.status().open_requests == 1, within=60)
        monkeypatch.setattr("oah.bus.follow_up.DEADLINE_GRACE_SECONDS", -3600)
        with caller:
            assert eventually(take, within=60) == [(sent.id, "expired")]
    assert caller.status().open_requests == 0


def test_translated_schema_and_session_with_binds(postgres_fresh_url):
    with open_engine(postgres_fresh_url) as plain:
        with plain.begin() as connection:
            connection.exec_driver_sql('CREATE SCHEMA "My Shop"')
        engine = plain.execution_options(schema_translate_map={None: "My Shop"})
        caller = Caller(engine, "unix:///absent.sock")
        caller.create_tables()
        with Session(binds={metadata.tables["oah_bus_inbox"]: engine}) as session, session.begin():
            caller.send(session, route="r", capability="noop", payload="a")
        assert caller.status().outbox["PENDING"] == 1
