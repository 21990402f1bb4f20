"""Decide whether an incoming webhook comes from the holder of a secret."""

import hashlib
import hmac
from collections.abc import Mapping

from oah.core.policy.webhooks.signatures import verify_signature
from oah.errors import InvalidRequest

_MAX_TIMESTAMP_DIGITS = 15


def is_signed(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Return whether a request has the secret or a signature of its body. The names of the headers are lower case."""
    key = secret.strip()
    if not key:
        return False
    digest = hmac.new(key.encode(), body, hashlib.sha256).hexdigest()
    scheme, _, token = headers.get("authorization", "").partition(" ")
    proofs = (
        (token.strip() if scheme.lower() == "bearer" else "", key),
        (headers.get("x-gitlab-token", ""), key),
        (headers.get("x-hub-signature-256", ""), f"sha256={digest}"),  # GitHub, Gitea and Forgejo
        (headers.get("x-hub-signature", ""), f"sha256={digest}"),  # Jira
        (headers.get("sentry-hook-signature", ""), digest),
        (headers.get("linear-signature", ""), digest),
    )
    if any(hmac.compare_digest(given.encode("latin-1", "replace"), wanted.encode()) for given, wanted in proofs):
        return True
    return _has_standard_signature(key, headers, body)


def _has_standard_signature(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Verify a signature of Standard Webhooks, which GitLab's signing tokens produce."""
    message_id, timestamp, signature = (headers.get(f"webhook-{name}", "") for name in ("id", "timestamp", "signature"))
    if not (timestamp.isascii() and timestamp.isdigit() and len(timestamp) <= _MAX_TIMESTAMP_DIGITS):
        return False
    try:
        return verify_signature(signature, [secret], message_id=message_id, timestamp=int(timestamp), body=body)
    except InvalidRequest:  # The secret has another format.
        return False
