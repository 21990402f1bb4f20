"""Store threads with a compare-and-set on their version, together with the runs that they start."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from typing import Any

from sqlalchemy import Row, select, update

from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.text import sanitize_json
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.runs.submit import submit_in_transaction
from oah.adapters.sql.runs.uploads import add_upload
from oah.adapters.sql.schema.runs import sessions
from oah.adapters.sql.schema.watches import watch_threads, watches
from oah.core.model.forge import Attachment, ItemKind, ItemRef, Line
from oah.core.model.repository import Checkout, GitRepository, decode_repository, from_stored
from oah.core.model.session import Session
from oah.core.model.session_file import Upload
from oah.core.model.watch import (
    Description,
    Note,
    Order,
    Proposal,
    Review,
    Thread,
    Unfinished,
    Watch,
    read_pull_request_number,
)
from oah.errors import RequestError
from oah.ports.store.types import AcceptedRun, NewRun, SubmitLimits

_COLUMN_FIELDS = ("ref", "version", "active")


class ThreadRepository(Repository):
    """Implements `ThreadStore`."""

    def list_active_threads(self, watch: Watch) -> list[Thread]:
        """List the threads that are polled without an update on the forge."""
        with self._database.read() as connection:
            rows = connection.execute(select(watch_threads).filter_by(watch_id=watch.id, active=True))
            return decode_readable(_thread_from_row, rows)

    def get_thread(self, watch: Watch, ref: ItemRef) -> Thread:
        """Return a thread. One that was never saved has version 0."""
        with self._database.read() as connection:
            row = connection.execute(select(watch_threads).filter_by(**_identify(watch, ref))).first()
        return Thread(ref=ref) if row is None else _thread_from_row(row)

    def save_thread(self, watch: Watch, thread: Thread) -> Thread | None:
        """Save a thread, and return it with its new version."""
        with self._transaction() as transaction:
            return _save(transaction, watch, thread)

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
        """Save a thread, a run, its files and any new session atomically."""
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
        """List the open sessions that have checked out the repository, oldest first."""
        repository = sessions.c.options["repository"]
        query = (
            select(sessions.c.id, repository, sessions.c.checkout)
            .filter_by(workspace_id=watch.workspace_id, state="open", closed_at=None)
            .where(sessions.c.checkout.is_not(None), sessions.c.agent.not_in(without_agents))
            .where(sessions.c.options[("repository", "name")].as_string() == watch.name)
            .order_by(sessions.c.id)
        )
        with self._database.read() as connection:
            return decode_readable(_proposal_from_row, connection.execute(query))


def _identify(watch: Watch, ref: ItemRef) -> dict[str, Any]:
    return {"watch_id": watch.id, "kind": ref.kind.value, "number": ref.number}


def _save(transaction: Transaction, watch: Watch, thread: Thread) -> Thread | None:
    connection, key = transaction.connection, _identify(watch, thread.ref)
    exists = select(watches.c.id).filter_by(id=watch.id).with_for_update(read=True, key_share=True)
    if connection.execute(exists).first() is None:
        return None
    if thread.version == 0:
        transaction.insert_or_ignore(watch_threads, **key, version=0, active=False, state={})
    values = {"version": thread.version + 1, "active": thread.active, "state": _encode_state(thread)}
    change = update(watch_threads).filter_by(**key, version=thread.version).values(values)
    return replace(thread, version=thread.version + 1) if connection.execute(change).rowcount else None


def _encode_state(thread: Thread) -> Any:
    state = {name: value for name, value in asdict(thread).items() if name not in _COLUMN_FIELDS}
    return sanitize_json(json.loads(json.dumps(state, default=datetime.isoformat)))


def _decode_note(note: Mapping[str, Any]) -> Note:
    return Note(note["key"], note["text"], Line(**note["line"]) if note.get("line") else None, note.get("discussion"))


def _decode_description(stored: Mapping[str, Any]) -> Description:
    return Description(
        title=stored["title"],
        body=stored["body"],
        attachments=tuple(Attachment(**each) for each in stored["attachments"]),
        asked_at=datetime.fromisoformat(stored["asked_at"]),
    )


_DECODERS: Mapping[str, Callable[[Any], object]] = {
    **dict.fromkeys(("posting_until", "refused_since", "stopped_at", "lifted_stop"), datetime.fromisoformat),
    "omissions": tuple,
    "conflict": lambda stored: (stored[0], datetime.fromisoformat(stored[1])),
    "approved": _decode_description,
    "unfinished": lambda stored: Unfinished(tuple(stored["causes"]), stored["state"]),
    "orders": lambda stored: tuple(Order(**each) for each in stored),
    "review": lambda stored: Review(**stored),
}
"""The fields that can be null or missing. Release 0.4.0 drops those that it does not know."""


@row_decoder
def _thread_from_row(row: Row[Any]) -> Thread:
    state = {name: value for name, value in row.state.items() if name in Thread.__slots__}
    state |= {name: decode(state[name]) for name, decode in _DECODERS.items() if state.get(name) is not None}
    state["handled"] = tuple(state["handled"])
    state["outbox"] = tuple(map(_decode_note, state["outbox"]))
    return Thread(ref=ItemRef(ItemKind(row.kind), row.number), version=row.version, active=row.active, **state)


@row_decoder
def _proposal_from_row(row: Sequence[Any]) -> Proposal:
    session_id, fields, stored = row
    repository, checkout = from_stored(GitRepository, decode_repository(fields)), from_stored(Checkout, stored)
    return Proposal(
        session_id=session_id,
        branch=checkout.branch or repository.branch_of(session_id),
        number=read_pull_request_number(checkout.pull_request_url),
        own=repository.pull_request is None,
    )
