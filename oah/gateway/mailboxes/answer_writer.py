"""Store the answers of queue group members in batches, with one writer for each group.

A batch that a client waits for is written at once. Any other waits a moment for more answers. If the store is
unavailable, the clients get that error and the batch is still retried, because the gateway keeps extending its leases.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from oah.core.model.ids import MailboxId
from oah.errors import OahError, Unavailable
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.protocol.answers import Answer, Verdict

log = logging.getLogger(__name__)

LINGER_SECONDS = 0.005
RETRY_SECONDS = 0.5

type OnResult = Callable[[bool | OahError], None]
"""Receives whether an answer has changed anything, after its commit, or else the store's error."""
type _Key = tuple[MailboxId, str]


@dataclass(slots=True)
class _Batch:
    """Answers for one commit. `tried` is set once they have a result."""

    answers: list[tuple[Answer, OnResult | None]] = field(default_factory=list)
    is_awaited: bool = False
    tried: asyncio.Event = field(default_factory=asyncio.Event)


class AnswerWriter:
    """Batches answers. Use only on the event loop thread."""

    def __init__(self, mail: AsyncMailboxService) -> None:
        self._mail = mail
        self._collecting: dict[_Key, _Batch] = {}
        self._newest: dict[_Key, _Batch] = {}
        """Has an entry for each group whose writer is running."""

    def submit(
        self,
        mailbox_id: MailboxId,
        group: str,
        answer: Answer,
        on_result: OnResult | None = None,
        *,
        awaited: bool = False,
    ) -> None:
        """Queue an ACK, a NAK or a termination."""
        key = (mailbox_id, group)
        batch = self._collecting.get(key)
        if batch is None:
            if key not in self._newest:
                self._mail.spawn(self._run(key))
            batch = self._collecting[key] = self._newest[key] = _Batch()
        batch.answers.append((answer, on_result))
        batch.is_awaited |= awaited

    async def flush(self, mailbox_id: MailboxId, group: str) -> None:
        """Wait until the group's answers so far have a result."""
        if (batch := self._newest.get((mailbox_id, group))) is not None:
            await batch.tried.wait()

    async def _run(self, key: _Key) -> None:
        while (batch := self._collecting.get(key)) is not None:
            if not batch.is_awaited:
                await asyncio.sleep(LINGER_SECONDS)
            del self._collecting[key]
            answers = [answer for answer, _ in batch.answers]
            results = await self._try_to_store(key, answers)
            for (_, on_result), result in zip(batch.answers, results, strict=True):
                if on_result is not None:
                    on_result(result)
            batch.tried.set()
            if isinstance(results[0], Unavailable):
                for answer in dict.fromkeys(answers):
                    self.submit(*key, answer)
                await asyncio.sleep(RETRY_SECONDS)
        del self._newest[key]

    async def _try_to_store(self, key: _Key, answers: Sequence[Answer]) -> Sequence[bool | OahError]:
        try:
            return await self._mail.call(self._store, *key, answers)
        except OahError as error:
            log.warning("cannot store the answers of a queue group: %s", error, extra={"code": error.code})
            return [error] * len(answers)
        except Exception:  # fail this batch but keep processing later ones
            log.exception("cannot store the answers of a queue group")
            return [OahError("the answer could not be stored")] * len(answers)

    def _store(self, mailbox_id: MailboxId, group: str, answers: Sequence[Answer]) -> list[bool]:
        service = self._mail.service
        acknowledged = {each.seq for each in answers if each.verdict is Verdict.ACK}
        finished = service.finish_batch(mailbox_id, group, acknowledged) if acknowledged else set()
        return [
            each.seq in finished
            if each.verdict is Verdict.ACK
            else service.end_lease(
                mailbox_id, each.lease_id, ack=False, delay=each.delay, terminate=each.verdict is Verdict.TERM
            )
            for each in answers
        ]
