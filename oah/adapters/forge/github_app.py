"""Exchange a GitHub App's private key for the short-lived tokens of its installations."""

import base64
import functools
import hashlib
import json
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from oah.adapters.forge.client import ForgeClient, ForgeRefusal
from oah.errors import AgentError

Signer = Callable[[str, bytes], bytes]
"""Returns the RS256 signature of some data under a private key in PEM format. Raises ValueError."""
_REUSE_SECONDS = 30 * 60
"""How long a cached installation token is handed out.

A token lasts an hour, so one that is handed out has at least half an hour left for a long clone.
"""


@dataclass(frozen=True, slots=True)
class _App:
    """An App's ID and private key."""

    id: str
    key: str = field(repr=False)

    @property
    def digest(self) -> bytes:
        return hashlib.sha256(f"{self.id} {self.key}".encode()).digest()


@dataclass(frozen=True, slots=True)
class _Installation:
    """An installation as the forge described it at `read_at`. `url` is its address in the API."""

    url: str
    slug: str
    permissions: object
    read_at: float


@dataclass(frozen=True, slots=True)
class _Token:
    """A token, which keeps the permissions that its installation had when it was issued."""

    value: str = field(repr=False)
    permissions: object
    issued_at: float

    def is_outdated_by(self, installation: _Installation) -> bool:
        return installation.read_at >= self.issued_at and installation.permissions != self.permissions


class AppTokens:
    """A thread-safe cache with one token per installation, because a rate limit covers all of its repositories.

    `now` is the wall clock, which counts a suspension.
    """

    def __init__(self, client: ForgeClient, sign: Signer, now: Callable[[], float] = time.time) -> None:
        self._client = client
        self._sign = sign
        self._now = now
        self._installations: dict[tuple[str, bytes], _Installation] = {}
        self._tokens: dict[tuple[str, bytes], _Token] = {}

    def get(self, repository_url: str, app_id: str, key: str, *, reuse_seconds: float = _REUSE_SECONDS) -> str:
        """Return a token for the repository with this API URL. Raises AgentError."""
        try:
            return self._get(repository_url, _App(app_id, key), reuse_seconds)
        except (AgentError, LookupError, TypeError, ValueError) as error:
            if isinstance(error, AgentError) and error.code != "pull_request_failed":
                raise
            raise AgentError(
                f"cannot authenticate as the GitHub App {app_id}: {error}",
                code="repository_authentication",
                hint="check the App's ID and private key, and that it is installed on the repository",
            ) from None

    def get_slug(self, repository_url: str, app_id: str, key: str) -> str:
        """Return the name of an App for which `get` has returned this repository's token."""
        return self._installations[repository_url, _App(app_id, key).digest].slug

    def _get(self, repository_url: str, app: _App, reuse_seconds: float) -> str:
        """Return the cached installation token for a repository, or request a new token.

        After a 403, the token is kept unless the permissions have changed, because a new token invalidates every
        `ETag`.
        """
        owner = app.digest
        now = self._now()
        known = installation = self._installations.get((repository_url, owner))
        refusals = set() if known is None else self._take_refusals(known, owner)
        if installation is None or refusals & {401, 403} or not 0 <= now - installation.read_at < reuse_seconds:
            installation = self._installations[repository_url, owner] = self._read_installation(repository_url, app)
        token = self._tokens.get((installation.url, owner))
        if (
            token is not None
            and 0 <= now - token.issued_at < reuse_seconds
            and not token.is_outdated_by(installation)
            and (known is not None or self._can_read(token, repository_url))
        ):
            return token.value
        value = str(self._call_as(app, "POST", f"{installation.url}/access_tokens", {})["token"])
        self._tokens[installation.url, owner] = _Token(value, installation.permissions, self._now())
        if token is not None:
            self._client.pass_on_wait(token.value, repository_url, successor=value)
        return value

    def _take_refusals(self, installation: _Installation, owner: bytes) -> set[int]:
        """Return the HTTP statuses with which the forge has refused an installation's token since the last call.

        After a 401, the token is removed from the cache.
        """
        token = self._tokens.get((installation.url, owner))
        refusals = set() if token is None else self._client.take_refusals(token.value, installation.url)
        if 401 in refusals:
            self._tokens.pop((installation.url, owner), None)
        return refusals

    def _read_installation(self, repository_url: str, app: _App) -> _Installation:
        found = self._call_as(app, "GET", f"{repository_url}/installation")
        url = f"{repository_url.partition('/repos/')[0]}/app/installations/{int(found['id'])}"
        return _Installation(url, str(found.get("app_slug", "")), found.get("permissions"), self._now())

    def _can_read(self, token: _Token, repository_url: str) -> bool:
        """Return whether a token covers a repository, which may have joined the installation after it was issued."""
        try:
            self._client.call(token.value, "GET", repository_url)
        except ForgeRefusal as error:
            if error.status not in (401, 403, 404):
                raise
            return False
        return True

    def _call_as(self, app: _App, method: str, url: str, body: dict[str, Any] | None = None) -> Any:
        proof = _build_jwt(app.id, int(self._now()), functools.partial(self._sign, app.key))
        try:
            return self._client.call(proof, method, url, body)
        finally:
            self._client.take_refusals(proof, url)  # Each proof is used once, so its record would only take memory.


def _build_jwt(app_id: str, now: int, sign: Callable[[bytes], bytes]) -> str:
    """Build the signed JSON Web Token that authenticates a GitHub App.

    GitHub accepts a lifetime of at most ten minutes. The token is valid from one minute ago until nine minutes from
    now, which allows for a difference between the clocks.
    """
    claims = {"iss": app_id, "iat": now - 60, "exp": now + 9 * 60}
    signed = b".".join(_encode(json.dumps(each).encode()) for each in ({"alg": "RS256", "typ": "JWT"}, claims))
    return (signed + b"." + _encode(sign(signed))).decode()


def _encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
