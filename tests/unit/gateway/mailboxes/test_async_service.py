"""Tests for the gateway's tracking of lease holders."""

import asyncio
from concurrent.futures import wait
from typing import Any, cast

from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.core.model.ids import MailboxId
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.ports.telemetry import NullTelemetry


class Client:
    close_reason = None


class FakeMailboxService:
    """Fake service that reports no leases and can grant one while that reply is in flight."""

    def __init__(self, *, hands_out: bool) -> None:
        self.hands_out = hands_out
        self.mail: AsyncMailboxService | None = None

    def extend(self, holder: str) -> int:
        if self.hands_out:
            assert self.mail is not None
            given = self.mail.lease(
                cast(Any, Client()), holder, MailboxId("mbx_1"), "g", limit=1, priorities=(), max_bytes=1
            )
            wait([asyncio.run_coroutine_threadsafe(given, self.mail.loop)], timeout=10)
        return 0

    def receive(self, *_: object, **__: object) -> list[str]:
        return ["a lease"]


async def _holder_is_tracked(*, hands_out: bool) -> bool:
    service = FakeMailboxService(hands_out=hands_out)
    mail = AsyncMailboxService(
        cast(Any, service), cast(Any, None), cast(Any, None), SystemClock(), SystemIds(), NullTelemetry()
    )
    service.mail = mail
    mail.holders["h"] = cast(Any, Client())
    await mail.extend("h")
    mail.close()
    return "h" in mail.holders


def test_holder_granted_lease_during_renewal_stays_tracked() -> None:
    assert asyncio.run(_holder_is_tracked(hands_out=True))
    assert not asyncio.run(_holder_is_tracked(hands_out=False))
