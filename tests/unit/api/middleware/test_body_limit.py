"""Test the limits on the size and memory of request bodies."""

import asyncio
import json
from contextlib import ExitStack, suppress

import pytest

from oah.api.middleware.body_buffers import SLOW_SECONDS, BodyBuffers
from oah.api.middleware.body_limit import BodyLimit
from oah.errors import Unavailable
from tests.support.clock import ManualClock

MEGABYTE = b"x" * 1_000_000


class FakeAsgiClient:
    """ASGI client that sends chunks and records the response."""

    def __init__(self, pieces, headers=()):
        self.pieces = list(pieces)
        self.read = 0
        self.sent = []
        self.scope = {"type": "http", "method": "POST", "path": "/v1/x", "headers": list(headers), "state": {}}

    async def receive(self):
        piece = self.pieces.pop(0)
        if piece is None:
            return {"type": "http.disconnect"}
        self.read += len(piece)
        return {"type": "http.request", "body": piece, "more_body": bool(self.pieces)}

    async def send(self, message):
        self.sent.append(message)

    @property
    def status(self):
        return self.sent[0]["status"]


async def echo(scope, receive, send):
    message = await receive()
    assert not message["more_body"]
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": message["body"]})


def run(wire, limit=10):
    asyncio.run(BodyLimit(echo, limit=limit, clock=ManualClock())(wire.scope, wire.receive, wire.send))
    return wire


def test_a_body_within_the_limit_arrives_whole():
    wire = run(FakeAsgiClient([b"01234", b"56789"]))
    assert wire.status == 200
    assert wire.sent[1]["body"] == b"0123456789"


def test_oversized_content_length_is_rejected_before_reading():
    wire = run(FakeAsgiClient([b"x" * 11], headers=[(b"content-length", b"11")]))
    assert wire.status == 413
    assert wire.read == 0
    assert json.loads(wire.sent[1]["body"])["code"] == "payload_too_large"


def test_chunked_body_is_rejected_once_over_limit():
    wire = run(FakeAsgiClient([b"x" * 6] * 1000))
    assert wire.status == 413
    assert wire.read == 12


def test_understated_content_length_does_not_bypass_limit():
    wire = run(FakeAsgiClient([b"x" * 6] * 1000, headers=[(b"content-length", b"3")]))
    assert wire.status == 413
    assert wire.read == 12


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
@pytest.mark.parametrize("pieces", [[None], [b"{}", None]])
def test_cut_off_body_reaches_no_route(method, pieces):
    wire = FakeAsgiClient(pieces)
    wire.scope["method"] = method
    assert run(wire).status == 400


def fill(buffers, stack, sender):
    """Begin uploads of a megabyte until one is refused."""
    accepted = []
    with suppress(Unavailable):
        for _ in range(100):
            buffer = stack.enter_context(buffers.open(sender))
            buffers.append(buffer, MEGABYTE)
            accepted.append(buffer)
    return accepted


def test_each_sender_leaves_room_for_the_next_and_for_small_requests():
    buffers = BodyBuffers(ManualClock(), capacity_bytes=8_000_000)
    for _ in range(2):
        with ExitStack() as stack:
            assert [len(fill(buffers, stack, sender)) for sender in "ab"] == [4, 2]
            small = stack.enter_context(buffers.open("a"))
            buffers.append(small, b"{}")
            assert buffers.finish(small, is_json=True) == b"{}"


def test_slow_body_is_dropped_only_when_its_memory_is_needed():
    clock = ManualClock()
    buffers = BodyBuffers(clock, capacity_bytes=4_000_000)
    with ExitStack() as stack:
        first, second = fill(buffers, stack, "a")
        clock.seconds += SLOW_SECONDS
        buffers.append(stack.enter_context(buffers.open("a")), MEGABYTE)
        with pytest.raises(Unavailable, match="too slowly"):
            buffers.append(first, b"")
        assert buffers.finish(second, is_json=False) == MEGABYTE


def test_documents_with_very_many_values_are_parsed_one_at_a_time():
    buffers = BodyBuffers(ManualClock(), capacity_bytes=8_000_000)
    dense = json.dumps([{}] * 50_000).encode()
    with buffers.open("a") as first, buffers.open("b") as second:
        buffers.append(first, dense)
        buffers.append(second, dense)
        assert buffers.finish(first, is_json=True) == dense
        with pytest.raises(Unavailable):
            buffers.finish(second, is_json=True)
