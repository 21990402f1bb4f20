"""Translate Bedrock's binary event stream into server-sent events, which the meter and the error scanner read."""

import base64
import json
import struct
from collections.abc import Callable

import httpx
from botocore.eventstream import EventStreamBuffer, EventStreamMessage, ParserError

_BINARY = "vnd.amazon.eventstream"


def has_events(response: httpx.Response) -> bool:
    """Return whether a response is streamed, as server-sent events or as AWS's binary event stream."""
    content_type = response.headers.get("content-type", "")
    return "event-stream" in content_type or _BINARY in content_type


def create_decoder(response: httpx.Response) -> Callable[[bytes], bytes]:
    """Return a function that turns the body's next bytes into text. It raises httpx.DecodingError."""
    return _FrameDecoder().feed if _BINARY in response.headers.get("content-type", "") else bytes


class _FrameDecoder:
    def __init__(self) -> None:
        self._frames = EventStreamBuffer()

    def feed(self, chunk: bytes) -> bytes:
        self._frames.add_data(chunk)
        try:
            return b"".join(b"data: %b\n" % _read_event(frame).replace(b"\n", b" ") for frame in self._frames)
        except (ParserError, struct.error, ValueError, LookupError, TypeError, AttributeError) as error:
            raise httpx.DecodingError(f"invalid event stream: {type(error).__name__}") from error


def _read_event(frame: EventStreamMessage) -> bytes:
    headers = frame.headers
    if kind := headers.get(":exception-type") or headers.get(":error-code"):
        message = headers.get(":error-message") or json.loads(frame.payload or b"{}").get("message", kind)
        return json.dumps({"error": {"type": kind, "message": message}}).encode()
    if headers.get(":event-type") == "chunk":  # It wraps an event of the model's own API.
        return base64.b64decode(json.loads(frame.payload)["bytes"])
    return bytes(frame.payload)
