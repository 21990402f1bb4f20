"""Find runs and sessions by prompt, title or ID, and see what each session is doing."""

import pytest

from oah.adapters.sql.runs import list_filters


@pytest.mark.parametrize("rare_matches", [list_filters.RARE_MATCHES, 0])
def test_search_and_activity(apis, monkeypatch, rare_matches):
    monkeypatch.setattr(list_filters, "RARE_MATCHES", rare_matches)
    client, prompt = apis.client(), "Fix 100% CPU in résumé"
    titled, untitled = (client.create_session("shell", title=title)["id"] for title in ("Nightly Build", None))
    build, first, last = (
        client.submit(*each)["id"] for each in ((titled, "make"), (untitled, prompt), (untitled, "go"))
    )
    for text, runs, sessions in (
        ("nightly b", [build], [titled]),
        (" fix ", [first], [untitled]),
        ("%", [first], [untitled]),
        (first[-8:], [first], [untitled]),
        (titled, [build], [titled]),
        ("m_ke", [], []),
        ("RéSUMé", [first], [untitled]),
    ):
        assert [each["id"] for each in client.runs(q=text)] == runs, text
        assert [each["id"] for each in client.sessions(q=text)] == sessions, text
    assert apis.client("foreigner").runs(q="fix") == []
    apis.start(untitled)
    assert [each["id"] for each in client.runs(q="g", status=["queued"], session=untitled)] == [last]
    assert [each["id"] for each in client.runs(q="run_", status=["running"])] == [first]
    assert client.sessions(q="make", state="closed") == []
    assert [(each["first_prompt"], each["activity"], each["active_run_id"]) for each in client.sessions()] == [
        (prompt, "working", first),
        ("make", "queued", None),
    ]
