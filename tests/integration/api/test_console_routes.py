"""Test the routes behind the web console: its files, signing in, activity and lists across workspaces."""

from datetime import timedelta

import pytest

from oah.client import Client
from oah.errors import Forbidden, Unauthorized
from oah.services.access import logins


def redeem(api, code):
    with api.http(None) as http:
        return http.post("/console/login", json={"code": code})


def sign_in(api, key_name="reader"):
    return redeem(api, api.client(key_name).create_login_code()["code"]).json()["token"]


def identify(api, secret):
    with Client(api.url, secret) as client:
        return client.identity()


def test_root_redirects_to_console(api):
    with api.http(None, follow_redirects=True) as http:
        for path in ("/", "/console"):
            response = http.get(path)
            assert (response.status_code, response.url.path) == (200, "/console/")
            assert "default-src 'none'; script-src 'self' " in response.headers["content-security-policy"]


def test_code_works_once_and_grants_the_permissions_of_its_key(apis):
    code = apis.client("reader").create_login_code()["code"]
    with pytest.raises(Unauthorized):
        identify(apis, code)
    response = redeem(apis, code)
    token = response.json()["token"]
    assert "set-cookie" not in response.headers
    [key] = [each for each in apis.store.access.list_keys(None) if each.name == "reader"]
    expected = {"name": "reader", "actor": f"key:{key.id}", "workspace_id": "default", "scopes": ["read"]}
    assert identify(apis, token) == {**expected, "expires_at": None}
    assert [redeem(apis, each).status_code for each in (code, token, "é")] == [401, 401, 422]
    with Client(apis.url, token) as browser, pytest.raises(Forbidden):
        browser.create_login_code()


def test_codes_and_tokens_expire(api, monkeypatch):
    monkeypatch.setattr(logins, "TOKEN_LIFETIME", timedelta(seconds=-1))
    with pytest.raises(Unauthorized):
        identify(api, sign_in(api))
    monkeypatch.setattr(logins, "CODE_LIFETIME", timedelta(seconds=-1))
    assert redeem(api, api.client().create_login_code()["code"]).status_code == 401


def test_signing_out_ends_one_token_and_revoking_the_key_ends_all(api):
    first, second = sign_in(api), sign_in(api)
    with api.http(None) as http:
        assert http.delete("/v1/logins/current", headers={"authorization": f"Bearer {first}"}).json()["signed_out"]
    with pytest.raises(Unauthorized):
        identify(api, first)
    assert identify(api, second)["name"] == "reader"
    admin = api.client()
    admin.revoke_key(next(key for key in admin.keys() if key["name"] == "reader"))  # noqa: SIM118
    with pytest.raises(Unauthorized, match="revoked"):
        identify(api, second)


def add_runs(api, key_name):
    """Create a completed, a failed, a running and a queued run, and return their IDs."""
    client = api.client(key_name)
    session = client.create_session(agent="shell")["id"]
    ids = [client.submit(session, "true")["id"] for _ in range(4)]
    api.work(session)
    api.work(session, error="agent_error")
    api.start(session)
    return ids


def test_activity_counts_only_accessible_workspaces(apis):
    add_runs(apis, "runner")
    for key_name, expected in (("admin", 1), ("reader", 1), ("foreigner", 0)):
        with apis.http(key_name) as http:
            activity = http.get("/v1/activity").json()
        buckets = activity.pop("buckets")
        assert activity == {"queued": expected, "running": expected, "waiting": 0}
        assert [sum(each[name] for each in buckets) for name in ("completed", "failed")] == [expected] * 2
        assert any(each["mean_wait_seconds"] for each in buckets) == bool(expected)


def test_pages_merge_workspaces_and_statuses_newest_first(apis):
    ids = [run for key_name in ("runner", "foreigner", "runner", "runner") for run in add_runs(apis, key_name)]
    for filters, expected in (
        ({}, ids),
        ({"agent": "shell", "status": "completed,running"}, ids[::2]),
        ({"status": "failed,queued"}, ids[1::2]),
        ({"error_code": "agent_error"}, ids[1::4]),
        ({"workspace": "foreign", "status": "failed,completed,running"}, ids[4:7]),
    ):
        with apis.http() as http:
            pages = [http.get("/v1/runs", params={**filters, "limit": 1}).json()]
            while cursor := pages[-1]["next_cursor"]:
                pages.append(http.get("/v1/runs", params={**filters, "limit": 1, "cursor": cursor}).json())
        assert [run["id"] for page in pages for run in page["items"]] == expected[::-1], filters


def test_agent_offers_count_only_the_workers_of_the_pool(apis):
    apis.report_worker(profiles=("shell",))
    apis.report_worker(name="w2", pool="gpu", profiles=("trainer",))
    with apis.http("runner") as http:
        for query, served in (({}, ["shell"]), ({"pool": "gpu"}, ["trainer"])):
            offers = http.get("/v1/workspaces/default/agents", params=query).json()["items"]
            assert [each["name"] for each in offers if each["workers"]] == served
        for query, served in (({}, ["shell", "trainer"]), ({"pool": "gpu"}, ["trainer"])):
            agents = http.get("/v1/agents", params=query).json()["items"]
            assert [each["name"] for each in agents if each["workers"]] == served
