"""Problems: the current faults that need a person, each with its culprit and its cure."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum


class ProblemKind(StrEnum):
    """The kinds of problem, the most urgent first."""

    BROKER_UNAVAILABLE = "broker_unavailable"
    NO_LEADER = "no_leader"
    REJECTED_KEY = "rejected_key"
    PROVIDER_OUTAGE = "provider_outage"
    REPOSITORY_CREDENTIAL = "repository_credential"
    REPOSITORY_OUTAGE = "repository_outage"
    BROKEN_WORKER = "broken_worker"
    FAILING_POOL = "failing_pool"
    NO_WORKERS = "no_workers"
    WORKER_PRESSURE = "worker_pressure"
    STALLED_SESSION = "stalled_session"
    SILENT_RUNS = "silent_runs"
    QUARANTINE = "quarantine"
    WAKE_CHAIN = "wake_chain"
    FLOOD = "flood"
    LONG_WAITS = "long_waits"
    DEAD_LETTERS = "dead_letters"


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One problem. `documents.CurrentProblem` describes the fields. A text that does not apply is empty."""

    kind: ProblemKind
    summary: str
    commands: tuple[str, ...]
    cause: str = ""
    culprit: str = ""
    workspace: str = ""
    pool: str = ""
    since: datetime | None = None
    runs: int = 0
