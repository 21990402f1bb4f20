"""Ordinary subjects: from one client to those who listen, and our answers to who asked.

They are matched over all connections of this process within one workspace; nothing of them is stored, and nothing of
mailboxes ever takes that way, so no pattern can see a mailbox's traffic. Several gateways of a deployment share the
mailboxes, not the ordinary subjects.
"""

from __future__ import annotations

from collections.abc import Callable

from oah.core.model.ids import WorkspaceId
from oah.gateway import answers, frames, letters, subjects
from oah.gateway.commands import Publish
from oah.gateway.interest import SubjectTrie
from oah.gateway.sender import BatchWriter
from oah.gateway.subjects import RequestSubject, Verb
from oah.gateway.subscription import ClientConnection, Subscription


class SubjectRouter:
    """One of the process; for the loop's thread. ``chance``: in [0, 1)."""

    def __init__(self, sender: BatchWriter, chance: Callable[[], float]) -> None:
        self._writer = sender
        self._chance = chance
        self._tries: dict[WorkspaceId, SubjectTrie[Subscription]] = {}

    def get_trie(self, client: ClientConnection) -> SubjectTrie[Subscription]:
        """Who listens in a client's workspace."""
        assert client.identity is not None
        return self._tries.setdefault(client.identity.workspace_id, SubjectTrie())

    def route(self, client: ClientConnection, command: Publish) -> None:
        """A publish to an ordinary subject."""

        def but(listener: Subscription) -> bool:
            return listener.connection is client and not client.echo

        recipients = self.get_trie(client).select_recipients(command.subject, self._pick, but)
        for listener in recipients:
            listener.deliver(command.subject, command.payload, reply=command.reply, block=command.headers)
        if not recipients and command.reply is not None and client.no_responders:
            self._send_no_responders(client, command.reply)

    def _pick(self, of: int) -> int:
        return int(self._chance() * of)

    def _send_no_responders(self, client: ClientConnection, reply: str) -> None:
        """Nobody listens there: status 503 with an empty body, to the asker's own inbox."""
        for listener in list(self.get_trie(client).find_matches(reply)):
            if listener.connection is client:
                listener.deliver(reply, b"", block=frames.NO_RESPONDERS)
                return

    def send_response(self, client: ClientConnection, reply: str, answer: answers.ResponseBody) -> None:
        """Ours to a client's request: to the asker itself, or to whoever listens there for it. A reply may also name a
        mailbox: then the answer is a message in it."""
        payload = answers.encode_response(answer)
        if subjects.is_mailbox_subject(reply):
            self._reply_to_mailbox(client, reply, payload)
            return
        if client.identity is None or not subjects.is_literal(reply):
            return
        found = list(self.get_trie(client).find_matches(reply))
        own = [each for each in found if each.connection is client]
        for listener in own or [each for each in found if subjects.has_literal_prefix(each.subject)]:
            listener.deliver(reply, payload)

    def _reply_to_mailbox(self, client: ClientConnection, reply: str, payload: bytes) -> None:
        request, identity = subjects.parse_publish_subject(reply), client.identity
        if not isinstance(request, RequestSubject) or request.verb is not Verb.SEND or identity is None:
            return
        if not identity.writes or not identity.can_access(request.address):
            return
        message = letters.decode_publish(
            request,
            Publish(reply, payload),
            workspace_id=identity.workspace_id,
            sender="gateway" if identity.run is None else identity.by,
            agent=identity.sender,
        )
        self._writer.submit(message, lambda _answer: None)
