"""Store threads. A *thread* is OAH's record of one issue or pull request in a watched git repository.

Each write is a compare-and-set on the thread's version. A run that a thread starts is submitted in the same
transaction.
"""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from typing import Any

from sqlalchemy import Row, RowMapping, bindparam, or_, select, text, update

from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.text import sanitize_json
from oah.adapters.sql.db.transaction import Repository, Transaction, pick_columns
from oah.adapters.sql.pull_requests import record_state
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.runs.submit import submit_in_transaction
from oah.adapters.sql.runs.uploads import add_upload
from oah.adapters.sql.schema.runs import ACTIVE, runs, sessions
from oah.adapters.sql.schema.watches import watch_threads, watches
from oah.adapters.sql.workspace_usage import add_review
from oah.core.model.forges.forge import Attachment, ItemKind, ItemRef
from oah.core.model.forges.labels import read_pull_request_number
from oah.core.model.forges.review import Finding, ReviewDraft, ReviewTally
from oah.core.model.providers.usage import Usage
from oah.core.model.repositories.repository import Checkout, GitRepository, decode_repository, from_stored
from oah.core.model.sessions.session import Session
from oah.core.model.storage.session_file import Upload
from oah.core.model.stored import Shape, build, list_fields
from oah.core.options import CHANGE
from oah.core.policy.repositories.publishing import find_publishing_run
from oah.errors import RequestError
from oah.features.watches.model import (
    AutomaticReview,
    Description,
    Note,
    Order,
    PastReviews,
    Proposal,
    Review,
    Seen,
    SessionSummary,
    Thread,
    Unfinished,
    Watch,
)
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits

_COLUMN_FIELDS = ("ref", "version", "active")
_PARTS = {"seen": Seen, "review": Review, "automatic": AutomaticReview, "past_reviews": PastReviews}
_STATE = Document(
    watch_threads.c.state, Shape(list_fields(Thread), {name: Shape(list_fields(kind)) for name, kind in _PARTS.items()})
)
_HAS_ACTIVE_RUN = select(runs.c.id).where(runs.c.session_id == sessions.c.id, text(ACTIVE)).exists()
_MARKS = (
    select(
        *pick_columns(watch_threads, ("kind", "number", "version")),
        *pick_columns(sessions, ("state", "event_seq")),
        or_(sessions.c.queued_count > 0, _HAS_ACTIVE_RUN).label("is_busy"),
    )
    .outerjoin(sessions, sessions.c.id == watch_threads.c.state["session_id"].as_string())
    .where(watch_threads.c.watch_id == bindparam("watch_id"), watch_threads.c.active)
)


class ThreadRepository(Repository):
    """Stores OAH's record of each watched issue and pull request."""

    def list_active_threads(self, watch: Watch) -> list[Thread]:
        """List the threads whose sessions OAH follows."""
        with self._database.read() as connection:
            rows = connection.execute(select(watch_threads).filter_by(watch_id=watch.id, active=True))
            return decode_readable(_thread_from_row, rows)

    def list_working_watches(self) -> set[str]:
        """Return the IDs of the watches with a thread that waits for its run."""
        has_run = watch_threads.c.state["run_id"].as_string().is_not(None)
        with self._database.read() as connection:
            return set(connection.scalars(select(watch_threads.c.watch_id).filter_by(active=True).where(has_run)))

    def list_summaries(self, watch: Watch) -> dict[ItemRef, tuple[int, SessionSummary | None]]:
        """Return each active thread's version, and a summary of its session if that exists.

        This query is cheap. The summary changes whenever anything happens in the session.
        """
        with self._database.read() as connection:
            rows = connection.execute(_MARKS, {"watch_id": watch.id}).mappings().all()
        return {ItemRef(ItemKind(row["kind"]), row["number"]): (row["version"], _summary_from_row(row)) for row in rows}

    def record_outcome(self, watch: Watch, number: int, state: str) -> None:
        """Record that a pull request is open, merged or closed, if a session has opened it."""
        key = {"workspace_id": watch.workspace_id, "repository": watch.name, "number": number}
        record_state(self._database, key, state)

    def get_thread(self, watch: Watch, ref: ItemRef) -> Thread:
        """Return a thread. One that was never saved has version 0."""
        with self._database.read() as connection:
            row = connection.execute(select(watch_threads).filter_by(**_identify(watch, ref))).first()
        return Thread(ref=ref) if row is None else _thread_from_row(row)

    def save_thread(self, watch: Watch, thread: Thread, tally: ReviewTally | None = None) -> Thread | None:
        """Save a thread, and return it with its new version.

        If `tally` describes a completed review, the same transaction adds it to the repository's statistics.
        """
        with self._transaction() as transaction:
            saved = _save(transaction, watch, thread)
            if saved is not None and tally is not None and tally.outcome == "completed":
                add_review(transaction, watch.workspace_id, watch.name, tally)
            return saved

    def submit_run(
        self,
        watch: Watch,
        thread: Thread,
        run: NewRun,
        *,
        session: Session | None,
        files: Sequence[Upload],
        limits: SubmitLimits,
    ) -> tuple[Thread, AcceptedRun] | None:
        """Save a thread, a run, its files and any new session atomically. A refused run raises `RequestError`."""
        with self._transaction() as transaction:
            if (saved := _save(transaction, watch, thread)) is None:
                return None
            if session is not None:
                insert_session(transaction.connection, session)
            accepted = submit_in_transaction(transaction.hot, run, limits)
            if isinstance(accepted, RequestError):
                raise accepted
            for file in files:
                add_upload(transaction.connection, run.session_id, file)
            return saved, accepted

    def list_proposals(self, watch: Watch, *, without_agents: Collection[str]) -> list[Proposal]:
        """List the open sessions that have checked out the repository, oldest first. `created` is not filled in.

        Sessions whose agent is in `without_agents` are left out, unless they belong to a change.
        """
        repository = sessions.c.options["repository"]
        is_in_change = sessions.c.options[(CHANGE, "name")].as_string().is_not(None)
        query = (
            select(sessions.c.id, repository, sessions.c.checkout, sessions.c.actor)
            .filter_by(workspace_id=watch.workspace_id, state="open", closed_at=None)
            .where(sessions.c.checkout.is_not(None), or_(sessions.c.agent.not_in(without_agents), is_in_change))
            .where(sessions.c.options[("repository", "name")].as_string() == watch.name)
            .order_by(sessions.c.id)
        )
        with self._database.read() as connection:
            return decode_readable(_proposal_from_row, connection.execute(query))


def _summary_from_row(row: RowMapping) -> SessionSummary | None:
    return None if row["state"] is None else SessionSummary(row["state"], row["event_seq"], bool(row["is_busy"]))


def _identify(watch: Watch, ref: ItemRef) -> dict[str, Any]:
    return {"watch_id": watch.id, "kind": ref.kind.value, "number": ref.number}


def _save(transaction: Transaction, watch: Watch, thread: Thread) -> Thread | None:
    connection, key = transaction.connection, _identify(watch, thread.ref)
    exists = select(watches.c.id).filter_by(id=watch.id).with_for_update(read=True, key_share=True)
    if connection.execute(exists).first() is None:
        return None
    if thread.version == 0:
        transaction.insert_or_ignore(watch_threads, **key, version=0, active=False, state={})
    state = _STATE.over_row(connection, key, _encode_state(thread))
    values = {"version": thread.version + 1, "active": thread.active, "state": state}
    change = update(watch_threads).filter_by(**key, version=thread.version).values(values)
    return replace(thread, version=thread.version + 1) if connection.execute(change).rowcount else None


def _encode_state(thread: Thread) -> Any:
    state = {name: value for name, value in asdict(thread).items() if name not in _COLUMN_FIELDS}
    return sanitize_json(json.loads(json.dumps(state, default=datetime.isoformat)))


def _decode_note(note: Mapping[str, Any]) -> Note:
    """Decode a note, which is a comment or review that waits to be posted.

    Up to release 0.6.0, each finding of a review was a separate note, with the line number in its text.
    """
    review = note.get("review") and _decode_review(note["review"])
    return Note(note["key"], note["text"], review, note.get("discussion"))


def _decode_review(stored: Mapping[str, Any]) -> ReviewDraft:
    findings = tuple(build(Finding, each) for each in stored["findings"])
    return build(ReviewDraft, stored, findings=findings, fixed=tuple(stored.get("fixed", ())))


def _decode_past_reviews(stored: Mapping[str, Any]) -> PastReviews:
    return build(PastReviews, stored, usage=build(Usage, stored["usage"]), fixed=tuple(stored.get("fixed", ())))


def _decode_description(stored: Mapping[str, Any]) -> Description:
    return Description(
        title=stored["title"],
        body=stored["body"],
        attachments=tuple(build(Attachment, each) for each in stored["attachments"]),
        asked_at=datetime.fromisoformat(stored["asked_at"]),
    )


_DECODERS: Mapping[str, Callable[[Any], object]] = {
    **dict.fromkeys(("posting_until", "refused_since", "stopped_at", "lifted_stop"), datetime.fromisoformat),
    "omissions": tuple,
    "conflict": lambda stored: (stored[0], datetime.fromisoformat(stored[1])),
    "approved": _decode_description,
    "unfinished": lambda stored: Unfinished(tuple(stored["causes"]), stored["state"]),
    "orders": lambda stored: tuple(build(Order, each) for each in stored),
    "review": lambda stored: build(Review, stored),
    "automatic": lambda stored: build(AutomaticReview, stored, seen_at=datetime.fromisoformat(stored["seen_at"])),
    "past_reviews": _decode_past_reviews,
    "resolving": tuple,
    "seen": lambda stored: build(Seen, stored),
}
"""Decoders for a thread's stored fields that can be null or missing.

Release 0.4.0 drops the fields that it does not know.
"""


@row_decoder
def _thread_from_row(row: Row[Any]) -> Thread:
    state = _STATE.shape.read({**row.state})
    state |= {name: decode(state[name]) for name, decode in _DECODERS.items() if state.get(name) is not None}
    state["handled"] = tuple(state["handled"])
    state["outbox"] = tuple(map(_decode_note, state["outbox"]))
    return Thread(ref=ItemRef(ItemKind(row.kind), row.number), version=row.version, active=row.active, **state)


@row_decoder
def _proposal_from_row(row: Sequence[Any]) -> Proposal:
    session_id, fields, stored, actor = row
    repository, checkout = from_stored(GitRepository, decode_repository(fields)), from_stored(Checkout, stored)
    return Proposal(
        session_id=session_id,
        branch=checkout.branch or repository.branch_of(session_id),
        number=read_pull_request_number(checkout.pull_request_url),
        own=repository.pull_request is None,
        actor=actor,
        pushed_by=find_publishing_run(checkout),
    )
