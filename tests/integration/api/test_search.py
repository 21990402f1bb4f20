"""Find runs and sessions by prompt, title or ID, and see what each session is doing."""


def test_search_and_activity(apis):
    client, prompt = apis.client(), "Fix 100% CPU in résumé"
    titled, untitled = (client.create_session("shell", title=title)["id"] for title in ("Nightly Build", None))
    build, first, _ = (client.submit(*each)["id"] for each in ((titled, "make"), (untitled, prompt), (untitled, "go")))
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
    assert [(each["first_prompt"], each["activity"], each["active_run_id"]) for each in client.sessions()] == [
        (prompt, "working", first),
        ("make", "queued", None),
    ]
