"""A poll of MCP's `wait` sends as many statements for many children as for one."""

import re
import threading
from dataclasses import replace

from sqlalchemy import Engine, event

from oah.api.routes.work import delegation
from oah.core.model.ids import SessionId
from tests.support.harnesses.delegation import call_tool


def test_poll_of_a_wait_does_not_load_the_children(api, monkeypatch):
    monkeypatch.setattr(delegation, "_HOLD_SECONDS", 0)
    client, headers = api.client("runner"), {"authorization": f"Bearer {api.secrets['runner']}"}
    template = api.store.sessions.get_session(SessionId(client.create_session(agent="shell")["id"]), None)
    lead = api.state.keyring.look_up(api.secrets["runner"]).actor

    def count_statements(names):
        for name in names:
            child = replace(template, id=SessionId(api.ids.new("ses")))
            client.submit(api.store.delegation.add_child(lead, name, child, None), "work")
        sent = []

        def record(_connection, _cursor, statement, *_):
            if threading.current_thread().name.startswith("AnyIO") and re.search(r"\b(runs|sessions)\b", statement):
                sent.append(statement)

        event.listen(Engine, "before_cursor_execute", record)
        try:
            assert call_tool(f"{api.url}/v1/mcp", headers, "wait").startswith("No result yet")
        finally:
            event.remove(Engine, "before_cursor_execute", record)
        return len(sent)

    assert count_statements(["first"]) == count_statements(f"child-{number}" for number in range(10))
