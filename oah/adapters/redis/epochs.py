"""Manage the epoch key, which identifies the current incarnation of the broker's data."""

from datetime import timedelta

from oah.adapters.redis.connection import RedisConnection, ScriptCall
from oah.core.model.dispatch.epoch import SCHEMA, EpochState, EpochView
from oah.core.model.ids import EpochId
from oah.errors import EpochMismatch


class RedisEpochs:
    """Epoch operations, including detection of a restarted or replaced server.

    Implements `BrokerEpochs`, which documents the methods.
    """

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection

    def read_epoch(self) -> EpochView:
        """Return the epoch key's fields and the server's current run ID."""
        if self._connection.endpoint.in_process:
            found, server = self._connection.run_scripts(None, [ScriptCall("epoch_view")])[0], None
        else:
            found, server = self._read_epoch_and_run_id()
        _, epoch, state, run_id, schema, opened_at, now = found
        states = {member.value: member for member in EpochState}
        return EpochView(
            id=EpochId(epoch) if epoch else None,
            state=states.get(state),
            run_id=run_id or None,
            server_run_id=server,
            schema=int(schema) if schema.isdigit() else None,
            open_for=timedelta(milliseconds=int(now) - int(opened_at)) if opened_at.isdigit() else None,
        )

    def mint(self, new: EpochId, *, seen: EpochId | None) -> bool:
        server = None if self._connection.endpoint.in_process else self._read_run_id()
        reply = self._connection.run_scripts(None, [ScriptCall("epoch_mint", [new, seen, server, SCHEMA])])[0]
        return reply[1] == "1"

    def open(self, epoch: EpochId) -> bool:
        return self._connection.run_scripts(None, [ScriptCall("epoch_open", [epoch])])[0][1] == "1"

    def verify(self) -> None:
        """Raise `EpochMismatch` if the server is not the one on which the epoch was created.

        The check runs only after the connection has detected a possible server change.
        """
        if not self._connection.needs_verification:
            return
        self._connection.needs_verification = False  # clear first: a concurrent reconnect may set it again
        try:
            view = self.read_epoch()
        except BaseException:
            self._connection.needs_verification = True
            raise
        if view.id is not None and None not in (view.run_id, view.server_run_id) and view.run_id != view.server_run_id:
            self._connection.needs_verification = True
            raise EpochMismatch("the Redis server has changed since the epoch was created")

    def _read_epoch_and_run_id(self) -> tuple[list[str], str | None]:
        found = self._connection.run_scripts(None, [ScriptCall("epoch_view")])[0]
        return found, self._read_run_id()

    def _read_run_id(self) -> str | None:
        for section in ("server", "replication"):
            found = self._connection.parse_run_id(self._connection.execute([["INFO", section]])[0])
            if found:
                return found
        return None
