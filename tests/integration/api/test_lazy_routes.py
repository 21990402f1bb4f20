"""Test the application of a private server, which loads most routes on first use."""

from concurrent.futures import ThreadPoolExecutor
from itertools import product

import httpx
import pytest

from oah.api.all_routes import ROUTERS
from oah.api.app import PROMPT_ROUTERS, create_app
from oah.api.server import Server
from oah.client import Client
from tests.support.api import stop_server


@pytest.fixture
def app(api):
    return create_app(api.context, lazy_routes=True)


@pytest.fixture
def url(api, app):
    server = Server(app)
    server.start()
    yield server.url
    stop_server(server, api.context.broker)


def test_prompt_loads_no_further_routes(api, app, url):
    routes = list(app.routes)
    with Client(url, api.secrets["admin"]) as client:
        client.workspace(client.identity()["workspace_id"] or "default")
        session = client.create_session("shell")["id"]
        run = client.submit(session, "x")["id"]
        client.cancel(run)
        assert list(client.stream(run))
        assert client.result(run)["status"] == "cancelled"
        client.close_session(session)
    assert app.routes == routes


def test_concurrent_first_requests_get_the_answers_of_the_complete_application(api, app, url):
    requests = [
        ("GET", "/v1/schedules"),
        ("GET", "/v1/nothing"),
        ("POST", "/v1/runs/requeue"),  # The first routes have this path only for other methods.
        ("DELETE", "/v1/runs/requeue"),
        ("GET", "/v1/schedules/"),
        ("GET", "/console/"),
    ]

    def send(base_url, method, path):
        headers = {"authorization": f"Bearer {api.secrets['admin']}"}
        response = httpx.request(method, base_url + path, headers=headers, timeout=90, verify=False)
        return response.status_code, response.headers.get("allow"), response.text

    with ThreadPoolExecutor(len(requests)) as pool:
        answers = list(pool.map(lambda request: send(url, *request), requests))
    assert answers == [send(api.url, *request) for request in requests]
    assert len(app.routes) == len(create_app(api.context).routes)


def test_no_first_route_takes_a_request_of_a_later_one():
    def overlap(one, other):
        if not one.methods & getattr(other, "methods", set()):
            return False
        ours, theirs = one.path.split("/"), other.path.split("/")
        fits = len(ours) == len(theirs) or (other.path.endswith(":path}") and len(ours) > len(theirs))
        return fits and all(a == b or "{" in a + b for a, b in zip(ours, theirs, strict=False))

    first = [route for router in PROMPT_ROUTERS for route in router.routes]
    later = [route for router in ROUTERS if router not in PROMPT_ROUTERS for route in router.routes]
    assert [(one.path, other.path) for one, other in product(first, later) if overlap(one, other)] == []
