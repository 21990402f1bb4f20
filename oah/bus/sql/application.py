"""Keep the bus tables in an application's database, through its own SQLAlchemy engine."""

import logging
import os
import weakref
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from sqlalchemy import Connection, Engine, MetaData, NullPool, create_engine, exc, false, make_url, update
from sqlalchemy.schema import CreateTable
lazy from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
lazy from sqlalchemy.orm import Session

from oah.adapters.sql.schema.bus_messages import define_bus_tables
from oah.bus.sql.database import BusDatabase
from oah.errors import InvalidRequest, Unavailable
from oah.ports.store.maintenance.dead_letters import NewDeadLetter

log = logging.getLogger(__name__)

type ApplicationEngine = "Engine | AsyncEngine"
type AsyncTransaction = "AsyncConnection | AsyncSession"
type ApplicationTransaction = "Connection | Session"

metadata = MetaData()
_TABLES = define_bus_tables(metadata, "oah_bus")
_GUARDED_ENGINES: weakref.WeakSet[Engine] = weakref.WeakSet()


class ApplicationDatabase(BusDatabase):
    """The database of a caller or a custom runtime."""

    def __init__(self, engine: ApplicationEngine) -> None:
        self._bind = bind = getattr(engine, "sync_engine", engine)
        if not isinstance(bind, Engine):
            raise InvalidRequest(f"engine must be a SQLAlchemy Engine or AsyncEngine, got {type(engine).__name__}")
        engine = bind
        if engine.dialect.name not in ("postgresql", "sqlite"):
            raise InvalidRequest(f"unsupported database '{engine.dialect.name}': expected postgresql or sqlite")
        super().__init__(_TABLES, engine.dialect.name)
        self._own_engine = None
        if engine.dialect.is_async:
            self._own_engine = engine = _open_synchronous(engine)
        self._engine = engine.execution_options(isolation_level="READ COMMITTED") if self.is_postgres else engine
        self._identity: str | None = None
        if self.is_postgres and engine not in _GUARDED_ENGINES:
            _GUARDED_ENGINES.add(engine)
            os.register_at_fork(after_in_child=partial(_drop_inherited_connections, weakref.ref(engine)))

    @classmethod
    def from_url(cls, url: str) -> ApplicationDatabase:
        """Open an application's database for an operator. Raises InvalidRequest."""
        try:
            parsed = make_url(url)
            if parsed.get_backend_name() in ("postgres", "postgresql"):
                parsed = parsed.set(drivername="postgresql+psycopg")
            elif parsed.get_backend_name() == "sqlite" and "uri" not in parsed.query:
                path = Path(parsed.database or "").absolute()
                if not path.is_file():  # Connecting would create it.
                    raise InvalidRequest(f"the SQLite file {path} does not exist")
            return cls(create_engine(parsed, poolclass=NullPool))
        except (exc.ArgumentError, ImportError, ValueError) as error:
            raise InvalidRequest("invalid database URL: expected sqlite:///PATH or postgresql://HOST/NAME") from error

    def create_tables(self) -> None:
        """Create the missing tables. Several processes may do this at once."""
        if not self.is_postgres:
            with _translate_errors(), self._engine.begin() as connection:  # `write` locks through this table.
                connection.execute(CreateTable(self.tables.identity, if_not_exists=True))
        with self.locked("schema") as (connection, _):
            metadata.create_all(connection)
        self.identity()

    def disconnect(self) -> None:
        """Close the connections that were opened beside an asynchronous engine."""
        if self._own_engine is not None:
            self._own_engine.dispose()

    def require_durable(self) -> None:
        """Refuse in-memory SQLite, which background threads cannot share safely."""
        if not self.is_postgres and self._engine.url.database in (None, "", ":memory:"):
            raise InvalidRequest("the event bus cannot run on in-memory SQLite", hint="use sqlite:///PATH")

    def identity(self, connection: Connection | None = None) -> str:
        """Return the database's identity. A value read through `connection` may be rolled back, so it is not cached."""
        if self._identity is None:
            if connection is not None:
                return self.load_identity(connection)
            with self.write() as own:
                value = self.load_identity(own)
            self._identity = value
        return self._identity

    def join(self, transaction: ApplicationTransaction) -> Connection:
        """Return the connection of the application's current transaction."""
        if isinstance(transaction, Connection):
            return transaction
        if hasattr(transaction, "run_sync"):
            raise InvalidRequest(f"an {type(transaction).__name__} needs oah.bus.AsyncCaller")
        if not hasattr(transaction, "get_bind"):
            raise InvalidRequest(f"expected a SQLAlchemy Connection or Session, got {type(transaction).__name__}")
        try:
            return transaction.connection()
        except exc.UnboundExecutionError:  # The session binds each model to an engine.
            return transaction.connection(bind_arguments={"bind": self._bind})

    @contextmanager
    def read(self) -> Generator[Connection]:
        """Open a read-only transaction."""
        with _translate_errors(), self._engine.connect() as connection:
            yield connection

    @contextmanager
    def write(self) -> Generator[Connection]:
        """Open a write transaction."""
        with _translate_errors(), self._engine.begin() as connection:
            if not self.is_postgres:
                # The application controls how BEGIN is sent. An empty update takes the write lock in any mode.
                connection.execute(update(self.tables.identity).where(false()).values(id=1))
            yield connection

    def report_dead(self, connection: Connection, letters: Sequence[NewDeadLetter]) -> None:
        """Log the failure. The outbox or inbox row is the lasting record."""
        if letters:
            log.error("%d bus message(s) failed permanently: %s", len(letters), letters[0].reason)

    def report_redriven(self, connection: Connection, subjects: Sequence[str], *, by: str) -> None:
        """Log the redrive."""
        log.info("%d dead-lettered bus message(s) are sent again", len(subjects))


def create_scratch_engine(path: Path, identity: str) -> Engine:
    """Create a throwaway database with a fixed identity, so that each use reads the same stream."""
    engine = create_engine(f"sqlite:///{path}", poolclass=NullPool)
    with engine.begin() as connection:
        metadata.create_all(connection)
        connection.execute(_TABLES.identity.insert().values(id=1, value=identity))
    return engine


def _drop_inherited_connections(reference: weakref.ref[Engine]) -> None:
    """Give a forked child an empty pool. On its parent's sockets, it could read another process's rows."""
    if (engine := reference()) is not None:
        engine.dispose(close=False)


def _open_synchronous(engine: Engine) -> Engine:
    """Open an asynchronous engine's database for the background threads, which have no event loop."""
    url = engine.url.set(drivername="sqlite" if engine.dialect.name == "sqlite" else "postgresql+psycopg")
    if "ssl" in url.query:  # The option's name in asyncpg.
        url = url.update_query_dict({"sslmode": str(url.query["ssl"])})
    url = url.difference_update_query(["ssl", "prepared_statement_cache_size"])
    return create_engine(url, execution_options=engine.get_execution_options())


@contextmanager
def _translate_errors() -> Generator[None]:
    try:
        yield
    except (exc.DBAPIError, exc.TimeoutError) as error:
        reason = str(getattr(error, "orig", error)).partition("\n")[0]
        if "oah_bus_" in reason and ("no such table" in reason or "does not exist" in reason):
            hint = "call create_tables(), or add oah.bus.metadata to your migrations"
            raise Unavailable(f"the bus tables are missing: {hint}", code="not_migrated") from error
        raise Unavailable(f"the application's database is unavailable: {reason}") from error
