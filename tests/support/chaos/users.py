"""Simulated clients that retry with idempotency keys during faults and record the responses."""

import heapq
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from oah.client import Client
from oah.client.transport import Transport
from oah.errors import Conflict, RequestError, Unavailable
from tests.support.chaos.plan import LEASE, Plan, PlannedSubmit
from tests.support.harnesses.arena import ledger_line

USERS = 3
LISTENED = 3
"""Number of sessions whose events are streamed throughout."""


@dataclass
class ClientResults:
    """Responses seen by the clients. `runs` maps submit numbers to run IDs."""

    sessions: list[str] = field(default_factory=list)
    runs: dict[int, str] = field(default_factory=dict)
    refused: dict[int, str] = field(default_factory=dict)
    """Error codes by submit number."""
    unanswered: list[int] = field(default_factory=list)
    cancels: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    """(run, answer), in order."""
    errors: list[str] = field(default_factory=list)
    """Unexpected error responses."""
    event_numbers: dict[str, list[int]] = field(default_factory=dict)
    """Streamed event numbers by session, in arrival order."""


class Users:
    """Client threads, each driving its share of the plan's sessions."""

    def __init__(self, plan: Plan, url: str, key: str, ledger: str, log: Callable[[str], None]) -> None:
        self.client_results = ClientResults()
        self._plan = plan
        self._reach = (url, key)
        self._log = log
        self._began = 0.0
        self._give_up = threading.Event()
        self._closed = threading.Event()
        with Client(url, key) as client:
            for each in plan.conversations:
                made = client.create_session(each.agent, pool=each.pool, env={"OAH_LEDGER": ledger})
                self.client_results.sessions.append(str(made["id"]))
        self._threads = [threading.Thread(target=self._live, args=(n,), daemon=True) for n in range(USERS)]
        for session in self.client_results.sessions[:: max(1, len(self.client_results.sessions) // LISTENED)]:
            self.client_results.event_numbers[session] = []

    def start(self) -> None:
        """Start the plan's clock and the client threads."""
        self._began = time.monotonic()
        for thread in self._threads:
            thread.start()
        for session in self.client_results.event_numbers:
            threading.Thread(target=self._listen, args=(session,), daemon=True).start()
        threading.Thread(target=self._approve, daemon=True).start()

    def close(self) -> None:
        """Stop streaming and approving."""
        self._closed.set()

    def finish(self, *, within: float) -> None:
        """Wait for all requests to finish, giving up after `within` seconds."""
        deadline = time.monotonic() + within
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        self._give_up.set()
        for thread in self._threads:
            thread.join(20)

    def _listen(self, session: str) -> None:
        """Stream a session's events, resuming after disconnects."""
        event_numbers = self.client_results.event_numbers[session]
        while not self._closed.is_set():
            try:
                with Client(*self._reach, retries=1) as client:
                    for event in client.stream(session, after=event_numbers[-1] if event_numbers else None):
                        event_numbers.append(event.number)
            except Unavailable:
                self._closed.wait(0.2)
            except Exception as error:
                self.client_results.errors.append(f"stream of {session}: {type(error).__name__} {error}")
                return

    def _approve(self) -> None:
        """Approve each question after a delay, which is sometimes longer than a lease."""
        chance, due = random.Random(self._plan.seed), dict[tuple[str, int], float]()
        with Client(*self._reach, retries=1) as client:
            while not self._closed.wait(0.3):
                try:
                    for run in client.runs(status="waiting_tool"):
                        delay = chance.choice((0, 0, 1, 3, 1.5 * LEASE))
                        if due.setdefault((run["id"], run["attempt"]), time.monotonic() + delay) <= time.monotonic():
                            with suppress(Conflict):  # it has an answer, or its worker was lost
                                client.send_input(run["id"], "Yes")
                except Unavailable:
                    continue
                except Exception as error:
                    self.client_results.errors.append(f"approval: {type(error).__name__} {error}")

    def _live(self, number: int) -> None:
        agenda: list[tuple[float, int, Callable[[], None]]] = []
        user = _User(self, Transport(*self._reach, timeout=10, retries=1), agenda)
        for planned in self._plan.submits:
            if planned.session % USERS == number:
                user.at(planned.at, lambda planned=planned: user.submit(planned))  # type: ignore[misc]
        for index, each in enumerate(self._plan.conversations):
            for begin, end in each.pauses if index % USERS == number else ():
                user.at(
                    begin, lambda index=index: user.post(f"/v1/sessions/{self.client_results.sessions[index]}/pause")
                )  # type: ignore[misc]
                user.at(
                    end, lambda index=index: user.post(f"/v1/sessions/{self.client_results.sessions[index]}/resume")
                )  # type: ignore[misc]
        while agenda and not self._give_up.is_set():
            due, _, act = heapq.heappop(agenda)
            self._give_up.wait(max(0.0, self._began + due - time.monotonic()))
            try:
                act()
            except RequestError as error:
                self.client_results.errors.append(f"{error.code} {error.message}")


class _User:
    def __init__(self, users: Users, api: Transport, agenda: list[tuple[float, int, Callable[[], None]]]) -> None:
        self._users = users
        self._api = api
        self._agenda = agenda
        self._count = 0

    def at(self, due: float, act: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._agenda, (due, self._count, act))

    def submit(self, planned: PlannedSubmit) -> None:
        client_results, users = self._users.client_results, self._users
        body = {"input": self._text(planned), **planned.fields}
        if planned.parent is not None and planned.parent in client_results.runs:
            body["parent_run_id"] = client_results.runs[planned.parent]
        headers = {"idempotency-key": f"{users._plan.seed}-{planned.number}"}
        try:
            answer = self.post(f"/v1/sessions/{client_results.sessions[planned.session]}/runs", body, headers)
        except RequestError as error:
            client_results.refused[planned.number] = str(error.code)
            return
        if answer is None:
            client_results.unanswered.append(planned.number)
            return
        client_results.runs[planned.number] = str(answer["id"])
        if planned.cancel_after is not None:
            self.at(time.monotonic() - users._began + planned.cancel_after, lambda: self.cancel(str(answer["id"])))

    def _text(self, planned: PlannedSubmit) -> str:
        """Return the run input, as a command line for shell sessions."""
        if self._users._plan.conversations[planned.session].agent != "shell":
            return planned.text
        seconds, *more = planned.text.split()
        return ledger_line(float(seconds), *more)

    def cancel(self, run: str) -> None:
        answer = self.post(f"/v1/runs/{run}/cancel")
        if answer is not None:
            self._users.client_results.cancels.append((run, answer))

    def post(self, path: str, body: Any = None, headers: dict[str, str] | None = None) -> dict[str, Any] | None:
        """POST until a response arrives, or return None once the test gives up. `RequestError` propagates."""
        while not self._users._give_up.is_set():
            try:
                answer: dict[str, Any] = self._api.json("POST", path, body=body, headers=headers)
            except RequestError:
                raise
            except Unavailable:
                self._users._give_up.wait(0.2)
            except Exception as error:
                self._users.client_results.errors.append(f"{path}: {type(error).__name__} {error}")
                self._users._give_up.wait(0.2)
            else:
                return answer
        return None
