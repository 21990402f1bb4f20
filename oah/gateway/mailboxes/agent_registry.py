"""Agent discovery through REGISTER, REPORT, UNREGISTER and DISCOVER.

Each workspace's registry is an ordinary mailbox, in which an agent's card is the newest message keyed by its name. It
is therefore durable, shared by all gateways, and readable by any client with mailbox access.
"""

import json
from collections.abc import Mapping
from typing import Any

from oah.core.model.messaging.mailbox import Mailbox
from oah.core.model.messaging.message import Message, Priority
from oah.core.parsing.validation import validate
from oah.errors import InvalidRequest, NotFound, RequestError
from oah.gateway.auth import Identity
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.protocol import request_bodies as bodies
from oah.gateway.protocol import responses
from oah.gateway.protocol.subjects import ProtocolVersion, RequestSubject
from oah.ports.store.messaging.mailboxes import MAX_READ_BYTES, OutgoingMessage, Watermarks

CARDS_ADDRESS = "mq9.agents"
REPORTS_ADDRESS = "mq9.agents.reports"
MAX_SCANNED_CARDS = 2_000
"""Maximum cards scanned by one DISCOVER request."""


class AgentRegistry:
    """Serves agent registry requests. Use only on the event loop thread."""

    def __init__(self, mail: AsyncMailboxService, *, max_bytes: int) -> None:
        self._mail = mail
        self._max_item_bytes = max_bytes - responses.ENVELOPE_BYTES

    async def register(
        self, identity: Identity, _request: RequestSubject, body: Mapping[str, Any]
    ) -> responses.ResponseBody:
        """Store an agent's card, replacing any card with the same name."""
        await self._put(identity, CARDS_ADDRESS, validate(bodies.AgentCard, body).name, body)
        return responses.build_success(ProtocolVersion.PULL)

    async def report(
        self, identity: Identity, _request: RequestSubject, body: Mapping[str, Any]
    ) -> responses.ResponseBody:
        """Store an agent's latest report, which DISCOVER returns with its card."""
        await self._put(identity, REPORTS_ADDRESS, validate(bodies.AgentCard, body).name, body)
        return responses.build_success(ProtocolVersion.PULL)

    async def unregister(
        self, identity: Identity, _request: RequestSubject, body: Mapping[str, Any]
    ) -> responses.ResponseBody:
        """Remove an agent's card and report, by name or by mailbox address."""
        request = validate(bodies.UnregisterRequest, body)
        name, address = request.name, request.mailbox
        if name is None and address is None:
            raise InvalidRequest("'name' or 'mailbox' is missing")
        deleted = 0
        for message in await self._read_all(identity, CARDS_ADDRESS):
            card = _parse_card(message) or {}
            if (name is not None and message.key == name) or (address is not None and card.get("mailbox") == address):
                deleted += await self._mail.call(self._mail.service.delete, message.mailbox_id, message.seq)
                if message.key is not None:
                    await self._delete_reports(identity, message.key)
        if not deleted:
            raise NotFound("agent not found")
        return responses.build_success(ProtocolVersion.PULL)

    async def discover(
        self, identity: Identity, _request: RequestSubject, body: Mapping[str, Any]
    ) -> responses.ResponseBody:
        """Search the cards. `text` requires every word, while `semantic` ranks by the number of matching words."""
        request = validate(bodies.DiscoverRequest, body)
        words, semantic_words = request.text.lower().split(), request.semantic.lower().split()
        limit, page = request.limit, request.page
        cards = [
            card
            for message in await self._read_all(identity, CARDS_ADDRESS)
            if (card := _parse_card(message)) is not None
        ]
        found = _search_cards(cards, words, semantic_words)[(page - 1) * limit : page * limit]
        reports = {message.key: message for message in await self._read_all(identity, REPORTS_ADDRESS)}
        results = [_with_report(card, reports.get(card.get("name"))) for card in found]
        items, _ = responses.fit_items(results, self._max_item_bytes)
        return responses.build_success(ProtocolVersion.PULL, agents=list(items))

    async def _put(self, identity: Identity, address: str, name: str, body: Mapping[str, Any]) -> None:
        await self._mail.call(self._mail.ensure_permanent_mailbox, identity.workspace_id, address)
        message = OutgoingMessage(
            workspace_id=identity.workspace_id,
            address=address,
            payload=json.dumps(body, ensure_ascii=False).encode("utf-8", "replace"),
            sender=identity.by,
            key=name,
        )
        result = (await self._mail.call(self._mail.service.send, [message]))[0]
        if isinstance(result, RequestError):
            raise result

    async def _read_all(self, identity: Identity, address: str) -> list[Message]:
        try:
            mailbox: Mailbox = await self._mail.call(self._mail.service.mailbox, identity.workspace_id, address)
        except NotFound:
            return []
        return await self._mail.read(mailbox.id, Watermarks(), MAX_SCANNED_CARDS, tuple(Priority), MAX_READ_BYTES)

    async def _delete_reports(self, identity: Identity, name: str) -> None:
        for message in await self._read_all(identity, REPORTS_ADDRESS):
            if message.key == name:
                await self._mail.call(self._mail.service.delete, message.mailbox_id, message.seq)


def _parse_card(message: Message) -> Mapping[str, Any] | None:
    """Parse a card, or return None if the message is not a JSON object."""
    try:
        found = json.loads(message.payload)
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else None


def _with_report(card: Mapping[str, Any], message: Message | None) -> Mapping[str, Any]:
    report = None if message is None else _parse_card(message)
    if message is None or report is None:
        return card
    return {**card, "report": report, "reported_at": int(message.sent_at.timestamp())}


def _search_cards(
    cards: list[Mapping[str, Any]], words: list[str], semantic_words: list[str]
) -> list[Mapping[str, Any]]:
    def searchable_text(card: Mapping[str, Any]) -> str:
        return json.dumps(card, ensure_ascii=False).lower()

    if semantic_words:
        scored = [(sum(word in searchable_text(card) for word in semantic_words), at) for at, card in enumerate(cards)]
        return [cards[at] for score, at in sorted(scored, key=lambda each: (-each[0], each[1])) if score]
    return [card for card in cards if all(word in searchable_text(card) for word in words)]
