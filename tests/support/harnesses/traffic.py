"""Keep a fleet busy during a change, then verify that every run executed exactly once and in order."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from oah.client import Client
from oah.errors import Unavailable
from oah.testing.fleet import Fleet
from tests.support.waiting import eventually

BACKLOG = 3
"""Runs that each session keeps queued."""


def _retry(call: Callable[[], Any]) -> Any:
    def attempt() -> Any:
        try:
            return call()
        except Unavailable as error:
            raise AssertionError(error) from error

    return eventually(attempt, within=40, every=0.2, description="the API answers")


class Traffic:
    """Runs that each append their number to a file of their session in a common project directory.

    With `own_files`, sessions have no `cwd`, and runs also append their number to a file in the session's home and in
    its working directory. Only OAH can carry those two files to another disk.
    """

    def __init__(self, fleet: Fleet, sessions: int, *, own_files: bool = False) -> None:
        self._client = Client(fleet.url, fleet.key)
        self._project = fleet.data_dir.parent / "project"
        self._project.mkdir(exist_ok=True)
        self._own_files = "numbers ~/numbers" if own_files else ""
        cwd = None if own_files else str(self._project)
        created = [self._client.create_session("exec", cwd=cwd) for _ in range(sessions)]
        self.runs: dict[str, list[str]] = {session["id"]: [] for session in created}
        self.stop = threading.Event()

    def submit_until_stopped(self) -> None:
        while not self.stop.wait(0.1):
            for session, runs in self.runs.items():
                if len(runs) < len(self._executed(session)) + BACKLOG:
                    runs.append(self._submit(session, len(runs)))

    def advance(self) -> None:
        """Wait until every session has executed a run that was submitted after this call."""
        before = {session: len(runs) for session, runs in self.runs.items()}
        eventually(
            lambda: all(len(self._executed(session)) > count for session, count in before.items()),
            within=40,
            every=0.1,
            description="every session makes progress",
        )

    def verify(self) -> None:
        with self._client as client:
            for session, runs in self.runs.items():
                assert {client.wait(run, timeout=120)["status"] for run in runs} == {"completed"}
                assert self._executed(session) == list(range(len(runs)))
                if self._own_files:
                    last = client.wait(client.submit(session, f"sh -c 'cat {self._own_files}'")["id"], timeout=120)
                    assert [int(number) for number in client.output(last["id"]).split()] == self._executed(session) * 2
                    assert client.session(session)["file_warnings"] == []

    def _submit(self, session: str, number: int) -> str:
        files = f"{self._project / session} {self._own_files}"
        command, key = f"sh -c 'echo {number} | tee -a {files}; sleep 0.5'", f"{session}-{number}"
        return str(_retry(lambda: self._client.submit(session, command, idempotency_key=key))["id"])

    def _executed(self, session: str) -> list[int]:
        path = self._project / session
        return [int(number) for number in path.read_text().split()] if path.exists() else []


@contextmanager
def under_load(fleet: Fleet, *, sessions: int = 4, own_files: bool = False) -> Iterator[Traffic]:
    """Submit runs before, during and after the block."""
    traffic = Traffic(fleet, sessions, own_files=own_files)
    with ThreadPoolExecutor(1) as pool:
        submitting = pool.submit(traffic.submit_until_stopped)
        try:
            traffic.advance()
            yield traffic
            traffic.advance()
        finally:
            traffic.stop.set()
            submitting.result()
    traffic.verify()


def run_doctor(fleet: Fleet) -> dict[str, dict[str, Any]]:
    """Run `oah doctor --direct` with the fleet's settings and return the findings by check."""
    environment = {**fleet.plan.env, "OAH_REDIS_URL": fleet.plan.redis_url, "OAH_DATA_DIR": str(fleet.data_dir)}
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", "doctor", "--direct", "--json"]
    result = subprocess.run(command, env=os.environ | environment, stdout=subprocess.PIPE, check=False)
    return {finding["check"]: finding for finding in json.loads(result.stdout)["findings"]}
