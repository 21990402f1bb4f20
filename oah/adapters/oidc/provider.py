"""Run the authorization code flow with Authlib.

Sign-ins are rare, so each one reads the provider's metadata and keys again. A rotated key then applies at once.
"""

import logging
import threading
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import httpx2
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.base_client import BaseApp, FrameworkIntegration, OAuth2Mixin, OpenIDMixin
from authlib.integrations.httpx_client import OAuth2Client

from oah.errors import Unauthorized, Unavailable
from oah.ports.identity import AuthorizationRequest
from oah.tls import create_client_context

MAX_CONCURRENT_CALLS = 8
"""Keeps a provider that hangs from taking the threads of requests with API keys."""
_TIMEOUT_SECONDS = 10
_CLOCK_SKEW_SECONDS = 60
_ENDPOINTS = ("authorization_endpoint", "token_endpoint", "jwks_uri")
_REFUSALS = (400, 401, 403, 404)
log = logging.getLogger(__name__)


class _Client(OAuth2Mixin[Any], OpenIDMixin, BaseApp[Any]):
    client_cls = OAuth2Client


class OidcProvider:
    """Thread-safe `IdentityProvider`.

    Without `scopes`, it asks for `groups` only if `needs_groups` is set and the provider offers them. Keycloak offers
    all scopes of its realm, but refuses one that the client lacks.
    """

    def __init__(
        self, *, issuer: str, client_id: str, client_secret: str | None, scopes: Sequence[str], needs_groups: bool
    ) -> None:
        self._issuer = issuer.rstrip("/")
        self._client_id = client_id
        self._client_secret = client_secret
        self._scopes = scopes
        self._optional_scopes = ("profile", "groups") if needs_groups else ("profile",)
        self._tls = create_client_context()
        self._calls = threading.BoundedSemaphore(MAX_CONCURRENT_CALLS)

    def build_authorization_url(self, request: AuthorizationRequest, *, choose_account: bool) -> str:
        with self._connect() as client:
            authorization = client.create_authorization_url(
                request.redirect_uri,
                scope=self._choose_scopes(client.server_metadata.get("scopes_supported") or ()),
                state=request.state,
                nonce=request.nonce,
                code_verifier=request.verifier,
                prompt=_choose_prompt(client.server_metadata) if choose_account else None,
            )
        return str(authorization["url"])

    def fetch_claims(self, request: AuthorizationRequest, code: str) -> Mapping[str, object]:
        with self._connect() as client:
            if not client.fetch_jwk_set().get("keys"):
                hint = "give its client for OAH a key pair, so that it signs ID tokens with RS256 or ES256"
                raise Unauthorized("the identity provider publishes no signing key", code="sign_in_failed", hint=hint)
            token = client.fetch_access_token(request.redirect_uri, code=code, code_verifier=request.verifier)
            claims = client.parse_id_token(
                token,
                request.nonce,
                claims_options={"aud": {"essential": True, "value": self._client_id}},
                leeway=_CLOCK_SKEW_SECONDS,
            )
            if claims is None:
                raise Unauthorized("the identity provider sent no ID token", code="sign_in_failed")
            return _merge_claims(claims, _fetch_userinfo(client, {**token, "userinfo": claims}))

    def _choose_scopes(self, offered: Sequence[str]) -> str:
        scopes = self._scopes or ["email", *(each for each in self._optional_scopes if each in offered)]
        return " ".join(dict.fromkeys(["openid", *scopes]))

    @contextmanager
    def _connect(self) -> Generator[_Client]:
        """Yield a client with the provider's metadata, and translate its errors."""
        if not self._calls.acquire(blocking=False):
            raise Unavailable("too many sign-ins are waiting for the identity provider", hint="try again")
        try:
            yield self._discover()
        except AuthlibBaseError as error:
            reason = error.description or error.error
            raise Unauthorized(f"the sign-in was refused: {reason}", code="sign_in_failed") from error
        except (httpx2.HTTPError, ValueError) as error:
            reason = str(error).partition("\n")[0]
            raise Unavailable(
                f"the identity provider {self._issuer} gave no valid answer: {reason}", hint="API keys still work"
            ) from error
        finally:
            self._calls.release()

    def _discover(self) -> _Client:
        client = _Client(
            FrameworkIntegration("oah"),
            client_id=self._client_id,
            client_secret=self._client_secret,
            server_metadata_url=f"{self._issuer}/.well-known/openid-configuration",
            client_kwargs={"code_challenge_method": "S256", "timeout": _TIMEOUT_SECONDS, "verify": self._tls},
        )
        metadata = client.load_server_metadata()  # This also compares the issuer with the address.
        for name in _ENDPOINTS:
            if not str(metadata.get(name)).startswith(("https://", "http://")):
                raise ValueError(f"its metadata has no {name}")
        methods = metadata.get("token_endpoint_auth_methods_supported") or ["client_secret_basic"]
        if self._client_secret and "client_secret_basic" not in methods:
            client.client_kwargs["token_endpoint_auth_method"] = "client_secret_post"
        return client


def _fetch_userinfo(client: _Client, token: dict[str, Any]) -> Mapping[str, object]:
    """Return no claims if the provider refuses the request. An outage raises, so that it cannot rename a person."""
    if not client.server_metadata.get("userinfo_endpoint"):
        return {}
    try:
        return client.userinfo(token=token)
    except httpx2.HTTPStatusError as error:
        if error.response.status_code not in _REFUSALS:
            raise
        log.warning("using only the ID token, because the UserInfo request returned %d", error.response.status_code)
        return {}


def _choose_prompt(metadata: Mapping[str, Any]) -> str:
    """Prefer the provider's list of accounts. Every provider must support `login`, and some reject other values."""
    return "select_account" if "select_account" in (metadata.get("prompt_values_supported") or ()) else "login"


def _merge_claims(token: Mapping[str, object], userinfo: Mapping[str, object]) -> dict[str, object]:
    """Add the claims that the ID token lacks. An address counts as verified only by a source that names it."""
    claims = {**userinfo, **token}
    sources = (each for each in (token, userinfo) if each.get("email") == claims.get("email"))
    claims["email_verified"] = next((each["email_verified"] for each in sources if "email_verified" in each), False)
    return claims
