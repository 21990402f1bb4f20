"""Exchange a GitHub App's private key for the short-lived tokens of its installations."""

from __future__ import annotations

import base64
import functools
import hashlib
import json
import time
from collections.abc import Callable

from oah.adapters.forge.client import ForgeClient
from oah.errors import AgentError

Signer = Callable[[str, bytes], bytes]
"""Returns the RS256 signature of some data under a private key in PEM format. Raises ValueError."""
_REUSE_SECONDS = 30 * 60
"""A token lasts an hour, so one that is handed out has at least half an hour left for a long clone."""


class AppTokens:
    """A thread-safe cache of tokens per repository and key. `now` is the wall clock, which counts a suspension."""

    def __init__(self, client: ForgeClient, sign: Signer, now: Callable[[], float] = time.time) -> None:
        self._client, self._sign, self._now = client, sign, now
        self._tokens: dict[tuple[str, str, bytes], tuple[str, float]] = {}

    def get(self, repository_url: str, app_id: str, key: str, *, reuse_seconds: float = _REUSE_SECONDS) -> str:
        """Return a token for the repository with this API URL. Raises AgentError."""
        name, now = (repository_url, app_id, hashlib.sha256(key.encode()).digest()), self._now()
        token, issued = self._tokens.get(name, ("", 0.0))
        if token and 0 <= now - issued < reuse_seconds:
            return token
        try:
            proof = _build_jwt(app_id, int(now), functools.partial(self._sign, key))
            installation = int(self._client.call(proof, "GET", f"{repository_url}/installation")["id"])
            url = f"{repository_url.partition('/repos/')[0]}/app/installations/{installation}/access_tokens"
            token = str(self._client.call(proof, "POST", url, {})["token"])
        except (AgentError, LookupError, TypeError, ValueError) as error:
            if isinstance(error, AgentError) and error.code != "pull_request_failed":
                raise
            raise AgentError(
                f"cannot authenticate as the GitHub App {app_id}: {error}",
                code="repository_authentication",
                hint="check the App's ID and private key, and that it is installed on the repository",
            ) from None
        self._tokens[name] = (token, now)
        return token


def _build_jwt(app_id: str, now: int, sign: Callable[[bytes], bytes]) -> str:
    """GitHub accepts at most ten minutes. The minute at each end allows for a difference between the clocks."""
    claims = {"iss": app_id, "iat": now - 60, "exp": now + 9 * 60}
    signed = b".".join(_encode(json.dumps(each).encode()) for each in ({"alg": "RS256", "typ": "JWT"}, claims))
    return (signed + b"." + _encode(sign(signed))).decode()


def _encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
