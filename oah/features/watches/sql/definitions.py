"""Store watches and the results of their polls."""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Any

from sqlalchemy import RowMapping, bindparam, delete, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.session_fields import RUN_TEMPLATE, SESSION_TEMPLATE
from oah.adapters.sql.db.text import encode_json, sanitize_optional_text
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.results import repositories
from oah.adapters.sql.schema.watches import watch_named_items, watches
from oah.core.model.fields import RUN_SHAPE, SESSION_SHAPE
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.ids import WorkspaceId
from oah.core.model.repositories.repository import decode_repository
from oah.core.model.stored import Shape
from oah.errors import Conflict, NotFound
from oah.features.watches.model import ReviewTrigger, Watch

_REPOSITORY = select(repositories.c.fields).filter_by(workspace_id=bindparam("workspace_id"), name=bindparam("name"))
_OPTION_KEYS = {"session", "users", "webhook_secret", "run", "approvals", "mentions_since", "reviews"}
_OPTIONS = Document(watches.c.options, Shape(_OPTION_KEYS, {"session": SESSION_SHAPE, "run": RUN_SHAPE}))


class WatchRepository(Repository):
    """Stores which git repositories are watched, and the progress of their polls.

    A *watch* makes the leader poll a repository's server, such as GitHub, for requests, reviews and failed checks.
    """

    def put_watch(self, watch: Watch, *, by: str) -> Watch:
        """Store a watch. If the repository has one for the same project, only its options change.

        Raises `NotFound` for an unknown repository, or `Conflict` if another watch has the project.
        """
        key = {"workspace_id": watch.workspace_id, "name": watch.name}
        options = {
            "session": SESSION_TEMPLATE.encode(watch.session),
            "users": list(watch.users),
            "webhook_secret": watch.webhook_secret,
            "run": RUN_TEMPLATE.encode(watch.run),
            "approvals": watch.approvals,
            "mentions_since": watch.mentions_since and watch.mentions_since.isoformat(),
            "reviews": watch.reviews and {"event": watch.reviews.event, "since": watch.reviews.since.isoformat()},
        }
        encode_json("watch", options)
        times = {"since": watch.since, "cursor_at": watch.cursor}
        with self._transaction() as transaction:
            connection = transaction.connection
            if connection.execute(select(repositories.c.name).filter_by(**key).with_for_update()).first() is None:
                raise NotFound(f"repository {watch.name} not found")
            connection.execute(delete(watches).filter_by(**key).where(watches.c.project != watch.project))
            transaction.insert_or_ignore(
                watches, id=watch.id, **key, project=watch.project, options=options, **times, woken=False
            )
            options = _OPTIONS.over_row(connection, key, options)
            change = update(watches).filter_by(**key).values(options=options, woken=True, error=None)
            if (row := connection.execute(change.returning(watches)).mappings().first()) is None:
                raise Conflict(
                    f"the forge's repository of {watch.name} is already watched under another name or workspace",
                    code="cannot_watch",
                    hint="stop that watch first, because both would answer every request",
                )
            details = {"workspace_id": watch.workspace_id, "users": list(watch.users), "approvals": watch.approvals}
            details |= {"reviews": watch.reviews.event} if watch.reviews else {}
            write_audit_entries(connection, [build_audit_entry(by, "repository.watched", watch.name, details)])
            return _watch_from_row(row)

    def delete_watch(self, workspace_id: WorkspaceId, name: str, *, by: str) -> Watch:
        """Delete a watch with its threads, and return it. Raises `NotFound`."""
        statement = delete(watches).filter_by(workspace_id=workspace_id, name=name).returning(watches)
        with self._database.write() as connection:
            if (row := connection.execute(statement).mappings().first()) is None:
                raise NotFound(f"repository {name} is not watched")
            entry = build_audit_entry(by, "repository.unwatched", name, {"workspace_id": workspace_id})
            write_audit_entries(connection, [entry])
        return _watch_from_row(row)

    def list_watches(self, workspace_id: WorkspaceId | None) -> list[Watch]:
        """List the watches of one workspace or of all, by name."""
        query = select(watches).order_by(watches.c.name, watches.c.id)
        if workspace_id is not None:
            query = query.filter_by(workspace_id=workspace_id)
        with self._database.read() as connection:
            return decode_readable(_watch_from_row, connection.execute(query).mappings())

    def find_watch(self, watch_id: str) -> Watch | None:
        """Return a watch, if it exists."""
        with self._database.read() as connection:
            row = connection.execute(select(watches).filter_by(id=watch_id)).mappings().first()
        return None if row is None else _watch_from_row(row)

    def find_by_project(self, project: str) -> Watch | None:
        """Return the watch of a forge's repository, if it has one."""
        with self._database.read() as connection:
            row = connection.execute(select(watches).filter_by(project=project)).mappings().first()
        return None if row is None else _watch_from_row(row)

    def find_repository(self, workspace_id: WorkspaceId, name: str) -> Mapping[str, Any] | None:
        """Return the fields of one stored repository, if it exists."""
        with self._database.read() as connection:
            fields = connection.scalar(_REPOSITORY, {"workspace_id": workspace_id, "name": name})
        return {"name": name, **decode_repository(fields)} if isinstance(fields, dict) and "url" in fields else None

    def name_items(self, watch_id: str, refs: Collection[ItemRef]) -> None:
        """Ask for an early poll that reads these items."""
        exists = select(watches.c.id).filter_by(id=watch_id).with_for_update(read=True, key_share=True)
        with self._transaction() as transaction:
            for ref in sorted(refs) if transaction.connection.execute(exists).first() else ():
                transaction.insert_or_ignore(
                    watch_named_items, watch_id=watch_id, kind=ref.kind.value, number=ref.number
                )

    def take_named_items(self) -> list[tuple[str, ItemRef]]:
        """Remove and return the items that `name_items` has stored, each with its watch's ID."""
        # There are usually no items, so a read precedes the write.
        with self._database.read() as connection:
            if connection.execute(select(watch_named_items).limit(1)).first() is None:
                return []
        with self._database.write() as connection:
            rows = connection.execute(delete(watch_named_items).returning(watch_named_items)).all()
        return [(row.watch_id, ItemRef(ItemKind(row.kind), row.number)) for row in rows]

    def wake(self, watch_id: str) -> None:
        """Ask for an early poll and survey."""
        with self._database.write() as connection:
            connection.execute(update(watches).filter_by(id=watch_id, woken=False).values(woken=True))

    def begin_poll(self, watch: Watch, at: datetime) -> bool:
        """Record the start of a poll, or return False if another one has begun since the watch was read."""
        # A wake that came after the watch was read stays for the next poll.
        values = {"polled_at": at, "woken": False if watch.woken else watches.c.woken}
        statement = update(watches).filter_by(id=watch.id, polled_at=watch.polled_at).values(values)
        with self._database.write() as connection:
            return bool(connection.execute(statement).rowcount)

    def end_poll(self, watch: Watch, cursor: datetime, error: str | None) -> None:
        """Record the result of a poll."""
        values = {"cursor_at": cursor, "error": sanitize_optional_text(error)}
        with self._database.write() as connection:
            connection.execute(update(watches).filter_by(id=watch.id).values(values))


@row_decoder
def _watch_from_row(row: RowMapping) -> Watch:
    options = row["options"]
    reviews = options.get("reviews")
    return Watch(
        id=row["id"],
        workspace_id=row["workspace_id"],
        name=row["name"],
        project=row["project"],
        session=SESSION_TEMPLATE.decode(options["session"]),
        run=RUN_TEMPLATE.decode(options.get("run", {})),
        approvals=options.get("approvals") is True,
        users=tuple(options["users"]),
        webhook_secret=options["webhook_secret"],
        mentions_since=datetime.fromisoformat(options["mentions_since"]) if options.get("mentions_since") else None,
        reviews=ReviewTrigger(reviews["event"], datetime.fromisoformat(reviews["since"])) if reviews else None,
        since=row["since"],
        cursor=row["cursor_at"],
        polled_at=row["polled_at"],
        woken=row["woken"],
        error=row["error"],
    )
