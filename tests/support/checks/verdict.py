"""Check end-to-end invariants across API responses, SQL rows, agent ledgers and reported metrics.

The checks are pure functions over collected data, so they can be applied to any deployment. They are themselves tested
with seeded violations. `ledger.py` checks overlap and ordering. Rows are mappings keyed by the column names of
the corresponding SQL table.
"""

import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.support.checks.ledger import LedgerRun, Line, Violation, judge

Row = Mapping[str, Any]

TERMINAL = frozenset({"completed", "failed", "cancelled", "timed_out"})
_TERMINAL_EVENTS = {f"run.{status}": status for status in TERMINAL}
_ALLOWED_AFTER_TERMINAL = ("run.quarantined", "run.voided", "hook.", "dead_letter.", "queue.", "run.queued", "message.")
_REQUESTED_STOP_REASONS = {"interrupt", "rollback", "parent"}
_LINES = re.compile(r"(\d+) lines")
_FILE_DIGESTS = re.compile(r"oah-files (\w+) (\w+)")
_FILE_LOSSES = {"files_lost", "files_outdated", "files_not_restored"}
WAIT_BOUND_SECONDS = 30.0
"""The longest that an eligible run may wait while a worker that could take it has room."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Promise:
    """A run that the API accepted.

    `may` lists its acceptable final statuses besides `completed`. `ordered` requires it to start in session order.
    `grandchild` allows two processes per attempt to write to the ledger.
    """

    run: str
    session: str
    may: frozenset[str] = frozenset()
    ordered: bool = True
    grandchild: bool = False


@dataclass(frozen=True, slots=True)
class WaitSample:
    """The eligible runs for which a worker had room, mapped to their sessions, `seconds` after the last sample."""

    seconds: float
    startable: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """Data collected after the system has become idle.

    `cancels` holds (run ID, response `result`) pairs in request order. `residue` describes leaked resources. `figures`
    maps each metric name to its value by source. `waits` holds samples from a time without faults, oldest first.
    """

    promises: Sequence[Promise]
    runs: Sequence[Row]
    attempts: Sequence[Row]
    events: Sequence[Row]
    sessions: Sequence[Row]
    owners: Sequence[Row] = ()
    lines: Sequence[Line] = ()
    cancels: Sequence[tuple[str, str]] = ()
    residue: Sequence[str] = ()
    figures: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    waits: Sequence[WaitSample] = ()


def find_violations(facts: Facts) -> list[Violation]:
    """Run all checks and return their violations."""
    found = judge(facts.lines, _ledger_runs(facts))
    for rule in (
        _check_accepted_runs,
        _check_final_statuses,
        _check_attempt_counts,
        _check_ledger_output,
        _check_attempt_reasons,
        _check_recovery_counts,
        _check_events,
        _check_cancellations,
        _check_leftover_state,
    ):
        found += rule(facts)
    for text in facts.residue:
        found.append(Violation("residue", "", text))
    return [*found, *find_lost_files(facts.runs), *find_stalls(facts.waits), *disagreements(facts.figures)]


def find_stalls(samples: Iterable[WaitSample], bound: float = WAIT_BOUND_SECONDS) -> Iterator[Violation]:
    """Yield a violation for each run that could have started throughout more than `bound` seconds."""
    waited: dict[str, float] = {}
    for sample in samples:
        before = waited
        waited = {run: before[run] + sample.seconds if run in before else 0.0 for run in sample.startable}
        for run, seconds in waited.items():
            if seconds > bound >= before.get(run, 0.0):
                yield Violation("stalled", sample.startable[run], f"{run} waited {seconds:g} s beside a free worker")


def find_lost_files(runs: Sequence[Row]) -> Iterator[Violation]:
    """Check that each run started on the files that the previous one left, unless it has a warning about that.

    A run takes part by printing `oah-files BEFORE AFTER`, with digests of its session's state.
    """
    started = sorted(
        (row for row in runs if row.get("started_at")), key=lambda row: (row["session_id"], row["started_at"])
    )
    for previous, row in itertools.pairwise(started):
        left, found = (_FILE_DIGESTS.search(each["result"] or "") for each in (previous, row))
        warned = any(each["code"] in _FILE_LOSSES for each in (row.get("report") or {}).get("file_warnings", ()))
        if previous["session_id"] == row["session_id"] and left and found and left[2] != found[1] and not warned:
            yield Violation("files", row["session_id"], f"{row['id']} did not start on the files of {previous['id']}")


def disagreements(figures: Mapping[str, Mapping[str, float]]) -> Iterator[Violation]:
    """Yield a violation for each metric whose sources report different values."""
    for name, shown in figures.items():
        if len(set(shown.values())) > 1:
            yield Violation(
                "figures", "", f"{name}: " + ", ".join(f"{source} {value:g}" for source, value in shown.items())
            )


def _ledger_runs(facts: Facts) -> list[LedgerRun]:
    promised = {promise.run: promise for promise in facts.promises}
    return [
        LedgerRun(
            run=row["id"],
            session=row["session_id"],
            position=row["position"],
            attempt=row["attempt"],
            completed=row["status"] == "completed" and bool(_LINES.search(row["result"] or "")),
            ordered=(promise := promised.get(row["id"])) is not None
            and promise.ordered
            and not _was_manually_requeued(row),
        )
        for row in facts.runs
    ]


def _was_manually_requeued(row: Row) -> bool:
    """Return whether the run was requeued manually, which makes it eligible again."""
    return bool((row["recovery"] or {}).get("manual_requeue_count"))


def _check_accepted_runs(facts: Facts) -> Iterator[Violation]:
    """Check that every accepted run exists exactly once and has finished, and that no other runs exist."""
    rows = {row["id"]: row for row in facts.runs}
    accepted = Counter(promise.run for promise in facts.promises)
    for promise in facts.promises:
        row = rows.get(promise.run)
        if row is None:
            yield Violation("lost", promise.session, f"{promise.run} was accepted and is not in SQL")
        elif row["status"] not in TERMINAL:
            yield Violation("open", promise.session, f"{promise.run} is {row['status']} ({row['queued_reason']})")
        if accepted[promise.run] > 1:
            yield Violation(
                "merged", promise.session, f"{promise.run} was returned for {accepted[promise.run]} idempotency keys"
            )
    for row in facts.runs:
        if row["id"] not in accepted:
            yield Violation(
                "doubled", row["session_id"], f"{row['id']} is in SQL but was never acknowledged to a client"
            )


def _check_final_statuses(facts: Facts) -> Iterator[Violation]:
    """Check that no run failed, timed out or was cancelled unexpectedly."""
    cancelled = {run for run, _ in facts.cancels}
    promised = {promise.run: promise for promise in facts.promises}
    for row in facts.runs:
        promise, status = promised.get(row["id"]), row["status"]
        if promise is None or status not in TERMINAL or status == "completed" or status in promise.may:
            continue
        if status == "cancelled" and (row["id"] in cancelled or row["stop_reason"] in _REQUESTED_STOP_REASONS):
            continue
        why = f"{row['error_code']}: {row['error_message']}" if row["error_code"] else row["stop_reason"]
        yield Violation("unasked-end", row["session_id"], f"{row['id']} is {status} ({why})")


def _check_attempt_counts(facts: Facts) -> Iterator[Violation]:
    """Check that each attempt has one row and ran in at most one process, plus an expected grandchild."""
    numbers = defaultdict[str, list[int]](list)
    for row in facts.attempts:
        numbers[row["run_id"]].append(row["attempt"])
    for row in facts.runs:
        if sorted(numbers[row["id"]]) != list(range(1, row["attempt"] + 1)):
            detail = f"{row['id']} counts {row['attempt']} starts, recorded are {sorted(numbers[row['id']])}"
            yield Violation("starts", row["session_id"], detail)
    pids = defaultdict[tuple[str, str, int], set[int]](set)
    for line in facts.lines:
        pids[line.session, line.run, line.attempt].add(line.pid)
    with_grandchild = {promise.run for promise in facts.promises if promise.grandchild}
    for (session, run, attempt), found in pids.items():
        if len(found) > (2 if run in with_grandchild else 1):
            yield Violation("double-spawn", session, f"{run}#{attempt} was executed by {len(found)} processes")


def _check_ledger_output(facts: Facts) -> Iterator[Violation]:
    """Check that a completed run's last attempt wrote at least as many ledger lines as its result reports."""
    line_counts = Counter[tuple[str, int]]()
    for line in facts.lines:
        line_counts[line.run, line.attempt] = max(line_counts[line.run, line.attempt], line.number)
    for row in facts.runs:
        reported = _LINES.search(row["result"] or "") if row["status"] == "completed" else None
        if reported and int(reported[1]) > line_counts[row["id"], row["attempt"]]:
            detail = (
                f"{row['id']} says {reported[0]}, its attempt {row['attempt']} wrote "
                f"{line_counts[row['id'], row['attempt']]}"
            )
            yield Violation("no-end", row["session_id"], detail)


_START_PRECONDITIONS: Mapping[str, tuple[frozenset[str], str]] = {
    "recovered": (frozenset({"worker_lost"}), "run.recovered"),
    "released": (frozenset({"released"}), "run.released"),
    "retried": (frozenset({"failed", "timed_out"}), "run.retrying"),
    "requeued": (TERMINAL | {"worker_lost", "refused"}, "run.queued"),
}
"""Maps an attempt's start reason to the allowed outcomes of the previous attempt and the required event."""


def unexplained(attempts: Sequence[Row], events: Sequence[Row]) -> Iterator[Row]:
    """Yield attempts whose start reason is missing or inconsistent with the previous attempt."""
    recorded_events = {(row["run_id"], row["attempt"], row["type"]) for row in events}
    by_number = {(row["run_id"], row["attempt"]): row for row in attempts}
    for row in attempts:
        before = by_number.get((row["run_id"], row["attempt"] - 1))
        if row["reason"] == "first" and row["attempt"] == 1:
            continue
        if row["reason"] == "requeued" and row["attempt"] == 1:
            continue  # the run had ended before its first attempt
        outcomes, event = _START_PRECONDITIONS.get(row["reason"], (frozenset(), ""))
        if (
            before is None
            or before["outcome"] not in outcomes
            or (row["run_id"], before["attempt"], event) not in recorded_events
        ):
            yield row


def _check_attempt_reasons(facts: Facts) -> Iterator[Violation]:
    session = {row["id"]: row["session_id"] for row in facts.runs}
    outcome = {(row["run_id"], row["attempt"]): row["outcome"] for row in facts.attempts}
    for row in unexplained(facts.attempts, facts.events):
        before = outcome.get((row["run_id"], row["attempt"] - 1))
        detail = f"{row['run_id']}#{row['attempt']} was started because {row['reason']}, after {before}"
        yield Violation("unexplained", session.get(row["run_id"], ""), detail)
    terminal = {row["id"] for row in facts.runs if row["status"] in TERMINAL}
    for row in facts.attempts:
        if row["run_id"] in terminal and not row["outcome"]:
            detail = f"{row['run_id']}#{row['attempt']} has no outcome"
            yield Violation("unexplained", session.get(row["run_id"], ""), detail)


def _check_recovery_counts(facts: Facts) -> Iterator[Violation]:
    """Check the counted and uncounted recoveries against the attempts that lost their worker.

    A manual requeue resets the counters.
    """
    lost = Counter(row["run_id"] for row in facts.attempts if row["outcome"] == "worker_lost")
    for row in facts.runs:
        counted = row["recovery_attempts"] + int((row["recovery"] or {}).get("total", {}).get("recovered", 0) or 0)
        uncounted = int((row["recovery"] or {}).get("uncounted_losses", 0))
        if _was_manually_requeued(row) or row["status"] == "cancelled":
            wrong = row["recovery_attempts"] + uncounted > lost[row["id"]]
        else:
            wrong = counted + uncounted != lost[row["id"]]
        if wrong:
            detail = f"{row['id']} counts {row['recovery_attempts']} recoveries for {lost[row['id']]} lost attempts"
            yield Violation("recoveries", row["session_id"], detail)


def _check_events(facts: Facts) -> Iterator[Violation]:
    """Check that event numbers have no gaps and that each run's events match its status.

    A finished run must have exactly one terminal event after its last `run.queued`.
    """
    numbers = defaultdict[str, list[int]](list)
    of_run = defaultdict[str, list[str]](list)
    for row in sorted(facts.events, key=lambda row: (row["session_id"], row["number"])):
        numbers[row["session_id"]].append(row["number"])
        if row["run_id"]:
            of_run[row["run_id"]].append(row["type"])
    for row in facts.sessions:
        if numbers[row["id"]] != list(range(1, row["event_seq"] + 1)):
            detail = f"{len(numbers[row['id']])} events under numbers up to {row['event_seq']}"
            yield Violation("events", row["id"], detail)
    for row in facts.runs:
        yield from _check_run_events(row, of_run[row["id"]])


def _check_run_events(row: Row, types: Sequence[str]) -> Iterator[Violation]:
    last_queued = max((index for index, kind in enumerate(types) if kind == "run.queued"), default=-1)
    ends = [kind for kind in types[last_queued + 1 :] if kind in _TERMINAL_EVENTS]
    expected = [f"run.{row['status']}"] if row["status"] in TERMINAL else []
    if last_queued < 0 or ends != expected:
        yield Violation("events", row["session_id"], f"{row['id']} is {row['status']}, its events are {list(types)}")
    ended = False
    for kind in types:
        if ended and not kind.startswith(_ALLOWED_AFTER_TERMINAL):
            yield Violation("events", row["session_id"], f"{row['id']}: {kind} after its end, of {list(types)}")
        ended = (ended or kind in _TERMINAL_EVENTS) and kind != "run.queued"


def _check_cancellations(facts: Facts) -> Iterator[Violation]:
    """Check that a run reported as `removed` is cancelled, and has no ledger entries if it had never started."""
    rows = {row["id"]: row for row in facts.runs}
    wrote = {line.run for line in facts.lines}
    for run, answer in facts.cancels:
        row = rows.get(run)
        if row is None or _was_manually_requeued(row):
            continue
        if answer == "removed" and row["status"] != "cancelled":
            yield Violation("cancel", row["session_id"], f"{run} was removed and is {row['status']}")
        if answer == "removed" and not row["attempt"] and run in wrote:
            yield Violation("cancel", row["session_id"], f"{run} was removed before it started, but ran anyway")


def _check_leftover_state(facts: Facts) -> Iterator[Violation]:
    """Check that no session still has an owner, a hold or queued runs, and that no finished run is still claimed."""
    for row in facts.owners:
        detail = f"{row['session_id']} is owned by {row['worker_id']} (parked: {row['parked']})"
        yield Violation("leftover", row["session_id"], detail)
    for row in facts.sessions:
        if row["held"] or row["holds"]:
            yield Violation("leftover", row["id"], f"held: {row['holds']}")
        if row["queued_count"]:
            yield Violation("leftover", row["id"], f"counts {row['queued_count']} queued runs")
    for row in facts.runs:
        if row["status"] in TERMINAL and (row["claim_token"] or row["worker_id"]):
            yield Violation(
                "leftover", row["session_id"], f"{row['id']} has finished but is still assigned to {row['worker_id']}"
            )
