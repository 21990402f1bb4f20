"""Check a ledger for overlapping or out-of-order attempts within a session.

The check is a pure function of the lines that ledger agents wrote and the runs in SQL. An attempt's lifetime comes from
its ledger lines, not from recorded start and end times. This detects an agent that outlives its worker, as happens with
the deadman disabled.
"""

import json
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True)
class Line:
    """One ledger entry. `at` is CLOCK_BOOTTIME in nanoseconds."""

    session: str
    run: str
    attempt: int
    number: int
    at: int
    pid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerRun:
    """A run's final state in SQL.

    `position` is its order within the session. `ordered` is False if it may start out of order, as after a manual
    requeue or an interrupt. `completed` means that its last attempt must appear in the ledger.
    """

    run: str
    session: str
    position: int
    attempt: int
    completed: bool = True
    ordered: bool = True


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated invariant. `at` is CLOCK_BOOTTIME in seconds."""

    kind: str
    session: str
    detail: str
    at: float = 0.0


def read_ledger(path: Path) -> list[Line]:
    """Read the ledger, skipping partial lines left by killed processes. A missing file is treated as empty."""
    return _parse_lines(path.read_bytes()) if path.exists() else []


class LedgerReader:
    """Polls a growing ledger and parses each line only once. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._offset = 0
        self._lines: list[Line] = []

    def read(self) -> list[Line]:
        """Return all complete lines so far."""
        with self._lock:
            with suppress(FileNotFoundError), self._path.open("rb") as file:
                file.seek(self._offset)
                complete, newline, _ = file.read().rpartition(b"\n")
                self._offset += len(complete + newline)
                self._lines += _parse_lines(complete)
            return list(self._lines)


def _parse_lines(content: bytes) -> list[Line]:
    lines = []
    for text in content.decode(errors="replace").splitlines():
        try:
            row = json.loads(text)
            line = Line(row["session"], row["run"], row["attempt"], row["number"], row["at"], row["pid"])
        except ValueError, KeyError, TypeError:
            continue
        lines.append(line)
    return lines


def judge(lines: Iterable[Line], runs: Iterable[LedgerRun]) -> list[Violation]:
    """Return all violations, earliest first: overlaps, wrong order, unknown attempts and completed runs with no
    entries.
    """
    known = {run.run: run for run in runs}
    by_session: dict[str, dict[tuple[str, int], list[int]]] = {}
    for line in lines:
        by_session.setdefault(line.session, {}).setdefault((line.run, line.attempt), []).append(line.at)
    found: list[Violation] = []
    for session, attempts in by_session.items():
        spans = sorted((min(times), max(times), run, attempt) for (run, attempt), times in attempts.items())
        found += _check_overlaps(session, spans)
        found += _check_order(session, spans, known)
        found += _check_unknown_attempts(session, spans, known)
    seen = {key for attempts in by_session.values() for key in attempts}
    for run in known.values():
        if run.completed and (run.run, run.attempt) not in seen:
            detail = f"run {run.run} completed as attempt {run.attempt}, which never ran"
            found.append(Violation("no-trace", run.session, detail))
    return sorted(found, key=lambda violation: violation.at)


def _check_overlaps(session: str, spans: list[tuple[int, int, str, int]]) -> list[Violation]:
    """Find attempts that wrote an entry at or after the first entry of a later attempt."""
    found = []
    for index, (_, last, run, attempt) in enumerate(spans):
        for first, _, later_run, later_attempt in spans[index + 1 :]:
            if last >= first:
                detail = f"{run}#{attempt} overlapped {(last - first) / 1e6:.1f} ms with {later_run}#{later_attempt}"
                found.append(Violation("overlap", session, detail, first / 1e9))
    return found


def _check_order(session: str, spans: list[tuple[int, int, str, int]], known: dict[str, LedgerRun]) -> list[Violation]:
    """Find attempts that did not start in order of run position and attempt number."""
    found = []
    before: tuple[int, int] | None = None
    for first, _, run, attempt in spans:
        row = known.get(run)
        if row is None or not row.ordered:
            continue
        place = (row.position, attempt)
        if before is not None and place < before:
            detail = f"{run}#{attempt} (place {row.position}) began after place {before[0]}#{before[1]}"
            found.append(Violation("order", session, detail, first / 1e9))
        before = place if before is None else max(before, place)
    return found


def _check_unknown_attempts(
    session: str, spans: list[tuple[int, int, str, int]], known: dict[str, LedgerRun]
) -> list[Violation]:
    found = []
    for first, _, run, attempt in spans:
        row = known.get(run)
        if row is None or row.session != session or attempt > row.attempt:
            detail = f"{run}#{attempt} ran, but SQL has no such attempt in this session"
            found.append(Violation("stranger", session, detail, first / 1e9))
    return found


def ledger_runs(items: Iterable[Mapping[str, Any]]) -> list[LedgerRun]:
    """Convert runs from the API for the ledger checker. Only completed runs must have ledger entries."""
    return [
        LedgerRun(
            run=item["id"],
            session=item["session_id"],
            position=item["position"],
            attempt=item["attempt"],
            completed=item["status"] == "completed",
        )
        for item in items
    ]
