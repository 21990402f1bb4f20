"""Authenticate requests and enforce key scopes.

Every request under `/v1` is authenticated before it is parsed. A key is bound to one workspace unless it has the
`admin` scope. Resources in other workspaces are reported as not found.
"""

import threading
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, Any, cast
from urllib.parse import urlsplit

from fastapi import Depends, Request
from starlette.concurrency import run_in_threadpool
from starlette.requests import HTTPConnection
from starlette.types import ASGIApp, Receive, Scope, Send

from oah.api import problems
from oah.api.context import ApiContext
from oah.core.dialogue.frames import BEARER
from oah.core.model.access.actor import FOR_HEADER, is_person, of_named_person, of_run
from oah.core.model.access.workspace import ApiKey
from oah.core.model.access.workspace import Scope as KeyScope
from oah.core.model.ids import KeyId, WorkspaceId
from oah.core.policy.isolation.egress import is_loopback
from oah.errors import Forbidden, NotFound, OahError, Unauthorized
from oah.ports.store.protocol import RunFence
from oah.services.access import api_keys, logins, run_keys
from oah.settings import AuthMode

KEY_CACHE_SECONDS = 2.0
"""How long a key is cached. A key revoked in another process remains usable for this long."""
MAX_CACHED_KEYS = 10_000
NEIGHBOUR_SECONDS = 60.0
KEY_CHECK_SECONDS = 2.0
"""Interval between key checks on long-lived connections, such as terminals and event streams."""

PROTECTED_PREFIX = "/v1"
_FOR_HEADER = FOR_HEADER.lower().encode()
NO_WORKSPACE = WorkspaceId("-")
"""Sentinel ID that matches no workspace."""


@dataclass(frozen=True, slots=True)
class Principal:
    """The authenticated caller.

    Attributes:
        key: The API key, or None for a run key or when authentication is off.
        fence: The attempt that a run key belongs to. A run key has no workspace access.
        digest: Digest of the key or browser token, used to revalidate it.
        named: The actor of the person for whom the key acts. It grants nothing.
    """

    key: ApiKey | None
    fence: RunFence | None = None
    digest: str = ""
    named: str | None = None

    @property
    def workspace_id(self) -> WorkspaceId | None:
        """The workspace that the caller is restricted to, or None if unrestricted."""
        if self.fence is not None:
            return NO_WORKSPACE
        return self.key.workspace_id if self.key else None

    @property
    def actor(self) -> str:
        """The caller's identity in audit records and notes."""
        return self.named or self.holder

    @property
    def holder(self) -> str:
        """The actor of the credential itself. Limits on a caller's resources use it, because a key can name anybody."""
        if self.fence is not None:
            return of_run(self.fence.run_id)
        return self.key.actor if self.key else "local"

    @property
    def admin(self) -> bool:
        """Whether the caller can access every workspace."""
        return self.workspace_id is None

    def has_scope(self, scope: KeyScope) -> bool:
        """Return whether the caller has the scope. Run keys have no scopes."""
        return self.fence is None and self._key_has_scope(scope)

    def _key_has_scope(self, scope: KeyScope) -> bool:
        return self.key is None or self.key.has_scope(scope)


class Keyring:
    """Cache of recently used API keys by digest, which avoids one SQL query per request."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._lock = threading.Lock()
        self._cache: dict[str, tuple[ApiKey, float]] = {}
        self._last_used: dict[WorkspaceId, float] = {}
        """When the keys of the two most recent workspaces were loaded."""

    def get_cached(self, secret: str) -> ApiKey | None:
        """Return the cached key, or None on a miss. Raises `Unauthorized` if the key has expired."""
        return (
            self._get_cached_by_digest(logins.digest(secret))
            if len(secret) <= api_keys.MAX_KEY_LENGTH and secret.isascii()
            else None
        )

    def _get_cached_by_digest(self, digest: str) -> ApiKey | None:
        found = self._cache.get(digest)
        if found is None or found[1] < self._context.clock.monotonic():
            return None
        return api_keys.require_valid(self._context.clock, found[0])

    def look_up(self, secret: str) -> ApiKey:
        """Load a key from SQL and cache it. Raises `Unauthorized` or `Unavailable`."""
        if logins.is_token(secret):
            return self._load(logins.digest(secret))
        return self._cache_key(
            api_keys.digest(secret), api_keys.authenticate(self._context.store.access, self._context.clock, secret)
        )

    def check(self, digest: str) -> None:
        """Check that a previously accepted key is still valid. Raises `Unauthorized` or `Unavailable`."""
        if self._get_cached_by_digest(digest) is None:
            self._load(digest)

    def _load(self, digest: str) -> ApiKey:
        store, clock = self._context.store, self._context.clock
        if logins.is_token(digest):
            return self._cache_key(digest, logins.authenticate(store.logins, clock, digest))
        return self._cache_key(digest, api_keys.authenticate_digest(store.access, clock, digest))

    def _cache_key(self, digest: str, key: ApiKey) -> ApiKey:
        with self._lock:
            if len(self._cache) >= MAX_CACHED_KEYS:
                self._cache.clear()
            now = self._context.clock.monotonic()
            self._cache[digest] = (key, now + KEY_CACHE_SECONDS)
            if key.workspace_id is not None:
                others = [each for each in self._last_used.items() if each[0] != key.workspace_id]
                self._last_used = dict([*others[-1:], (key.workspace_id, now)])
        return key

    def has_neighbour(self, workspace_id: WorkspaceId | None) -> bool:
        """Return whether another workspace's key has been used within `NEIGHBOUR_SECONDS`."""
        since = self._context.clock.monotonic() - NEIGHBOUR_SECONDS
        return any(other != workspace_id and at > since for other, at in self._last_used.items())

    def resolve_run_key(self, secret: str) -> RunFence:
        """Return the fence of the attempt that a run key belongs to.

        Run keys are never cached because they expire with their attempt. Raises `Unauthorized` or `Unavailable`.
        """
        return run_keys.authenticate_run_key(self._context.store.steps, secret)

    def evict(self, key_id: KeyId) -> None:
        """Evict a revoked key, so that this process rejects it immediately."""
        with self._lock:
            self._cache = {digest: seen for digest, seen in self._cache.items() if seen[0].id != key_id}


@dataclass(frozen=True, slots=True)
class AuthMiddleware:
    """ASGI middleware that stores the `Principal` in the request state or responds with 401."""

    app: ASGIApp
    _: KW_ONLY
    mode: AuthMode
    keyring: Keyring

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope.get("path", "")
        if scope["type"] not in ("http", "websocket") or not (
            path == PROTECTED_PREFIX or path.startswith(PROTECTED_PREFIX + "/")
        ):
            await self.app(scope, receive, send)
            return
        try:
            headers = _read_auth_headers(scope)
            principal = _name_person(await self._authenticate(headers), headers.get(_FOR_HEADER))
        except OahError as error:
            await problems.error_response(error)(scope, receive, send)
            return
        scope.setdefault("state", {})["principal"] = principal
        await self.app(scope, receive, send)

    async def _authenticate(self, headers: dict[bytes, bytes]) -> Principal:
        kind, _, secret = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
        secret = secret.strip()
        if self.mode is AuthMode.OFF:
            _require_loopback_host(headers.get(b"host", b"").decode("latin-1"))
        if kind.lower() == "bearer" and run_keys.is_run_key(secret):
            return Principal(None, await run_in_threadpool(self.keyring.resolve_run_key, secret))
        if self.mode is AuthMode.OFF:
            return Principal(None)
        if kind.lower() != "bearer" or not secret:
            raise Unauthorized("an API key is required", hint="set OAH_API_KEY, or send 'Authorization: Bearer KEY'")
        key = self.keyring.get_cached(secret) or await run_in_threadpool(self.keyring.look_up, secret)
        return Principal(key, digest=logins.digest(secret))


def _name_person(principal: Principal, name: bytes | None) -> Principal:
    """Attribute a request to the person in its `OAH-For` header. Raises `Forbidden` or `InvalidRequest`."""
    if name is None:
        return principal
    if principal.fence is not None or is_person(principal.holder):
        raise Forbidden(f"only an application's API key can send {FOR_HEADER}", hint="leave the header out")
    key = "key:local" if principal.key is None else principal.holder
    return replace(principal, named=of_named_person(key, name.decode("latin-1")))


def _read_auth_headers(scope: Scope) -> dict[bytes, bytes]:
    """Return the request headers, including a bearer key passed as a WebSocket subprotocol.

    Browsers cannot set WebSocket headers. Keys are never read from the URL because URLs get logged.
    """
    headers = dict(scope["headers"])
    if scope["type"] == "websocket" and b"authorization" not in headers:
        for offered in scope.get("subprotocols", ()):
            if offered.startswith(BEARER):
                headers[b"authorization"] = f"Bearer {offered.removeprefix(BEARER)}".encode("latin-1", "replace")
    return headers


def require_same_origin(connection: HTTPConnection, mode: AuthMode) -> None:
    """Raise `Forbidden` for a cross-origin request when authentication is off.

    Otherwise any page in a local browser could open a WebSocket to the API.
    """
    origin = connection.headers.get("origin")
    if mode is AuthMode.OFF and origin is not None and urlsplit(origin).netloc != connection.headers.get("host"):
        raise Forbidden("cross-origin requests are rejected while authentication is off", hint="OAH_AUTH=keys")


def _require_loopback_host(host: str) -> None:
    """Raise `Forbidden` unless the Host header is a loopback name, to prevent DNS rebinding."""
    if not is_loopback(host.rpartition("]")[0].removeprefix("[") if host.startswith("[") else host.partition(":")[0]):
        raise Forbidden(
            "only loopback host names are accepted while authentication is off",
            hint="use http://127.0.0.1, or OAH_AUTH=keys",
        )


async def get_principal(request: Request) -> Principal:
    """Return the caller that the middleware authenticated."""
    return cast(Principal, request.state.principal)


Caller = Annotated[Principal, Depends(get_principal)]


class _ScopeGuard:
    def __init__(self, scope: KeyScope) -> None:
        self._scope = scope

    async def __call__(self, caller: Caller) -> None:
        require_scope(caller, self._scope)


def require_scope(caller: Principal, scope: KeyScope) -> None:
    """Raise `Forbidden` unless the caller has the scope."""
    if not caller.has_scope(scope):
        raise Forbidden(f"the API key lacks the scope '{scope}'", hint="ask an admin for a key that has it")


def needs_scope(scope: KeyScope) -> dict[str, Any]:
    """Return route arguments that require a scope and declare it in the OpenAPI document."""
    return {"dependencies": [Depends(_ScopeGuard(scope))], "openapi_extra": {"x-oah-scope": str(scope)}}


class _OwnRunGuard:
    async def __call__(self, request: Request, caller: Caller) -> None:
        if caller.fence is None:
            await _ScopeGuard(KeyScope.RUN)(caller)
        elif request.path_params.get("run_id") != caller.fence.run_id:
            raise NotFound(f"run {request.path_params.get('run_id')} not found")


def needs_run_access() -> dict[str, Any]:
    """Return route arguments that require the run's own key or a key with the `run` scope."""
    extra = {"x-oah-scope": str(KeyScope.RUN), "x-oah-run-key": True}
    return {"dependencies": [Depends(_OwnRunGuard())], "openapi_extra": extra}


class _ScopeOrRunKeyGuard:
    def __init__(self, scope: KeyScope) -> None:
        self._scope = scope

    async def __call__(self, request: Request) -> None:
        caller = await get_principal(request)  # Cheaper than a nested dependency, and this guards every submit.
        if caller.fence is None:
            require_scope(caller, self._scope)


def needs_mailbox_access(scope: KeyScope) -> dict[str, Any]:
    """Return arguments for a mailbox route, which requires the scope or a run key.

    A run key is limited to its session's workspace.
    """
    return _needs_scope_or_run_key(scope)


def needs_scope_or_parent(scope: KeyScope) -> dict[str, Any]:
    """Return arguments for a run or session route, which requires the scope or a run key.

    The route must load its resources through `oah.api.dependencies.run_scope`, which limits a run key to the run's
    children.
    """
    return _needs_scope_or_run_key(scope)


def _needs_scope_or_run_key(scope: KeyScope) -> dict[str, Any]:
    return {
        "dependencies": [Depends(_ScopeOrRunKeyGuard(scope))],
        "openapi_extra": {"x-oah-scope": str(scope), "x-oah-run-key": True},
    }
