"""Validate, sign, encode and decode event bus messages.

A frame is one line: an optional `SIGNER.SIGNATURE ` prefix, then the envelope as JSON. A broker entry holds up to
`BATCH_SIZE` frames, so that a batch is published atomically and in order.

Receivers ignore unknown fields, so a 0.2.0 relay would run a request without its `session` and `run`. Such a request
therefore nests these with its capability and payload under `agent_request`, which makes that relay reject it.
"""

import hashlib
import hmac
import json
import re
from dataclasses import dataclass, field
from typing import NamedTuple

from oah.core.model.messaging.bus import (
    BATCH_SIZE,
    ENVELOPE_VERSION,
    ERASED,
    MAX_PAYLOAD_BYTES,
    RELAY,
    Envelope,
    MessageKind,
    ResponseStatus,
)
from oah.core.policy.access.admission import AdmissionRules, validate_options, validate_text
from oah.errors import InvalidRequest

SIGNER_ID_LENGTH = 16
MAX_ERROR_BYTES = 2000
MAX_TIMESTAMP = 253_402_300_799_999_999
"""The end of the year 9999."""

_TOKEN = (re.compile(r"[!-~]{1,255}"), "1 to 255 visible ASCII characters")
_FORMATS = {
    "id": _TOKEN,
    "correlation_id": (re.compile(r"[A-Za-z0-9_-]{1,64}"), "1 to 64 letters, digits, '_' or '-'"),
    "trace_id": (re.compile(r"(?!0{32})[0-9a-f]{32}"), "a W3C trace id (32 lower-case hex digits, not all zero)"),
    "idempotency_key": _TOKEN,
    "route": (re.compile(r"(?=.*\S)[^\x00-\x1f\x7f\ud800-\udfff]{1,200}"), "1 to 200 printable characters"),
    "capability": (re.compile(r"[a-z0-9][a-z0-9._-]{0,62}"), "1 to 63 lower-case letters, digits, '.', '_' or '-'"),
    "source": (re.compile(r"[a-z0-9-]{1,40}(\.[a-z0-9-]{1,40})?"), "a bus address"),
    "workspace": _TOKEN,
    "run_id": _TOKEN,
    "after": _TOKEN,
    "refused_signer": _TOKEN,
    "error_code": _TOKEN,
}
_OPTIONAL = frozenset({"workspace", "run_id", "error_code", "error_message", "deadline", "after", "refused_signer"})
_AGENT_REQUEST_FIELDS = ("capability", "payload", "session", "run")
_SIGNATURE = re.compile(rb"([0-9a-f]{16})\.([0-9a-f]{64}) ")
_TRACEPARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")
_encode_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class Frame(NamedTuple):
    """A decoded frame. `body` holds the signed bytes."""

    envelope: Envelope
    body: bytes
    signer_id: str | None
    signature: str


@dataclass(frozen=True, slots=True)
class Signer:
    """Signs frames with the SHA-256 digest of an API key, which is the only form of the key that OAH stores.

    The first 64 bits of the digest identify the key. The other 192 bits never leave the process.
    """

    digest: str = field(repr=False)

    @classmethod
    def from_secret(cls, secret: str) -> Signer:
        """Create the signer for an API key."""
        return cls(hashlib.sha256(secret.encode()).hexdigest())

    @property
    def id(self) -> str:
        """The public identifier of the key."""
        return self.digest[:SIGNER_ID_LENGTH]

    def sign(self, body: bytes) -> str:
        """Return the HMAC-SHA256 of `body` in hexadecimal."""
        return hmac.new(self.digest.encode(), body, hashlib.sha256).hexdigest()

    def has_signed(self, frame: Frame) -> bool:
        """Return whether the frame carries a valid signature of this key."""
        return frame.signer_id == self.id and hmac.compare_digest(self.sign(frame.body), frame.signature)


def validate_field(name: str, value: object) -> None:
    """Check the format of one text field of the envelope. Raises InvalidRequest."""
    pattern, expected = _FORMATS[name]
    if not (pattern.fullmatch(value) if isinstance(value, str) else value is None and name in _OPTIONAL):
        raise InvalidRequest(f"{name} must be {expected}, got {value!a:.80}", code="invalid_envelope")


def validate_envelope(envelope: Envelope) -> Envelope:
    """Check every field. Senders and receivers share this check. Raises InvalidRequest, PayloadTooLarge."""
    for name in _FORMATS:
        validate_field(name, getattr(envelope, name))
    for name, limit in (("payload", MAX_PAYLOAD_BYTES), ("error_message", MAX_ERROR_BYTES)):
        value = getattr(envelope, name)
        if isinstance(value, str):
            validate_text(value, field_name=name, limit=limit)
        elif value is not None or name not in _OPTIONAL:
            raise InvalidRequest(f"{name} must be text, got {type(value).__name__}", code="invalid_envelope")
    for name in ("created_at", "deadline"):
        value = getattr(envelope, name)
        if not (0 <= value <= MAX_TIMESTAMP if type(value) is int else value is None and name in _OPTIONAL):
            raise InvalidRequest(f"{name} must be a timestamp between 1970 and 9999", code="invalid_envelope")
    if envelope.session is not None or envelope.run is not None:
        _validate_specs(envelope)
    return envelope


def _validate_specs(envelope: Envelope) -> None:
    specs = (envelope.session, envelope.run)
    if not all(isinstance(spec, dict | None) for spec in specs):
        raise InvalidRequest("session and run must be objects", code="invalid_envelope")
    validate_options({"session": envelope.session, "run": envelope.run}, AdmissionRules())
    validate_text(_encode_json(specs), field_name="the JSON of session and run", limit=MAX_PAYLOAD_BYTES)


def extract_trace_id(value: str) -> str:
    """Return the trace id of a `traceparent` header. Any other value is returned unchanged."""
    match = _TRACEPARENT.fullmatch(str(value))
    return match[1] if match else value


def encode_frame(envelope: Envelope, signer: Signer | None = None) -> bytes:
    """Serialize an envelope, signed if there is a signer."""
    fields = {name: value for name, value in envelope._asdict().items() if value is not None}
    if envelope.status is ResponseStatus.ERASED:  # A caller that does not know a status discards the response.
        fields["status"] = ResponseStatus.FAILED
    if envelope.session or envelope.run:
        nested = {name: fields.pop(name) for name in _AGENT_REQUEST_FIELDS if name in fields}
        fields.update(capability="upgrade-the-relay", agent_request=nested)
    return sign_frame(_encode_json(fields).encode(), signer)


def signer_of(frame: bytes) -> str | None:
    """Return the id of the key that signed a stored frame."""
    return None if frame.startswith(b"{") else frame[:SIGNER_ID_LENGTH].decode()


def sign_frame(frame: bytes, signer: Signer | None, *, after: str | None = None) -> bytes:
    """Replace the signature of a stored frame, and optionally add the id of the request that it follows."""
    body = frame[frame.index(b"{") :]
    if after is not None:
        body = body[:-1] + f',"after":"{after}"}}'.encode()
    return body if signer is None else f"{signer.id}.{signer.sign(body)} ".encode() + body


def decode_frame(data: bytes) -> Frame:
    """Parse and validate a frame from the broker. Unknown fields are ignored. Raises RequestError."""
    match = _SIGNATURE.match(data)
    body = data[match.end() :] if match else data
    try:
        envelope = validate_envelope(_parse_envelope(body))
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"malformed envelope: {error!a:.200}", code="invalid_envelope") from error
    return Frame(envelope, body, match[1].decode() if match else None, match[2].decode() if match else "")


def load_envelope(frame: bytes) -> Envelope:
    """Parse a stored frame that has already been validated."""
    return _parse_envelope(frame[frame.index(b"{") :])


def _parse_envelope(body: bytes) -> Envelope:
    fields = json.loads(body.decode())
    if not isinstance(fields, dict):
        raise InvalidRequest("an envelope must be a JSON object", code="invalid_envelope")
    if (version := fields.get("version")) != ENVELOPE_VERSION:
        message = f"unsupported envelope version {version!a:.20}: expected {ENVELOPE_VERSION}"
        raise InvalidRequest(message, code="unsupported_version")
    nested = fields.get("agent_request")
    fields.update(session=None, run=None)
    if isinstance(nested, dict):
        fields.update({name: nested[name] for name in _AGENT_REQUEST_FIELDS if name in nested})
    kind = MessageKind(fields.get("kind", ""))
    status = ResponseStatus(fields.get("status", "")) if kind is MessageKind.RESPONSE else None
    if status is ResponseStatus.FAILED and fields.get("error_code") == ERASED:
        status = ResponseStatus.ERASED
    fields.update(kind=kind, status=status, truncated=fields.get("truncated") is True)
    fields.setdefault("payload", "")
    return Envelope._make(map(fields.get, Envelope._fields))


def split_entry(data: bytes) -> list[bytes]:
    """Split an entry of the broker's stream into frames, one for each line.

    An entry with too many lines is returned whole, so that it causes one rejection instead of one per line.
    """
    return [data] if data.count(b"\n") > BATCH_SIZE else data.removesuffix(b"\n").split(b"\n")


def build_response(
    request: Envelope,
    status: ResponseStatus,
    *,
    source: str,
    output: str = "",
    truncated: bool = False,
    run_id: str | None = None,
    error_code: str | None = None,
    error_message: str | None = None,
) -> Envelope:
    """Build the response to a request. Output that exceeds the payload limit is truncated."""
    payload = _fit(output, MAX_PAYLOAD_BYTES)
    return request._replace(
        id=f"{request.correlation_id}.response",
        kind=MessageKind.RESPONSE,
        source=source,
        deadline=None,
        after=None,
        actor=None,
        session=None,
        run=None,
        status=status,
        payload=payload,
        truncated=truncated or len(payload) < len(output),
        run_id=run_id,
        error_code=re.sub(r"[^!-~]", "_", error_code)[:255] if error_code else None,
        error_message=error_message and _fit(error_message, MAX_ERROR_BYTES),
    )


def build_expiry(request: Envelope, *, source: str, reason: str = "the request's deadline passed") -> Envelope:
    """Build the response to a request whose deadline has passed."""
    return build_response(
        request, ResponseStatus.EXPIRED, source=source, error_code="deadline_exceeded", error_message=reason
    )


def build_progress_question(request: Envelope, now: int) -> Envelope:
    """Build the question about a request's progress. It has none of the request's texts."""
    request_id = request.correlation_id
    return blank_request(request)._replace(
        id=f"{request_id}.progress", kind=MessageKind.PROGRESS, route=request_id, created_at=now, after=None
    )


def blank_request(request: Envelope) -> Envelope:
    """Return a request without the texts that its sender has chosen. Only its IDs, addresses and time remain."""
    return request._replace(
        route=ERASED, idempotency_key=request.correlation_id, payload="", session=None, run=None, deadline=None
    )


def build_erased_response(request: Envelope) -> Envelope:
    """Build the response to a request whose session was erased."""
    reason = "the request's session was erased; the request may have been executed before that"
    return build_response(request, ResponseStatus.ERASED, source=RELAY, error_code=ERASED, error_message=reason)


def _fit(text: str, limit: int) -> str:
    return text.replace("\0", "\ufffd").encode(errors="replace")[:limit].decode(errors="ignore")
