"""Issue and verify run keys, which authenticate the agent of one attempt.

The format is `oahr.<run>.<attempt>.<mac>`. The MAC is HMAC-SHA256 over the run ID and attempt number, keyed with the
claim token. Keys need no storage or revocation: a key is valid only while SQL lists its attempt as active.
"""

import hashlib
import hmac
from collections.abc import Iterable

from oah.core.model.ids import RunId
from oah.errors import Unauthorized
from oah.ports.store.runs.steps import StepStore
from oah.ports.store.types import RunFence

PREFIX = "oahr."
MAX_KEY_LENGTH = 256


def run_key(fence: RunFence) -> str:
    """Derive the key for an attempt."""
    return f"{PREFIX}{fence.run_id}.{fence.attempt}.{_mac(fence)}"


def is_run_key(secret: str) -> bool:
    """Return whether a secret has the run key prefix, without verifying it."""
    return secret.startswith(PREFIX)


def authenticate_run_key(store: StepStore, secret: str) -> RunFence:
    """Return the fence of the key's attempt.

    Raises `Unauthorized` if the key is invalid or the attempt has ended, or `Unavailable`.
    """
    run_id = _parse_run_id(secret)
    fence = store.get_active_fence(run_id) if run_id is not None else None
    if fence is None or not _verify(secret, fence):
        raise Unauthorized("the run key is unknown, or its attempt has ended")
    return fence


def filter_valid(store: StepStore, secrets: Iterable[str]) -> set[str]:
    """Return the secrets that are valid keys of active attempts. Raises `Unavailable`."""
    run_ids = {secret: run_id for secret in secrets if (run_id := _parse_run_id(secret)) is not None}
    fences = store.get_active_fences(set(run_ids.values()))
    return {
        secret
        for secret, run_id in run_ids.items()
        if (fence := fences.get(run_id)) is not None and _verify(secret, fence)
    }


def _parse_run_id(secret: str) -> RunId | None:
    """Extract the unverified run ID from a key."""
    if len(secret) > MAX_KEY_LENGTH or not secret.isascii():
        return None
    run_id = secret.removeprefix(PREFIX).rpartition(".")[0].rpartition(".")[0]
    return RunId(run_id) if run_id else None


def _verify(secret: str, fence: RunFence) -> bool:
    rest, _, mac = secret.removeprefix(PREFIX).rpartition(".")
    return rest == f"{fence.run_id}.{fence.attempt}" and hmac.compare_digest(mac, _mac(fence))


def _mac(fence: RunFence) -> str:
    message = f"oah run key\n{fence.run_id}\n{fence.attempt}"
    return hmac.new(fence.token.encode(), message.encode(), hashlib.sha256).hexdigest()
