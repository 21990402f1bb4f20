"""One request returns the usage of every workspace that the caller can access."""

from datetime import UTC, datetime, timedelta

from oah.core.model.providers.usage import Usage


def test_list_has_only_the_callers_workspaces_with_usage_or_a_budget(api):
    def read(key_name, **parameters):
        with api.http(key_name) as http:
            items = http.get("/v1/usage", params=parameters).json()["items"]
        return [(each["usage"]["input_tokens"] or 0, each["budget"] is not None) for each in items]

    assert read("admin") == []
    client = api.client()
    session = client.create_session("shell")["id"]
    client.submit(session, "true")
    api.store.usage.record_usage(api.fence(api.start(session)), Usage(input_tokens=7))
    with api.http() as http:
        http.put("/v1/workspaces/foreign/budget", json={"period": "day", "max_tokens": 5}).raise_for_status()
    assert read("admin") == [(7, False), (0, True)]
    assert (read("reader"), read("foreigner")) == ([(7, False)], [(0, True)])
    assert read("reader", since=(datetime.now(UTC) + timedelta(days=1)).date()) == []
    assert read("reader", until="2020-01-01") == [(0, False)]
    assert (read("admin", limit=1), read("admin", cursor="1")) == ([(7, False)], [(0, True)])
