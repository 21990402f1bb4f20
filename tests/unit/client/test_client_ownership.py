"""A failed `execute` cancels the run that it may have created, but not that of another call with its key."""

import asyncio

import httpx
import pytest

from oah.client import AsyncClient, Client


class Interrupt(Exception):
    pass


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    ("first_try", "cancelled"),
    [
        (None, []),
        (httpx.ConnectError("refused"), []),
        ((503, "backpressure"), []),
        (httpx.ReadError("reset"), ["runs", "sessions"]),
        ((503, "in_doubt"), ["runs", "sessions"]),
        ((504, None), ["runs", "sessions"]),
        (Interrupt(), ["sessions"]),
    ],
)
def test_replayed_run_is_cancelled_only_if_an_own_try_may_have_created_it(kind, first_try, cancelled):
    tries, found = iter([first_try]), []

    def respond(request):
        if request.method == "GET":
            raise Interrupt
        if request.url.path.endswith("/runs") and (fault := next(tries, None)):
            if isinstance(fault, Exception):
                raise fault
            return httpx.Response(fault[0], json={"code": fault[1]})
        if request.url.path.endswith("/cancel") or request.url.params.get("cancel") == "true":
            found.append(request.url.path.split("/")[2])
        return httpx.Response(200, json={"id": "x", "result": "cancelled"}, headers={"idempotent-replayed": "true"})

    client = kind("http://127.0.0.1:1", "dummy", transport=httpx.MockTransport(respond))
    with pytest.raises(Interrupt):
        pending = client.execute("Work.", agent="shell", idempotency_key="once")
        asyncio.run(pending)
    assert found == cancelled
