"""Call one RocketMQ proxy with the protocol stubs and request signatures of Apache's client.

The client's `Producer` and `SimpleConsumer` are not used. They report a missing topic, a wrong key and an outage as the
same error, take no CA, cannot end a poll, and receive nothing for minutes after a proxy's restart.
"""

import secrets
import threading
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from oah.bus.brokers.rocketmq.library import ClientConfiguration, ClientId, Credentials, Signature, protocol
from oah.bus.brokers.rocketmq.url import DEFAULT_PORT, Address, RocketMqUrl
from oah.bus.brokers.transport import MAX_READ_ENTRIES
from oah.errors import Forbidden, OahError, PayloadTooLarge, Unavailable

TIMEOUT_SECONDS = 5
# These two are the proxy's minimums. They bound how long a dead reader delays its stream.
POLL = timedelta(seconds=5)
LEASE = timedelta(seconds=10)

_CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # A new channel must not inherit a dead socket or its backoff.
)
_Code = protocol.Code
_CONSUMER = protocol.ClientType.SIMPLE_CONSUMER
_ALL_TAGS = {"type": protocol.FilterType.TAG, "expression": "*"}
_PRIMARY_ID = 0


class Broker(NamedTuple):
    """A broker that has a topic, and the proxy that serves it."""

    name: str
    address: Address


class LeasedMessage(NamedTuple):
    """A received message. Its handle acknowledges it until the lease ends."""

    id: str
    body: bytes
    handle: str


class Connection:
    """A thread-safe channel to a proxy. It closes itself after a network error, and its owner then opens another."""

    def __init__(self, url: RocketMqUrl, address: Address) -> None:
        self._url = url
        self._address = address
        self._channel = _open_channel(url, address)
        self._stub = protocol.MessagingServiceStub(self._channel)
        # Signing does not read the address. The real address may be IPv6, which this class cannot parse.
        self._signing = ClientConfiguration(
            f"unused:{DEFAULT_PORT}", Credentials(url.access_key, url.secret), url.namespace
        )
        self._client_id = ClientId().client_id
        self._closed = threading.Event()
        self._settings_stream: Any = None

    @property
    def is_closed(self) -> bool:
        """Whether all further calls fail."""
        return self._closed.is_set()

    def close(self) -> None:
        """Close the channel, which ends its calls."""
        self._closed.set()
        self._channel.close()

    def find_brokers(self, stream: str) -> list[Broker]:
        """Return the brokers of a stream's topic, by name. Fails if the topic is missing or not FIFO."""
        endpoints = {"scheme": protocol.AddressScheme.DOMAIN_NAME, "addresses": [self._address._asdict()]}
        request = protocol.QueryRouteRequest(topic=self._resource(stream), endpoints=endpoints)
        response = self._call(self._stub.QueryRoute, request)
        self._check(stream, response.status)
        queues = [queue for queue in response.message_queues if queue.broker.id == _PRIMARY_ID]
        if not queues:
            raise _unavailable(f"the topic {self._url.resource_name(stream)} has no primary broker")
        if any(protocol.MessageType.FIFO not in queue.accept_message_types for queue in queues):
            raise self._setup_error(stream, "topic", "is not of type FIFO")
        endpoint_of = {queue.broker.name: queue.broker.endpoints.addresses[0] for queue in queues}
        brokers = sorted(Broker(name, Address(each.host, each.port)) for name, each in endpoint_of.items())
        if len({broker.address for broker in brokers}) > 1:
            return brokers
        # One proxy serves them all. Unlike the announced address, ours passes any NAT and matches the certificate.
        return [broker._replace(address=self._address) for broker in brokers]

    def send(self, stream: str, body: bytes) -> str:
        """Store a message and return its id. A stream is one message group, which keeps it in one queue."""
        message_id = secrets.token_hex(16).upper()
        properties = {
            "message_id": message_id,
            "message_type": protocol.MessageType.FIFO,
            "message_group": stream[-32:],
            "body_encoding": protocol.Encoding.IDENTITY,
            "born_timestamp": datetime.now(UTC),
        }
        message = {"topic": self._resource(stream), "system_properties": properties, "body": body}
        self._check(stream, self._call(self._stub.SendMessage, protocol.SendMessageRequest(messages=[message])).status)
        return message_id

    def join_group(self, stream: str) -> None:
        """Register as a consumer of one stream. Fails if its group is missing or not orderly."""
        resource = self._resource(stream)
        subscription = {"group": resource, "subscriptions": [{"topic": resource, "expression": _ALL_TAGS}]}

        def commands() -> Iterator[Any]:
            yield protocol.TelemetryCommand(settings={"client_type": _CONSUMER, "subscription": subscription})
            self._closed.wait()

        # The call lasts as long as the connection, so a deadline cannot limit the wait for its first reply.
        timeout = threading.Timer(TIMEOUT_SECONDS, self.close)
        timeout.start()
        try:
            with self._translate_errors():
                self._settings_stream = self._stub.Telemetry(commands(), metadata=self._sign())
                reply = next(self._settings_stream, protocol.TelemetryCommand())
        finally:
            timeout.cancel()
        self._check(stream, reply.status)
        if not reply.settings.subscription.fifo:
            raise self._setup_error(stream, "consumer group", "is missing or not orderly")

    def send_heartbeat(self, stream: str) -> None:
        """Keep the proxy from forgetting this consumer."""
        request = protocol.HeartbeatRequest(group=self._resource(stream), client_type=_CONSUMER)
        self._check(stream, self._call(self._stub.Heartbeat, request).status)

    def receive(self, stream: str, broker: Broker) -> list[LeasedMessage]:
        """Lease the oldest messages, waiting up to `POLL`. Nothing arrives while earlier messages are leased."""
        request = protocol.ReceiveMessageRequest(
            group=self._resource(stream),
            message_queue={"topic": self._resource(stream), "broker": {"name": broker.name}},
            filter_expression=_ALL_TAGS,
            batch_size=MAX_READ_ENTRIES,
            invisible_duration=LEASE,
            long_polling_timeout=POLL,
        )
        seconds = POLL.total_seconds() + TIMEOUT_SECONDS
        with self._translate_errors():
            replies = list(self._stub.ReceiveMessage(request, metadata=self._sign(), timeout=seconds))
        messages = []
        for reply in replies:
            if reply.HasField("message"):
                properties = reply.message.system_properties
                messages.append(LeasedMessage(properties.message_id, reply.message.body, properties.receipt_handle))
            elif reply.HasField("status") and reply.status.code != _Code.MESSAGE_NOT_FOUND:
                self._check(stream, reply.status)
        return messages

    def acknowledge(self, stream: str, messages: Sequence[LeasedMessage]) -> None:
        """Acknowledge messages. One whose lease has ended is left to be delivered again."""
        resource = self._resource(stream)
        entries = [{"message_id": message.id, "receipt_handle": message.handle} for message in messages]
        request = protocol.AckMessageRequest(group=resource, topic=resource, entries=entries)
        response = self._call(self._stub.AckMessage, request)
        for result in response.entries or [response]:
            if result.status.code != _Code.INVALID_RECEIPT_HANDLE:
                self._check(stream, result.status)

    def _resource(self, stream: str) -> Any:
        return protocol.Resource(name=self._url.resource_name(stream), resource_namespace=self._url.namespace)

    def _sign(self) -> Any:
        return Signature.metadata(self._signing, self._client_id)

    def _call(self, method: Any, request: Any) -> Any:
        with self._translate_errors():
            return method(request, metadata=self._sign(), timeout=TIMEOUT_SECONDS)

    @contextmanager
    def _translate_errors(self) -> Generator[None]:
        try:
            yield
        except (grpc.RpcError, ValueError) as error:  # A closed channel raises ValueError.
            self.close()
            reason = error.details() if isinstance(error, grpc.RpcError) else error
            hint = f"check that a RocketMQ 5 proxy runs and OAH_BUS__URL has its gRPC port, usually {DEFAULT_PORT}"
            raise _unavailable(f"{self._address}: {reason}", hint=hint) from error

    def _check(self, stream: str, status: Any) -> None:
        name = self._url.resource_name(stream)
        match status.code:
            case _Code.OK:
                return
            case _Code.TOPIC_NOT_FOUND:
                raise self._setup_error(stream, "topic", "exists on no running broker")
            case _Code.UNAUTHORIZED:
                message = f"the bus broker denied access to {name}: {status.message}"
                raise Forbidden(message, code="bus_forbidden", hint="check the access key in OAH_BUS__URL, and its ACL")
            case _Code.PAYLOAD_TOO_LARGE | _Code.MESSAGE_BODY_TOO_LARGE:
                raise PayloadTooLarge("RocketMQ's maxMessageSize must be at least 1 MiB")
            case _:  # This includes FORBIDDEN, which a broker answers while it is read-only for maintenance.
                raise _unavailable(f"{name}: {status.message} (code {status.code})")

    def _setup_error(self, stream: str, kind: str, problem: str) -> OahError:
        """Build an error that makes messages wait, because a topic also vanishes while its broker is down."""
        commands = "; ".join(self._url.setup_commands(stream))
        message = f"the RocketMQ {kind} {self._url.resource_name(stream)} {problem}. To set it up, run: {commands}"
        return Unavailable(message, code="bus_unavailable", hint="`oah bus setup` prints all commands for the relay")


def _open_channel(url: RocketMqUrl, address: Address) -> Any:
    target = f"dns:///{address}"
    if not url.tls:
        return grpc.insecure_channel(target, _CHANNEL_OPTIONS)
    try:
        roots = Path(url.ca).read_bytes() if url.ca else None
    except OSError as error:
        raise _unavailable(f"cannot read its CA: {error}") from error
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(roots), _CHANNEL_OPTIONS)


def _unavailable(reason: str, *, hint: str = "check OAH_BUS__URL and the broker's log") -> Unavailable:
    return Unavailable(f"the bus broker is unavailable: {reason}", code="bus_unavailable", hint=hint)
