"""Tests for mailbox subscriptions: shared queries, wakeups and delivery order."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from oah.api.schemas.message_responses import encode_position, parse_position
from oah.api.streaming import mailbox_subscriptions as subscriptions
from oah.api.streaming.mailbox_notifier import MailboxNotifier
from oah.api.streaming.mailbox_subscriptions import (
    LongPollReceive,
    MailboxReadOptions,
    MailboxSubscriptions,
    allow_always,
    allow_while_active,
)
from oah.core.model.ids import MailboxId, MessageId
from oah.core.model.messaging.message import Message, Priority
from oah.errors import LimitReached, NotFound, Unavailable
from oah.ports.store.messaging.mailboxes import LeasedMessage, Watermarks
from oah.ports.telemetry import NullTelemetry

BOX = MailboxId("mbx_1")
ALL = tuple(Priority)


def message(seq: int, priority: Priority = Priority.NORMAL) -> Message:
    return Message(
        id=MessageId(f"msg_{seq}"), mailbox_id=BOX, seq=seq, priority=priority, sent_at=datetime.now(UTC), payload=b"x"
    )


class MailboxHarness:
    """One mailbox, its subscribers and a manual clock."""

    def __init__(self) -> None:
        self.rows: list[Message] = []
        self.time = 100.0
        self.poll_count = 0
        self.gone = False
        self.watched: list[MailboxId] = []
        self.on_look: Callable[[], None] = lambda: None
        self.bells = MailboxNotifier(self, NullTelemetry())  # type: ignore[arg-type]
        self.bells.attach(asyncio.get_running_loop())
        self.all = MailboxSubscriptions(self, self, self.bells)  # type: ignore[arg-type]

    def monotonic(self) -> float:
        return self.time

    def watch(self, mailbox_id: MailboxId, call: object) -> Callable[[], None]:
        self.watched.append(mailbox_id)
        return lambda: self.watched.remove(mailbox_id)

    def read_messages(
        self, mailbox_id: MailboxId, watermarks: Watermarks, *, limit: int, priorities: Any, **_: Any
    ) -> list[Message]:
        self.poll_count += 1
        if self.gone:
            raise NotFound("gone", code="mailbox_gone")
        found = [
            row
            for row in self.rows
            if row.seq > watermarks.watermarks.get(row.priority, 0) and row.priority in priorities
        ]
        found.sort(key=lambda row: (-row.priority, row.seq))
        self.on_look()
        return found[:limit]

    def put(self, seq: int, priority: Priority = Priority.NORMAL, *, ring: bool = True) -> None:
        self.rows.append(message(seq, priority))
        if ring:
            self.bells._notify(BOX)

    def reading(self, **more: Any) -> MailboxReadOptions:
        mailbox = SimpleNamespace(id=BOX, address="here")
        fields: dict[str, Any] = {
            "mailbox": mailbox,
            "by": "me",
            "limit": 50,
            "watermarks": Watermarks(),
            "priorities": ALL,
            "keep_alive": timedelta(seconds=30),
            "allowed": allow_always,
        }
        return MailboxReadOptions(**{**fields, **more})


class Subscriber:
    def __init__(self, world: MailboxHarness, **more: Any) -> None:
        self.frames = world.all.open(world.reading(**more)).__aiter__()

    async def seqs(self, count: int) -> list[int]:
        got: list[int] = []
        while len(got) < count:
            frame = (await asyncio.wait_for(anext(self.frames), 10)).decode()
            got += [json.loads(line[6:])["seq"] for line in frame.splitlines() if line.startswith("data: ")]
        return got


async def until(condition: Callable[[], bool]) -> None:
    """Yield until the condition holds. The scenario's timeout bounds the wait."""
    while not condition():
        await asyncio.sleep(0)


def run_scenario(scenario: Callable[[MailboxHarness], Awaitable[None]]) -> None:
    async def run() -> None:
        await asyncio.wait_for(scenario(MailboxHarness()), 20)

    asyncio.run(run())


def test_readers_at_same_position_share_one_query() -> None:
    async def scenario(world: MailboxHarness) -> None:
        world.put(1, ring=False)
        readers = [Subscriber(world) for _ in range(20)]
        assert await asyncio.gather(*(reader.seqs(1) for reader in readers)) == [[1]] * 20
        following = [asyncio.ensure_future(reader.seqs(1)) for reader in readers]
        await until(
            lambda: not world.all._reads and all(not bell.is_set for bell in world.bells._mailboxes[BOX].signals)
        )
        await until(lambda: world.poll_count >= 2)
        world.poll_count = 0
        world.put(2)
        assert await asyncio.gather(*following) == [[2]] * 20
        assert world.poll_count <= 3
        assert world.watched == [BOX]
        for reader in readers:
            await reader.frames.aclose()  # type: ignore[attr-defined]
        assert world.watched == [] and world.bells._readers == {}

    run_scenario(scenario)


def test_message_arriving_during_query_is_delivered() -> None:
    """The query misses the message, and the notification arrives before the query returns."""

    async def scenario(world: MailboxHarness) -> None:
        loop = asyncio.get_running_loop()
        reader = Subscriber(world)

        def just_after() -> None:
            world.on_look = lambda: None
            loop.call_soon_threadsafe(world.put, 1)

        world.on_look = just_after
        assert await reader.seqs(1) == [1]

    run_scenario(scenario)


def test_urgent_message_overtakes_buffered_messages() -> None:
    async def scenario(world: MailboxHarness) -> None:
        for seq in (1, 2, 3):
            world.put(seq, ring=False)
        reader = Subscriber(world)
        assert await reader.seqs(1) == [1]
        world.put(4, Priority.CRITICAL)
        world.time += subscriptions.STALE_AFTER_CHANGE_SECONDS * 2
        assert await reader.seqs(3) == [4, 2, 3]

    run_scenario(scenario)


def test_expired_buffered_message_is_not_sent() -> None:
    async def scenario(world: MailboxHarness) -> None:
        for seq in (1, 2, 3):
            world.put(seq, ring=False)
        reader = Subscriber(world)
        assert await reader.seqs(1) == [1]
        del world.rows[1]  # expiry sends no notification
        world.time += subscriptions.STALE_SECONDS * 2
        assert await reader.seqs(1) == [3]

    run_scenario(scenario)


def test_constant_notifications_do_not_starve_reader() -> None:
    async def scenario(world: MailboxHarness) -> None:
        for seq in range(1, 10):
            world.put(seq, ring=False)
        reader = Subscriber(world)
        for seq in range(1, 10):
            world.bells._notify(BOX)
            assert await reader.seqs(1) == [seq]
        assert world.poll_count == 1

    run_scenario(scenario)


def test_polling_recovers_from_lost_notification() -> None:
    async def scenario(world: MailboxHarness) -> None:
        reader = Subscriber(world, keep_alive=timedelta(milliseconds=10))
        assert b"connected" in await anext(reader.frames)
        assert b"keep-alive" in await anext(reader.frames)
        world.put(1, ring=False)
        assert b"keep-alive" in await anext(reader.frames)
        world.time += subscriptions.SUBSCRIPTION_POLL_SECONDS
        assert await reader.seqs(1) == [1]

    run_scenario(scenario)


@pytest.mark.parametrize("how", ["gone", "not allowed", "away"])
def test_stream_ends_on_deletion_revocation_or_outage(how: str) -> None:
    async def scenario(world: MailboxHarness) -> None:
        allowed = allow_while_active(lambda: how != "not allowed")
        reader = Subscriber(world, allowed=allowed)
        assert b"connected" in await anext(reader.frames)
        waiting = asyncio.ensure_future(anext(reader.frames, None))
        await until(lambda: world.poll_count == 1 and not world.all._reads)
        world.time += subscriptions.ACCESS_CHECK_SECONDS * 2
        if how == "away":

            def raise_unavailable() -> None:
                raise Unavailable("away")

            world.on_look = raise_unavailable
        world.gone = how == "gone"
        world.bells._notify(BOX)
        last = await asyncio.wait_for(waiting, 10)
        assert (last is not None and b"event: gone" in last) == (how == "gone")
        assert await anext(reader.frames, None) is None

    run_scenario(scenario)


def test_group_receivers_avoid_thundering_herd() -> None:
    async def scenario(world: MailboxHarness) -> None:
        store: list[str] = []
        takes = 0

        def take() -> list[LeasedMessage]:
            nonlocal takes
            takes += 1
            return [LeasedMessage(message=message(1), lease_id=store.pop(), attempt=1)] if store else []

        async def never() -> None:
            await asyncio.Event().wait()

        def receive(group: str) -> asyncio.Task[list[LeasedMessage]]:
            receiving = LongPollReceive(world.bells, world, world.reading(), group)  # type: ignore[arg-type]
            return asyncio.create_task(receiving.wait_for_messages(take, wait=timedelta(hours=1), hung_up=never))

        waiting = [receive("g") for _ in range(30)]
        await until(lambda: takes >= 30)
        takes = 0
        for number in range(30):
            store.append(f"lease {number}")
            world.bells._notify(BOX)
            await until(lambda: not store)
        leases = [leased.lease_id for task in waiting for leased in await task]
        assert sorted(leases) == sorted(f"lease {number}" for number in range(30))
        assert takes <= 90
        assert world.bells._readers == {}

    run_scenario(scenario)


def test_reader_limit_is_per_caller() -> None:
    async def scenario(world: MailboxHarness) -> None:
        with world.bells.register_reader(BOX, "me", limit=1):
            with pytest.raises(LimitReached):
                world.bells.check_capacity("me", limit=1)
            world.bells.check_capacity("others", limit=1)
        world.bells.check_capacity("me", limit=1)
        world.bells.close()
        with pytest.raises(Unavailable):
            world.bells.check_capacity("me", limit=1)

    run_scenario(scenario)


def test_position_round_trips_and_rejects_invalid_text() -> None:
    watermarks = Watermarks({Priority.NORMAL: 3, Priority.CRITICAL: 9})
    text = encode_position(BOX, watermarks)
    found = parse_position(text, BOX)
    assert found is not None and {p: n for p, n in found.watermarks.items() if n} == dict(watermarks.watermarks)
    assert parse_position(text, MailboxId("mbx_2")) == Watermarks()
    assert parse_position(None, BOX) == parse_position(" ", BOX) == Watermarks()
    for wrong in ("5", "a.b.c.d", "mbx_1.1.2", "mbx_1.1.2.3.4", "mbx_1.-1.2.3", "mbx_1.1.2.²", "mbx_1.1.2." + "9" * 19):
        assert parse_position(wrong, BOX) is None, wrong
