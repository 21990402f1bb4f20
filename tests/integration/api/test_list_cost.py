"""Check that the cost of a list page does not grow with the history, by counting SQLite instructions."""

import sqlite3
from contextlib import closing
from pathlib import Path

from sqlalchemy import Engine, event

from benchmarks.lists import MAX_RATIO, PAGES, SMALL, fill


def count_instructions(http, path: str) -> int:
    """Return the hundreds of instructions that a request executes, plus one."""
    ticks = []

    def watch(_connection, cursor, *_):
        cursor.connection.set_progress_handler(lambda: ticks.append(1), 100)

    event.listen(Engine, "before_cursor_execute", watch)
    try:
        http.get(f"/v1/{path}&limit=50").raise_for_status()
    finally:
        event.remove(Engine, "before_cursor_execute", watch)
    return len(ticks) + 1


def test_list_cost_is_independent_of_history_size(api, sqlite_url):
    database = Path(sqlite_url.removeprefix("sqlite:///"))
    costs = {}
    for size in (SMALL, 10 * SMALL):
        with closing(sqlite3.connect(database)) as connection:
            connection.executescript("DELETE FROM runs; DELETE FROM sessions")
        fill(f"sqlite:///{database}", size)
        for key_name in ("admin", "reader"):
            with api.http(key_name) as http:
                for name, path in PAGES.items():
                    costs.setdefault((key_name, name), []).append(count_instructions(http, path))
    assert costs["admin", "runs"][0] > 10
    grown = {page: (few, many) for page, (few, many) in costs.items() if many > MAX_RATIO * few + 5}
    assert not grown, str(grown)
