"""Fill PostgreSQL with old sessions, and explain the statements that OAH sends to it."""

from collections.abc import Callable
from typing import Any

import psycopg
from sqlalchemy import Engine, event

_FILL = """
INSERT INTO workspaces (id, name, created_at)
SELECT 'ws' || n, 'ws' || n, now() FROM generate_series(0, {workspaces} - 1) n ON CONFLICT DO NOTHING;
CREATE TEMPORARY TABLE added ON COMMIT DROP AS
SELECT n, lpad(n::text, 10, '0') || left(md5(n::text), 16) AS id, 'ws' || n / 5 % {workspaces} AS workspace,
  now() - interval '10 days' + n * interval '100 ms' AS at
FROM generate_series({first}, {last}) n;
INSERT INTO sessions (id, workspace_id, pool, agent, created_at, next_position, state, closed_at, labels, cwd, actor)
SELECT 'ses_' || id, workspace, 'default', 'shell', at, 2, CASE WHEN n % 20 = 1 THEN 'closed' ELSE 'open' END,
  CASE WHEN n % 20 = 1 THEN now() END, jsonb_build_object('ticket', n::text), '/projects/' || n / 10,
  'user:' || n % 7
FROM added;
INSERT INTO runs (id, session_id, workspace_id, position, class, class_rank, input, status, attempt, created_at,
  queued_at, started_at, ended_at, actor)
SELECT 'run_' || id, 'ses_' || id, workspace, 1, 'interactive', 0, 'make test', 'completed', 1, at, at, at, at,
  'user:' || n % 7
FROM added WHERE n % {sessions_per_run} = 0;
"""


def add_history(url: str, numbers: range, *, workspaces: int, sessions_per_run: int = 5) -> None:
    """Add idle sessions without events. Nineteen in twenty are open."""
    sizes = {"workspaces": workspaces, "sessions_per_run": sessions_per_run}
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(_FILL.format(first=numbers[0], last=numbers[-1], **sizes))
        connection.execute("VACUUM ANALYZE workspaces, sessions, runs")


def explain_statements(connection: psycopg.Connection[Any], work: Callable[[], object]) -> list[dict[str, Any]]:
    """Call `work`, and return the executed plan of each query, update and deletion that it sent through SQLAlchemy."""
    sent = []
    settings: dict[object, str] = {}

    def record(sender: object, _cursor: Any, statement: str, parameters: Any, _context: Any, is_many: Any) -> None:
        if statement.startswith("SET LOCAL"):
            settings[sender] = f"{settings.get(sender, '')}{statement};"
        elif not is_many and statement.lstrip().startswith(("SELECT", "WITH", "UPDATE", "DELETE")):
            sent.append((settings.get(sender), statement, parameters))

    event.listen(Engine, "before_cursor_execute", record)
    try:
        work()
    finally:
        event.remove(Engine, "before_cursor_execute", record)
    plans = []
    for setting, statement, parameters in sent:
        with connection.transaction(force_rollback=True):
            if setting:
                connection.execute(setting, prepare=False)
            rows = connection.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}", parameters, prepare=False)
            plans.append(rows.fetchall()[0][0][0]["Plan"])
    return plans
