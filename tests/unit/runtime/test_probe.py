"""Tests for the health and metrics endpoint of non-API processes."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import timedelta

import pytest

from oah.errors import Broken, Unavailable
from oah.runtime.probe import ProbeRoutes, ProbeServer


@pytest.fixture
def reasons() -> list[str]:
    return []


def _page() -> dict[str, object]:
    return {"items": [timedelta(seconds=1)]}


def _raise_unavailable() -> object:
    raise Unavailable("no database")


@pytest.fixture
def probe(reasons: list[str]) -> Iterator[ProbeServer]:
    component = ProbeServer(
        host="127.0.0.1",
        port=0,
        setting="PORT",
        reasons=lambda: reasons,
        metrics=lambda: (b"oah_up 1\n", "text/plain; version=0.0.4"),
        pages={"/decisions": _page, "/away": _raise_unavailable},
    )
    component.start()
    assert component.started.wait(60)
    yield component
    component.stop(timedelta(0))
    assert component.join(timedelta(seconds=5))


def _get(probe: ProbeServer, path: str, method: str = "GET") -> tuple[int, bytes, str]:
    host, port = probe.address
    request = urllib.request.Request(f"http://{host}:{port}{path}", method=method)
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return answer.status, answer.read(), answer.headers["Content-Type"]
    except urllib.error.HTTPError as error:
        return error.code, error.read(), error.headers["Content-Type"]


def test_alive_and_ready(probe: ProbeServer, reasons: list[str]) -> None:
    assert _get(probe, "/healthz")[0] == 200
    assert _get(probe, "/readyz")[0] == 200
    reasons.append("database: away")
    status, body, _ = _get(probe, "/readyz")
    assert status == 503
    assert json.loads(body)["reasons"] == ["database: away"]
    assert _get(probe, "/healthz")[0] == 200, "alive does not mean ready"


def test_metrics_are_served_unchanged(probe: ProbeServer) -> None:
    assert _get(probe, "/metrics") == (200, b"oah_up 1\n", "text/plain; version=0.0.4")
    assert _get(probe, "/metrics?format=text")[0] == 200


def test_pages(probe: ProbeServer) -> None:
    status, body, content_type = _get(probe, "/decisions")
    assert (status, content_type) == (200, "application/json")
    assert json.loads(body) == {"items": ["0:00:01"]}
    assert _get(probe, "/away")[0] == 503
    assert _get(probe, "/else")[0] == 404
    assert _get(probe, "/healthz", "HEAD")[:2] == (200, b"")
    assert _get(probe, "/healthz", "POST")[0] == 501


def test_port_in_use_fails_before_the_start_and_names_its_setting(probe: ProbeServer) -> None:
    host, port = probe.address
    with pytest.raises(Unavailable, match=f":{port}") as caught:
        ProbeServer(host=host, port=port, setting="OAH_BUS__PORT", reasons=list, metrics=lambda: (b"", "text/plain"))
    assert (caught.value.code, "OAH_BUS__PORT" in str(caught.value.hint)) == ("address_taken", True)


def test_second_start_raises(probe: ProbeServer) -> None:
    with pytest.raises(Broken):
        probe.start()


def test_stuck_process_fails_liveness() -> None:
    stuck: list[str] = []
    pages = ProbeRoutes(reasons=list, metrics=lambda: (b"", "text/plain"), stuck=lambda: stuck)
    assert pages.handle("/healthz")[0] == 200
    stuck.append("the claimer loop has not moved for 61 s")
    status, body, _ = pages.handle("/healthz")
    assert (status, json.loads(body)) == (503, {"status": "stuck", "reasons": stuck})
    assert pages.handle("/readyz")[0] == 200
