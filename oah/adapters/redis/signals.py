"""Waking workers and telling tailers. Tokens and hints are hints: losing one costs time, never a run."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from datetime import timedelta

from redis import exceptions as foreign

from oah.adapters.redis import failures, keys
from oah.adapters.redis.hints import PubSubChannel
from oah.adapters.redis.link import RedisConnection, ScriptCall
from oah.core.model.ids import MailboxId, SessionId, WorkerId
from oah.core.model.lane import Lane
from oah.ports.broker import WakeKind


class RedisNotifications:
    """The ``Signals`` part of the broker."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection
        self._events = PubSubChannel(connection, keys.EVENTS)
        self._mail = PubSubChannel(connection, keys.MAIL)

    def wait(self, worker_id: WorkerId, lanes: Sequence[Lane], *, timeout: timedelta) -> WakeKind | None:
        """Block for a control entry or a wake token; None on time-out. Raises Unavailable."""
        control = keys.CONTROL.build(worker_id)
        names = [control, *(keys.WAKE.build(str(lane)) for lane in lanes)]
        deadline = time.monotonic() + timeout.total_seconds()
        while True:
            remaining = deadline - time.monotonic()
            block = min(max(remaining, 0.01), self._connection.max_block.total_seconds())  # 0 would mean for ever
            reply = self._connection.execute([["BLPOP", *names, f"{block:.3f}"]], blocking=True)[0]
            if isinstance(reply, foreign.ResponseError):
                return self._handle_wait_error(names, reply)
            if reply is not None:
                return WakeKind.LOOK if reply[0] == control.encode() else WakeKind.WORK
            if remaining <= block:
                return None

    def notify_workers(self, workers: Iterable[WorkerId], *, quick: bool = False) -> None:
        """Push ``look`` on the control lists; one unread entry is enough."""
        items = [(worker,) for worker in workers]
        if items:
            self._connection.run_scripts(None, [ScriptCall("look", groups={"worker": items})], quick=quick)

    def wake(self, lanes: Iterable[Lane]) -> None:
        """Push one wake token per lane, at most 64 in each list."""
        items = [(str(lane),) for lane in lanes]
        if items:
            self._connection.run_scripts(None, [ScriptCall("wake", groups={"lane": items})])

    def publish_event_hints(self, hints: Sequence[tuple[SessionId, int]]) -> None:
        """Best effort: tailers read SQL every second anyway."""
        self._events.publish(hints)

    def receive_event_hints(self, *, timeout: timedelta) -> list[tuple[SessionId, int]]:
        """Block for hints of other processes, then take what else has come. Raises Unavailable."""
        return [(SessionId(name), number) for name, number in self._events.receive(timeout=timeout)]

    def publish_mailbox_hints(self, hints: Sequence[tuple[MailboxId, int]]) -> None:
        """Best effort: readers ask SQL every two seconds anyway."""
        self._mail.publish(hints)

    def receive_mailbox_hints(self, *, timeout: timedelta) -> list[tuple[MailboxId, int]]:
        """Block for hints of other processes, then take what else has come. Raises Unavailable."""
        return [(MailboxId(name), number) for name, number in self._mail.receive(timeout=timeout)]

    def close(self) -> None:
        """End the subscriptions."""
        self._events.close()
        self._mail.close()

    def _handle_wait_error(self, names: Sequence[str], error: foreign.ResponseError) -> WakeKind | None:
        """Something that is no list lies under one of the keys: the scripts set it aside as they meet it."""
        if not failures.is_wrong_type(error):
            raise failures.translate(error, address=self._connection.endpoint.address)
        worker = names[0].rsplit(":", 1)[1]
        lanes = [(name.split("wake:", 1)[1],) for name in names[1:]]
        self._connection.run_scripts(None, [ScriptCall("look", groups={"worker": [(worker,)]})])
        if lanes:
            self._connection.run_scripts(None, [ScriptCall("wake", groups={"lane": lanes})])
        return WakeKind.LOOK
