"""Test driver with shorthand for mailbox operations and simulated time."""

from datetime import timedelta
from itertools import count
from typing import Any

from oah.adapters.sql.sqlite.connections import now_us
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import MailboxId, MessageId, WorkspaceId
from oah.core.model.messaging.message import Message, Priority
from oah.errors import RequestError
from oah.ports.store.messaging.mailboxes import LeasedMessage, NewMailbox, NewMessage, SendReceipt, Watermarks
from oah.ports.store.store import Store
from tests.support.harnesses.store_driver import RawDatabase

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
MOMENTS = {
    "mailboxes": ("created_at", "expires_at"),
    "messages": ("sent_at", "due_at", "expires_at"),
    "message_keys": ("until",),
    "group_leases": ("until",),
    "group_cursors": ("seen_at",),
}


class MailDriver:
    """Mailbox driver for the default workspace, with sequential IDs."""

    def __init__(self, store: Store, url: str) -> None:
        self.store = store
        self.url = url
        self.behind = RawDatabase(url)
        self._numbers = count(1)

    def box(self, address: str = "team.reviews", *, ttl: timedelta | None = None, limit: int = 1_000) -> MailboxId:
        """Get or create a mailbox and return its ID."""
        return self.store.mailboxes.create_mailbox(self.new_box(address, ttl=ttl, limit=limit)).mailbox.id

    def new_box(
        self, address: str, *, ttl: timedelta | None = None, limit: int = 1_000, workspace: WorkspaceId | None = None
    ) -> NewMailbox:
        """Build a mailbox creation request."""
        return NewMailbox(
            id=MailboxId(f"mbx_{next(self._numbers):04d}"),
            workspace_id=workspace or DEFAULT_WORKSPACE,
            address=address,
            public=True,
            ttl=ttl,
            max_messages=limit,
        )

    def new(self, payload: bytes | str = b"x", *, to: str = "team.reviews", **more: Any) -> NewMessage:
        """A message to send."""
        text = payload.encode() if isinstance(payload, str) else payload
        message_id = MessageId(more.pop("id", f"msg_{next(self._numbers):06d}"))
        return NewMessage(id=message_id, workspace_id=DEFAULT_WORKSPACE, address=to, payload=text, **more)

    def send(self, payload: bytes | str = b"x", *, to: str = "team.reviews", **more: Any) -> SendReceipt:
        """Send a message and assert that it is accepted."""
        answer = self.try_send(payload, to=to, **more)
        assert isinstance(answer, SendReceipt), answer
        return answer

    def try_send(
        self, payload: bytes | str = b"x", *, to: str = "team.reviews", **more: Any
    ) -> SendReceipt | RequestError:
        """Send a message and return the result or error."""
        return self.store.message_sends.send_messages([self.new(payload, to=to, **more)])[0]

    def ready(self, box: MailboxId, had: Watermarks | None = None, **more: Any) -> list[Message]:
        """Read the messages after the watermarks."""
        more.setdefault("limit", 100)
        return self.store.messages.read_messages(box, had or Watermarks(), **more)

    def texts(self, box: MailboxId) -> list[str]:
        """Return all readable payloads in delivery order."""
        return [message.payload.decode() for message in self.ready(box, limit=1_000)]

    def lease(self, box: MailboxId, group: str = "g", **more: Any) -> list[LeasedMessage]:
        """Lease messages as a group member."""
        words: dict[str, Any] = {"holder": "h1", "limit": 100, "lease": MINUTE, "most_attempts": 3, **more}
        return self.store.queue_groups.lease_messages(box, group, **words)

    def pass_time(self, by: timedelta) -> None:
        """Backdate all mailbox timestamps."""
        given: Any = by // timedelta(microseconds=1) if self.url.startswith("sqlite") else by
        for table, columns in MOMENTS.items():
            changes = ", ".join(f"{column} = {column} - ?" for column in columns)
            self.behind.query(f"UPDATE {table} SET {changes}", *[given] * len(columns))

    def ends_in(self, table: str, left: timedelta) -> None:
        """Make all rows of the table expire after `left`, by the database clock."""
        if self.url.startswith("sqlite"):
            self.behind.query(f"UPDATE {table} SET expires_at = ?", now_us() + left // timedelta(microseconds=1))
        else:
            self.behind.query(f"UPDATE {table} SET expires_at = clock_timestamp() + ?", left)

    def rows(self, table: str) -> int:
        """Count the rows of a table."""
        return int(self.behind.query(f"SELECT count(*) FROM {table}")[0][0])

    def audit(self) -> None:
        """Assert that counters and leases match the stored rows."""
        with self.behind.connect() as query:
            counted = dict(query("SELECT mailbox_id, count(*) FROM messages GROUP BY mailbox_id"))
            for box, number in query("SELECT id, messages FROM mailboxes WHERE session_id IS NULL"):
                assert number == counted.get(box, 0), f"{box} counts {number}, has {counted.get(box, 0)}"
            strays = query(
                "SELECT l.mailbox_id, l.seq FROM group_leases l WHERE NOT EXISTS (SELECT 1 FROM messages m"
                " WHERE m.mailbox_id = l.mailbox_id AND m.priority = l.priority AND m.seq = l.seq)"
            )
            assert not strays, f"leases of nothing: {strays}"
            per_workspace = query("SELECT workspace_id, count(*) FROM mailboxes WHERE counted GROUP BY workspace_id")
            kept = query("SELECT workspace_id, mailboxes FROM mailbox_counters WHERE mailboxes <> 0")
            assert dict(kept) == dict(per_workspace), "a workspace's mailbox count is wrong"
            wrong = query(
                "SELECT address FROM mailboxes WHERE counted AND (session_id IS NOT NULL OR address LIKE '%#%')"
                " OR NOT counted AND expires_at IS NULL AND session_id IS NULL"
            )
            assert not wrong, f"counted, or not, that should be otherwise: {wrong}"


def priorities(*words: str) -> list[Priority]:
    """Convert initial letters to priorities."""
    return [{"n": Priority.NORMAL, "u": Priority.URGENT, "c": Priority.CRITICAL}[word] for word in words]
