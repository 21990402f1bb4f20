"""Measure how the console and search scale on PostgreSQL: `python -m benchmarks.console`. Needs Chromium."""

import statistics
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg

from benchmarks.deployment import seconds
from benchmarks.lists import fill
from oah.testing.fleet import Fleet
from tests.support.harnesses.console import chromium
from tests.support.samples.git_repos import create_repository
from tests.support.servers.servers_sql import get_bundled_server

PAGE_ROUNDS = 5
SEARCH_ROUNDS = 31
SEARCHES = {
    "frequent text": "discount",
    "rare text": "login page",
    "absent text": "needle",
    "an ID": f"run_{500:026d}",
}


def report(name: str, large: partial[object], small: partial[object], rounds: int = PAGE_ROUNDS) -> None:
    """Print the median times of two alternating actions."""
    first, second = map(statistics.median, zip(*((seconds(large), seconds(small)) for _ in range(rounds)), strict=True))
    print(f"{name}: {first * 1000:.0f} ms against {second * 1000:.0f} ms, {first / second:.2f} ×")


def measure_pages(fleet: Fleet, directory: Path) -> None:
    """Time a fresh page load until its content is visible."""
    client = fleet.client

    def conversation(turns: int) -> str:
        session = client.create_session("noop")["id"]
        client.wait([client.submit(session, "Explain this function") for _ in range(turns)][-1])
        return session

    def change(files: int) -> str:
        session = client.create_session("shell", cwd=create_repository(directory / str(files), {"a": b""}))["id"]
        client.wait(
            client.submit(
                session, f"for n in $(seq {files}); do mkdir -p $((n % 20)); seq 30 > $((n % 20))/$n.py; done"
            )
        )
        return session

    with chromium() as browser:
        page = browser.new_page()

        def load(session: str, selector: str) -> None:
            page.goto("about:blank")
            page.goto(f"{fleet.url}/console/#/sessions/{session}")
            page.wait_for_function(
                "(selector) => document.querySelector(selector) && !document.querySelector('.loading')", arg=selector
            )

        page.goto(f"{fleet.url}/console/")
        page.evaluate("(key) => localStorage.setItem('oah.token', key)", fleet.key)
        report("500 turns against 50", *(partial(load, conversation(turns), "article") for turns in (500, 50)))
        report("1,000 files against 100", *(partial(load, change(files), ".line") for files in (1000, 100)))


def main() -> None:
    """Print the ratios."""
    with TemporaryDirectory(prefix="oah-b-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        with (
            get_bundled_server(directory / "pg") as server,
            Fleet(directory / "data", workers=1, lease_seconds=30, database_url=server.get_uri()) as fleet,
        ):
            measure_pages(fleet, directory)
            fill(
                server.get_uri().replace("postgresql:", "postgresql+psycopg:"),
                100_000,
                "Fix the rounding of discounts. " * 6,
            )
            with psycopg.connect(server.get_uri(), autocommit=True) as connection:
                connection.execute("UPDATE runs SET input = input || 'Check the login page.' WHERE id LIKE '%0000'")
                connection.execute("VACUUM ANALYZE")
            page = partial(fleet.client.runs, limit=50)
            for label, text in SEARCHES.items():
                report(
                    f"search of 100,000 runs for {label} against a page",
                    partial(page, q=text),
                    page,
                    SEARCH_ROUNDS,
                )


if __name__ == "__main__":
    main()
