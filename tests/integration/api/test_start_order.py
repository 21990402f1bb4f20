"""Test that a session's place in the queue follows its next run."""

from datetime import timedelta

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken
from oah.core.model.runs.run import READY_CLASS_ORDER
from oah.core.model.sessions.session import Placement
from oah.ports.broker.protocol import ClaimRequest
from tests.support import eventually
from tests.support.harnesses.api import EPOCH, WORKER

ORDER = tuple((Lane("default", "shell"), ready_class) for ready_class in READY_CLASS_ORDER)


def queue(api, session: str | None = None, **options) -> dict:
    """Submit a run, and wait until the API has passed it to the broker."""
    client = api.client()
    run = client.submit(session or client.create_session("shell")["id"], "true", **options)
    later = client.submit(client.create_session("shell", pool="unserved")["id"], "true")
    eventually(lambda: api.broker.get_leases(EPOCH, [later["session_id"]])[0].place is Placement.READY)
    return run


def claim_all(api) -> list[str]:
    request = ClaimRequest(WORKER, ClaimToken(api.ids.nonce()), timedelta(seconds=30), 1, 9, ORDER)
    return [each.session_id for each in api.broker.claim(EPOCH, request).sessions]


def test_cancel_gives_the_session_the_priority_of_its_next_run(api) -> None:
    first = queue(api, priority=100)
    session = queue(api, first["session_id"])["session_id"]
    urgent, younger = queue(api, priority=50), queue(api)
    api.client().cancel(first["id"])
    assert claim_all(api) == [urgent["session_id"], session, younger["session_id"]]


def test_cancel_gives_the_session_the_class_of_its_remaining_runs(api) -> None:
    first = queue(api)
    session = queue(api, first["session_id"], run_class="background")["session_id"]
    other = queue(api)
    api.client().cancel(first["id"])
    assert claim_all(api) == [other["session_id"], session]


def test_interrupt_gives_the_session_its_priority(api) -> None:
    other, session = queue(api, priority=50), queue(api)["session_id"]
    queue(api, session, priority=100, on_busy="interrupt")
    assert claim_all(api) == [session, other["session_id"]]


def test_requeue_gives_the_session_the_priority_of_its_next_run(api) -> None:
    first = queue(api, priority=100)
    session = queue(api, first["session_id"])["session_id"]
    other = queue(api, priority=50)
    api.client().cancel(first["id"])
    api.client().requeue(first["id"])
    assert claim_all(api) == [other["session_id"], session]
