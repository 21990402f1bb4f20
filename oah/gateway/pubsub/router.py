"""Route ordinary NATS messages and gateway responses to subscribers.

Routing is in memory and limited to one workspace in one process; gateways share only their mailboxes. Mailbox messages
bypass the router, so wildcard subscriptions cannot observe them.
"""

from collections.abc import Callable

from oah.core.model.ids import WorkspaceId
from oah.gateway.batch_writer import BatchWriter
from oah.gateway.protocol import frames, message_codec, responses, subjects
from oah.gateway.protocol.commands import Publish
from oah.gateway.protocol.subjects import RequestSubject, Verb
from oah.gateway.pubsub.subject_trie import SubjectTrie
from oah.gateway.subscription import ClientConnection, Subscription


class SubjectRouter:
    """Routes ordinary subjects on the event loop thread. `chance` returns a random value in [0, 1)."""

    def __init__(self, sender: BatchWriter, chance: Callable[[], float]) -> None:
        self._writer = sender
        self._chance = chance
        self._tries: dict[WorkspaceId, SubjectTrie[Subscription]] = {}

    def get_trie(self, client: ClientConnection) -> SubjectTrie[Subscription]:
        """Return the subscription trie for the client's workspace."""
        assert client.identity is not None
        return self._tries.setdefault(client.identity.workspace_id, SubjectTrie())

    def route(self, client: ClientConnection, command: Publish) -> None:
        """Deliver a publish on an ordinary subject to its subscribers."""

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
        """Send an empty status 503 message to the requester's reply inbox."""
        for listener in list(self.get_trie(client).find_matches(reply)):
            if listener.connection is client:
                listener.deliver(reply, b"", block=frames.NO_RESPONDERS)
                return

    def send_response(self, client: ClientConnection, reply: str, answer: responses.ResponseBody) -> None:
        """Send a response to a request's reply subject.

        The requester's own subscriptions are preferred, then other subscriptions with a literal prefix. If the subject
        names a mailbox, the response is stored there as a message.
        """
        payload = responses.encode_response(answer)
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
        message = message_codec.decode_publish(
            request,
            Publish(reply, payload),
            workspace_id=identity.workspace_id,
            sender="gateway" if identity.run is None else identity.by,
            agent=identity.sender,
        )
        self._writer.submit(message, lambda _answer: None)
