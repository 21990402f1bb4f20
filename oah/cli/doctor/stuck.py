"""Judge the diagnosis of a server before release 0.9.0, whose problems have no severity or check names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from oah.cli.display.output import format_duration
from oah.cli.doctor.findings import Finding, fail, ok, warn
from oah.core.policy.monitoring.wait_reasons import format_withdrawals

if TYPE_CHECKING:
    from oah.core import documents

_MAX_LISTED = 5

_ERROR_MESSAGES: Mapping[Literal["silent", "unheeded", "unkillable"], tuple[str, str]] = {
    "silent": (
        "session(s) have had no worker heartbeat for over a lease period and have not been recovered",
        "check the leader with oah controller show and oah controller decisions --at HOST:PORT",
    ),
    "unheeded": (
        "run(s) are still active after their stop deadline",
        "check oah worker list; runs of a dead worker are recovered within a lease period",
    ),
    "unkillable": (
        "session(s) are held because a process could not be killed",
        "end the process on the worker's host, then run oah session resume --unkillable",
    ),
}


def check_diagnosis(document: documents.Diagnosis) -> Iterator[Finding]:
    """Yield one finding with examples for each kind of stall, or a passing finding if there are none."""
    truncated = set(document.get("truncated") or ())
    found = []
    for name, (message, hint) in _ERROR_MESSAGES.items():
        items = document.get(name) or ()
        if items:
            found.append(
                fail(
                    f"stuck_{name}", f"{_format_count(items, truncated, name)} {message}: {_format_items(items)}", hint
                )
            )
    unplaced = document.get("unplaced") or ()
    if unplaced:
        found.append(
            warn(
                "stuck_unplaced",
                f"{len(unplaced)} session(s) with waiting runs are missing from "
                f"the broker: {_join_truncated(unplaced)}",
                "the leader repairs this within a minute, or run oah queue repair",
            )
        )
    found += [
        *_check_waiting_runs(document, truncated),
        *_check_undelivered_messages(document, truncated),
        *_check_unserved_lanes(document),
    ]
    yield from found or [ok("stuck", "no stalled work")]


def _check_waiting_runs(document: documents.Diagnosis, cut: set[str]) -> Iterator[Finding]:
    waiting = document.get("waiting") or ()
    if not waiting:
        return
    reasons = document.get("waiting_reasons") or {}
    main = ", ".join(f"{count}x {code}" for code, count in reasons.items())
    oldest = format_duration(float(document.get("oldest_waiting_seconds") or 0))
    yield warn(
        "stuck_waiting",
        f"{_format_count(waiting, cut, 'waiting')} eligible run(s) have been waiting for up to {oldest} ({main}):"
        f" {_format_items(waiting)}",
        "oah run show RUN prints the wait reason",
    )


def _check_undelivered_messages(document: documents.Diagnosis, cut: set[str]) -> Iterator[Finding]:
    waiting = document.get("undelivered") or ()
    if waiting:
        yield warn(
            "stuck_messages",
            f"{_format_count(waiting, cut, 'undelivered')} session(s) with messages "
            f"that are not being delivered: {_format_items(waiting)}",
            "oah session show SESSION prints the cause under 'wake'; retry with oah session wake SESSION",
        )


def _check_unserved_lanes(document: documents.Diagnosis) -> Iterator[Finding]:
    lanes = document.get("unserved_lanes") or ()
    if lanes:
        message = ", ".join(
            f"{each['lane']} ({each['sessions']}{format_withdrawals(each.get('withdrawn') or {})})"
            for each in lanes[:_MAX_LISTED]
        )
        yield fail(
            "stuck_lanes",
            f"{len(lanes)} lane(s) with ready sessions and no available worker: {message}",
            "start a worker for that pool and profile, or uncordon one; oah worker show lists disabled profiles; "
            "on Kubernetes, see kubectl get pods -l pool=POOL",
        )


def _format_count(items: Sequence[object], cut: set[str], name: str) -> str:
    return f"{'at least ' if name in cut else ''}{len(items)}"


def _format_items(items: Sequence[documents.StalledWork]) -> str:
    return _join_truncated(
        [f"{each.get('run_id') or each['session_id']} (for {format_duration(each['seconds'])})" for each in items]
    )


def _join_truncated(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_LISTED]) + (" …" if len(names) > _MAX_LISTED else "")
