"""Find a provider's error in the body of a failed response, or among the events of a stream with status 200."""

import json
from typing import Any

from oah.core.model.providers.provider_error import ProviderFailure, classify_provider_error

MAX_EVENT_BYTES = 1024 * 1024
"""A longer event is not inspected. OpenAI's first events repeat the request's instructions and tools."""
_OPENING_EVENTS = ("ping", "keepalive", "response.created", "response.queued", "response.in_progress")


def read_failure(body: bytes, status: int) -> ProviderFailure:
    """Describe a response with an error status."""
    text = body.decode(errors="replace")
    document = _parse_object(body)
    error = _find_error(document) or document
    return ProviderFailure(classify_provider_error(text, status=status), str(error.get("message") or text))


class EventScanner:
    """Follows a stream of server-sent events.

    Attributes:
        failure: The first error event.
        has_output: Whether the model had begun its answer before any error.
    """

    def __init__(self) -> None:
        self.failure: ProviderFailure | None = None
        self.has_output = False
        self._rest = b""

    def feed(self, chunk: bytes) -> None:
        """Read the next bytes."""
        *lines, rest = (self._rest + chunk).split(b"\n")
        self._rest = rest if len(rest) <= MAX_EVENT_BYTES else b""
        for line in lines:
            if self.failure is None and line.startswith(b"data:") and (not self.has_output or b'"error"' in line):
                self._read_event(_parse_object(line.removeprefix(b"data:")))

    def _read_event(self, event: dict[str, Any]) -> None:
        if error := _find_error(event):
            kind = classify_provider_error(json.dumps(error))
            self.failure = ProviderFailure(kind, str(error.get("message", "")))
        elif event.get("type") not in _OPENING_EVENTS:
            self.has_output = True


def _parse_object(data: bytes) -> dict[str, Any]:
    try:
        document = json.loads(data)
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}


def _find_error(document: dict[str, Any]) -> dict[str, Any] | None:
    for holder in (document, document.get("response")):
        if isinstance(holder, dict) and isinstance(error := holder.get("error"), dict):
            return error
    return document if document.get("type") == "error" else None
