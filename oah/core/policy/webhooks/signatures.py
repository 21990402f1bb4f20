"""Sign and verify webhooks according to the Standard Webhooks specification.

The signature covers `<id>.<timestamp>.<body>`. A secret is `whsec_` followed by the base64-encoded key. A header may
hold several space-separated signatures, of which one must match.
"""

import base64
import binascii
import hashlib
import hmac
from collections.abc import Iterable

from oah.errors import InvalidRequest

PREFIX = "whsec_"
VERSION = "v1"
MIN_KEY_BYTES, MAX_KEY_BYTES = 24, 64
"""Key length limits from the specification."""


def encode_secret(key: bytes) -> str:
    """Encode a key as a `whsec_` secret."""
    return PREFIX + base64.b64encode(key).decode()


def decode_secret(secret: str) -> bytes:
    """Decode a secret into its key. The `whsec_` prefix is optional.

    Raises:
        InvalidRequest: With code `invalid_secret`.
    """
    try:
        key = base64.b64decode(secret.removeprefix(PREFIX), validate=True)
    except (binascii.Error, ValueError) as error:
        raise _invalid() from error
    if not MIN_KEY_BYTES <= len(key) <= MAX_KEY_BYTES:
        raise _invalid()
    return key


def _invalid() -> InvalidRequest:
    return InvalidRequest(
        "invalid webhook secret", code="invalid_secret", hint="use whsec_ followed by 24 to 64 random bytes in base64"
    )


def sign(secret: str, *, message_id: str, timestamp: int, body: bytes) -> str:
    """Sign a message. `timestamp` is in Unix seconds. Raises `InvalidRequest` if the secret is invalid."""
    content = b"%s.%d.%s" % (message_id.encode(), timestamp, body)
    digest = hmac.new(decode_secret(secret), content, hashlib.sha256).digest()
    return f"{VERSION},{base64.b64encode(digest).decode()}"


def verify_signature(header: str, secrets: Iterable[str], *, message_id: str, timestamp: int, body: bytes) -> bool:
    """Return whether any signature in the header matches any secret, using constant-time comparison."""
    expected = [sign(secret, message_id=message_id, timestamp=timestamp, body=body).encode() for secret in secrets]
    given = [each.encode() for each in header.split()]
    return any(hmac.compare_digest(one, other) for one in expected for other in given)
