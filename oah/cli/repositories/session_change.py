"""Fetch a session's change from the server, with everything that a merge into a checkout needs."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, cast

from oah.core.model.sessions.applies import WHOLE, SessionPatch
from oah.errors import Conflict, Forbidden, InvalidRequest, NotFound

if TYPE_CHECKING:
    from oah.client import Client
    from oah.core import documents

_RECENT_RUNS = 20
_FETCHES = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionChange:
    """A session's newest change in each series, as of its last finished run.

    Attributes:
        series: The series that was asked for.
        pack: A git pack with the files from which that series starts, if no commit may have them.
        runs: The session's latest runs.
    """

    changes: dict[str, SessionPatch]
    series: str
    pack: bytes
    runs: Sequence[documents.Run]


def fetch_change(client: Client, session_id: str, *, unapplied: bool) -> SessionChange:
    """Fetch a session's whole change, or with `unapplied` a child's change since its latest task began.

    This takes several requests, so it starts again if a run ends between them. Raises OahError.
    """
    runs = list_recent_runs(client, session_id)
    for _ in range(_FETCHES):
        fetched = _fetch(client, session_id, runs, unapplied=unapplied)
        runs = list_recent_runs(client, session_id)
        if _find_summary(runs) == _find_summary(fetched.runs):
            return fetched
    raise Conflict(f"the change of session {session_id} keeps changing", hint="wait for its runs to end")


def list_recent_runs(client: Client, session_id: str) -> Sequence[documents.Run]:
    """Return the runs among which a session's last diff is expected, newest first."""
    return client.runs(session=session_id, limit=_RECENT_RUNS)


def _fetch(client: Client, session_id: str, runs: Sequence[documents.Run], *, unapplied: bool) -> SessionChange:
    patch = client.session_diff(session_id, unapplied=unapplied)
    pack = _fetch_pack(client, session_id, unapplied=unapplied)
    summary = cast("Mapping[str, str]", _find_summary(runs) or {})
    base, head, later = map(summary.get, ("base", "head", "unapplied_base"))
    if unapplied and base is None:  # An older server names no base, but each task has its own pack.
        series = hashlib.sha256(pack or patch).hexdigest()
        return SessionChange(changes={series: _describe(patch)}, series=series, pack=pack, runs=runs)
    newest = summary.get("unapplied_since") or (WHOLE if later in (None, base) else str(later))
    bases = {WHOLE: base, newest: later or base}
    series = newest if unapplied else WHOLE
    changes = {series: _describe(patch, bases[series], head)}
    for other in bases.keys() - changes.keys():
        with suppress(Forbidden, NotFound):
            changes[other] = _describe(client.session_diff(session_id, unapplied=other != WHOLE), bases[other], head)
    return SessionChange(changes=changes, series=series, pack=pack, runs=runs)


def _fetch_pack(client: Client, session_id: str, *, unapplied: bool) -> bytes:
    """Fetch a child's base. The result is empty for any other session, and for a read-only API key."""
    try:
        return client.session_diff_base(session_id, unapplied=unapplied)
    except Forbidden:
        return b""
    except NotFound as error:
        if unapplied:
            raise InvalidRequest(f"cannot use --unapplied: {error.message}", hint="leave the option out") from error
        return b""


def _find_summary(runs: Sequence[documents.Run]) -> documents.DiffSummary | None:
    finished = [each for each in runs if each["ended_at"] and each.get("session_diff")]
    return max(finished, key=lambda each: each["ended_at"] or "")["session_diff"] if finished else None


def _describe(patch: bytes, base: str | None = None, head: str | None = None) -> SessionPatch:
    return SessionPatch(patch=patch, digest=hashlib.sha256(patch).hexdigest() if patch else "", base=base, head=head)
