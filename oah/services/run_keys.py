"""Keys of runs: what the agent of an attempt proves itself with when it speaks of its own run.

``oahr.<run>.<attempt>.<mac>``: the mac is HMAC-SHA256 over run and attempt under the claim token of the attempt, which
only its worker and SQL know. Nothing is stored and nothing has to be revoked: when the attempt is over its token is
gone from SQL, so its key opens nothing; the next attempt has another token.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable

from oah.core.model.ids import RunId
from oah.errors import Unauthorized
from oah.ports.rows import RunFence
from oah.ports.steps import StepStore

PREFIX = "oahr."
MAX_KEY_LENGTH = 256


def run_key(fence: RunFence) -> str:
    """The key of an attempt."""
    return f"{PREFIX}{fence.run_id}.{fence.attempt}.{_mac(fence)}"


def is_run_key(secret: str) -> bool:
    """Whether a secret says of itself that it is a run's."""
    return secret.startswith(PREFIX)


def authenticate_run_key(store: StepStore, secret: str) -> RunFence:
    """The attempt whose key this is. Raises Unauthorized, also when it is over; Unavailable."""
    run_id = _parse_run_id(secret)
    fence = store.get_active_fence(run_id) if run_id is not None else None
    if fence is None or not _verify(secret, fence):
        raise Unauthorized("the key of the run is unknown, or its attempt is over")
    return fence


def filter_valid(store: StepStore, secrets: Iterable[str]) -> set[str]:
    """Those whose attempts are under way, of many. Raises Unavailable."""
    run_ids = {secret: run_id for secret in secrets if (run_id := _parse_run_id(secret)) is not None}
    fences = store.get_active_fences(set(run_ids.values()))
    return {
        secret
        for secret, run_id in run_ids.items()
        if (fence := fences.get(run_id)) is not None and _verify(secret, fence)
    }


def _parse_run_id(secret: str) -> RunId | None:
    """The run that a key says it is of."""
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
