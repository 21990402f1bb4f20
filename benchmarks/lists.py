"""Compare the console's list requests at 1,000 and 100,000 runs: `python -m benchmarks.lists`.

Both histories have the same 300 unsuccessful or unfinished runs, spread evenly. Every page is therefore full at both
sizes, and matches are rare in the large history.
"""

import json
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import httpx
from sqlalchemy import create_engine, insert

from oah.adapters.sql.db.pagination import encode_cursor
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.testing.fleet import Fleet

SMALL = 1_000
RARE_RUNS = 300
RUNS_PER_SESSION = 10
MAX_RATIO = 2
SPAN = timedelta(days=1)
START = datetime.now(UTC) - SPAN
RARE = (
    {"status": "failed", "error_code": "worker_lost", "recovery_state": "quarantined"},
    {"status": "timed_out", "error_code": "run_timeout"},
    {"status": "queued", "ended_at": None, "deferred": True},
)
PAGES = {
    "runs": "runs?",
    "runs, deep page": f"runs?cursor={encode_cursor(START + SPAN / 5, 'run_')}",
    "runs of a workspace": f"runs?workspace={DEFAULT_WORKSPACE}",
    "runs of an agent": "runs?agent=shell",
    "completed": "runs?status=completed",
    "queued": "runs?status=queued",
    "failed or timed out": "runs?status=failed,timed_out",
    "error code": "runs?error_code=worker_lost",
    "quarantined": "runs?recovery_state=quarantined",
    "approvals (empty)": "runs?status=waiting_tool",
    "sessions": "sessions?",
    "conversation": f"runs?session=ses_{0:026d}",
}


def fill(url: str, count: int, prompt: str = "make test") -> None:
    """Insert a history of `count` runs."""
    rows: list[dict[str, Any]] = [
        {
            "id": f"run_{number:026d}",
            "session_id": f"ses_{number // RUNS_PER_SESSION:026d}",
            "position": number % RUNS_PER_SESSION + 1,
            "status": "completed",
            "deferred": False,
            **dict.fromkeys(("error_code", "recovery_state")),
            **dict.fromkeys(("created_at", "queued_at", "ended_at"), START + SPAN * number / count),
        }
        for number in range(count)
    ]
    for number in range(RARE_RUNS):
        rows[number * count // RARE_RUNS].update(RARE[number % len(RARE)])
    engine = create_engine(url)
    with engine.begin() as connection:
        connection.execute(
            insert(sessions).values(agent="shell", pool="default", workspace_id=DEFAULT_WORKSPACE),
            [{"id": row["session_id"], "created_at": row["created_at"]} for row in rows[::RUNS_PER_SESSION]],
        )
        shared = {"workspace_id": DEFAULT_WORKSPACE, "class": "interactive", "class_rank": 0, "input": prompt}
        connection.execute(insert(runs).values(shared), rows)
    engine.dispose()


@contextmanager
def serve(count: int) -> Iterator[httpx.Client]:
    """Start an API process on SQLite with `count` runs, and yield an admin's client."""
    with (
        tempfile.TemporaryDirectory(prefix="oah-b-") as directory,
        Fleet(Path(directory), workers=0, controller=False, ready_within=180) as fleet,
    ):
        fill(f"sqlite:///{directory}/oah.db?timeout=60", count)
        headers = {"authorization": f"Bearer {fleet.key}"}
        with httpx.Client(base_url=f"{fleet.url}/v1", headers=headers, timeout=60, trust_env=False) as client:
            yield client


def time_page(client: httpx.Client, path: str) -> float:
    """Return the milliseconds that one page takes."""
    started = time.perf_counter()
    client.get(f"{path}&limit=50").raise_for_status()
    return (time.perf_counter() - started) * 1_000


@click.command()
@click.option("--runs", "count", default=100_000, type=click.IntRange(SMALL), help="Size of the large history.")
@click.option("--repeats", default=25, type=click.IntRange(1), help="Requests per page and size.")
def main(count: int, repeats: int) -> None:
    """Print median times as JSON, and fail if a page takes more than twice as long in the large history."""
    results = {}
    with serve(SMALL) as small, serve(count) as large:
        for name, path in PAGES.items():
            pairs = [(time_page(small, path), time_page(large, path)) for _ in range(repeats)]
            few, many = map(statistics.median, zip(*pairs, strict=True))
            results[name] = {"small_ms": round(few, 1), "large_ms": round(many, 1), "ratio": round(many / few, 2)}
    click.echo(json.dumps(results, indent=2))
    raise SystemExit(any(result["ratio"] > MAX_RATIO for result in results.values()))


if __name__ == "__main__":
    main()
