"""Turn the diagnosis of stalled work into `oah doctor` findings."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from oah.cli.doctor.findings import Finding, fail, ok, warn
from oah.cli.output import format_duration
from oah.core.policy.wait_reasons import format_withdrawals

_MAX_LISTED = 5

_ERROR_MESSAGES = {
    "silent": (
        "owner(s) have marked nothing for more than a lease and are not recovered",
        "is there a leader? oah controller show; what it did: oah controller decisions --at HOST:PORT",
    ),
    "unheeded": (
        "run(s) were asked to stop longer ago than killing takes",
        "is their worker alive? oah worker list; a dead one is recovered within a lease",
    ),
    "unkillable": (
        "session(s) are held: a process of theirs could not be killed",
        "look at the host of the worker, then oah session resume --unkillable",
    ),
}


def check_diagnosis(document: Mapping[str, Any]) -> Iterator[Finding]:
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
                f"{len(unplaced)} session(s) with waiting runs have no place in "
                f"the broker: {_join_truncated(unplaced)}",
                "a leader puts that right within a minute; now: oah queue repair",
            )
        )
    found += [
        *_check_waiting_runs(document, truncated),
        *_check_undelivered_messages(document, truncated),
        *_check_unserved_lanes(document),
    ]
    yield from found or [ok("stuck", "everything that should move moves")]


def _check_waiting_runs(document: Mapping[str, Any], cut: set[str]) -> Iterator[Finding]:
    waiting = document.get("waiting") or ()
    if not waiting:
        return
    reasons = document.get("waiting_reasons") or {}
    main = ", ".join(f"{count}x {code}" for code, count in reasons.items())
    oldest = format_duration(float(document.get("oldest_waiting_seconds") or 0))
    yield warn(
        "stuck_waiting",
        f"{_format_count(waiting, cut, 'waiting')} eligible run(s) have waited for long, up to {oldest} ({main}):"
        f" {_format_items(waiting)}",
        "oah run show RUN says why each waits",
    )


def _check_undelivered_messages(document: Mapping[str, Any], cut: set[str]) -> Iterator[Finding]:
    waiting = document.get("undelivered") or ()
    if waiting:
        yield warn(
            "stuck_messages",
            f"{_format_count(waiting, cut, 'undelivered')} session(s) with messages "
            f"that nobody delivers: {_format_items(waiting)}",
            "oah session show SESSION says under wake why; oah session wake SESSION tries again",
        )


def _check_unserved_lanes(document: Mapping[str, Any]) -> Iterator[Finding]:
    lanes = document.get("unserved_lanes") or ()
    if lanes:
        message = ", ".join(
            f"{each['lane']} ({each['sessions']}{format_withdrawals(each.get('withdrawn') or {})})"
            for each in lanes[:_MAX_LISTED]
        )
        yield fail(
            "stuck_lanes",
            f"{len(lanes)} lane(s) with ready sessions and nobody to take them: {message}",
            "start a worker for that pool and profile, or uncordon one; why one does not serve it: oah worker show",
        )


def _format_count(items: Sequence[Any], cut: set[str], name: str) -> str:
    return f"{'at least ' if name in cut else ''}{len(items)}"


def _format_items(items: Sequence[Mapping[str, Any]]) -> str:
    return _join_truncated(
        [f"{each.get('run_id') or each['session_id']} (since {format_duration(each['seconds'])})" for each in items]
    )


def _join_truncated(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_LISTED]) + (" …" if len(names) > _MAX_LISTED else "")
