"""Assemble the SQL store from its repositories. Each process opens one with `open_store`."""

from __future__ import annotations

from sqlalchemy import select

from oah.adapters.sql.agent_mail import AgentMessageRepository
from oah.adapters.sql.audits import AuditRepository
from oah.adapters.sql.children import ChildRunRepository
from oah.adapters.sql.columns import now, to_us
from oah.adapters.sql.commands import CommandRepository
from oah.adapters.sql.conversations import ConversationRepository
from oah.adapters.sql.cordons import CordonRepository
from oah.adapters.sql.counts import StatsRepository
from oah.adapters.sql.database import Database
from oah.adapters.sql.dead_letters import DeadLetterRepository
from oah.adapters.sql.deliveries import DeliveryRepository
from oah.adapters.sql.events import EventRepository
from oah.adapters.sql.executions import AttemptRepository
from oah.adapters.sql.firings import FiringRepository
from oah.adapters.sql.jobs import JobRepository
from oah.adapters.sql.keys import AccessRepository
from oah.adapters.sql.limits import TimeoutRepository
from oah.adapters.sql.mail_groups import QueueGroupRepository
from oah.adapters.sql.mail_reads import MessageReadRepository
from oah.adapters.sql.mail_sends import MessageSendRepository
from oah.adapters.sql.mail_sweeps import MessageExpiryRepository
from oah.adapters.sql.mail_tending import MessageRecoveryRepository
from oah.adapters.sql.mail_trace import MessageTraceRepository
from oah.adapters.sql.mailboxes import MailboxRepository
from oah.adapters.sql.measured import InstrumentedDatabase
from oah.adapters.sql.migrate import migrate, read_schema_versions
from oah.adapters.sql.owners import OwnerRepository
from oah.adapters.sql.pauses import PauseRepository
from oah.adapters.sql.postgres.database import PostgresDatabase
from oah.adapters.sql.questions import QuestionRepository
from oah.adapters.sql.queues import QueueRepository
from oah.adapters.sql.recoveries import RecoveryRepository
from oah.adapters.sql.requeues import RequeueRepository
from oah.adapters.sql.retention import RetentionRepository
from oah.adapters.sql.rollouts import RolloutRepository
from oah.adapters.sql.runs import RunRepository
from oah.adapters.sql.scale_decisions import ScalingRepository
from oah.adapters.sql.schedules import ScheduleRepository
from oah.adapters.sql.sessions import SessionRepository
from oah.adapters.sql.sqlite.database import SqliteDatabase
from oah.adapters.sql.steps import StepRepository
from oah.adapters.sql.submits import SubmissionRepository
from oah.adapters.sql.waits import WaitReasonRepository
from oah.adapters.sql.webhooks import WebhookRepository
from oah.adapters.sql.writers import TerminalAuditRepository
from oah.errors import InvalidRequest
from oah.ports.store import Store
from oah.ports.telemetry import NullTelemetry, Telemetry


class SqlStore:
    """Implementation of the `Store` port on one SQL database."""

    def __init__(self, database: Database, telemetry: Telemetry) -> None:
        self._database = database
        self.submissions = SubmissionRepository(database, telemetry)
        self.attempts = AttemptRepository(database, telemetry)
        self.runs = RunRepository(database, telemetry)
        self.sessions = SessionRepository(database, telemetry)
        self.events = EventRepository(database, telemetry)
        self.steps = StepRepository(database, telemetry)
        self.questions = QuestionRepository(database, telemetry)
        self.timeouts = TimeoutRepository(database, telemetry)
        self.child_runs = ChildRunRepository(database, telemetry)
        self.conversations = ConversationRepository(database, telemetry)
        self.owners = OwnerRepository(database, telemetry)
        self.queues = QueueRepository(database, telemetry)
        self.recovery = RecoveryRepository(database, telemetry)
        self.access = AccessRepository(database, telemetry)
        self.audit_log = AuditRepository(database, telemetry)
        self.terminal_audit = TerminalAuditRepository(database, telemetry)
        self.stats = StatsRepository(database, telemetry)
        self.wait_reasons = WaitReasonRepository(database, telemetry)
        self.commands = CommandRepository(database, telemetry)
        self.cordons = CordonRepository(database, telemetry)
        self.rollouts = RolloutRepository(database, telemetry)
        self.scaling = ScalingRepository(database, telemetry)
        self.pauses = PauseRepository(database, telemetry)
        self.jobs = JobRepository(database, telemetry)
        self.requeues = RequeueRepository(database, telemetry)
        self.dead_letters = DeadLetterRepository(database, telemetry)
        self.retention = RetentionRepository(database, telemetry)
        self.schedules = ScheduleRepository(database, telemetry)
        self.firings = FiringRepository(database, telemetry)
        self.webhooks = WebhookRepository(database, telemetry)
        self.deliveries = DeliveryRepository(database, telemetry)
        self.mailboxes = MailboxRepository(database, telemetry)
        self.message_sends = MessageSendRepository(database, telemetry)
        self.messages = MessageReadRepository(database, telemetry)
        self.queue_groups = QueueGroupRepository(database, telemetry)
        self.message_expiry = MessageExpiryRepository(database, telemetry)
        self.message_traces = MessageTraceRepository(database, telemetry)
        self.agent_messages = AgentMessageRepository(database, telemetry)
        self.message_recovery = MessageRecoveryRepository(database, telemetry)

    def migrate(self) -> None:
        """Upgrade the schema to this release's version. Raises `Broken` if it is newer."""
        migrate(self._database)

    def check(self) -> None:
        """Raise `Unavailable` if the database is unreachable or has no schema."""
        with self._database.read() as connection:
            connection.exec_driver_sql("SELECT 1 FROM workspaces LIMIT 1").all()

    def now(self) -> float:
        """Return the database time in seconds since the Unix epoch."""
        with self._database.read() as connection:
            timestamp = connection.execute(select(now())).scalar_one()
        return to_us(timestamp) / 1_000_000

    def server_info(self) -> dict[str, str]:
        """Return database diagnostics, including the schema version."""
        with self._database.read() as connection:
            versions = read_schema_versions(connection)
        return {**self._database.describe(), **versions}

    def close(self) -> None:
        """Close every connection; the store may not be used afterwards."""
        self._database.close()


def open_store(url: str, *, telemetry: Telemetry | None = None, pool: int = 8) -> Store:
    """Create a store that connects on first use.

    Call `migrate` on it to create the schema.

    Args:
        url: A `sqlite:///path` or `postgresql://...` URL.
        telemetry: Receiver of the store's metrics.
        pool: Size of each connection pool. Further callers wait for a connection.

    Raises:
        InvalidRequest: If the URL is invalid or unsupported.
    """
    telemetry = telemetry or NullTelemetry()
    return SqlStore(InstrumentedDatabase(_open_database(url, pool), telemetry), telemetry)


def _open_database(url: str, pool: int) -> Database:
    scheme = url.partition(":")[0].partition("+")[0]
    if scheme == "sqlite":
        return SqliteDatabase(url, pool=pool)
    if scheme in ("postgresql", "postgres"):
        return PostgresDatabase(url, pool=pool)
    raise InvalidRequest(f"'{scheme}' is no database we know", hint="sqlite:///path or postgresql://user@host/name")
