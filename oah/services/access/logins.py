"""Sign browsers in without storing an API key in them.

A key creates a one-time code, and the browser exchanges the code for a token. The token acts as the key until either of
them expires or is revoked.
"""

from datetime import timedelta

from oah.core.model.access.workspace import ApiKey
from oah.errors import Unauthorized
from oah.ports.clock import Clock, Ids
from oah.ports.store.access.logins import LoginStore
from oah.services.access import api_keys

TOKEN_PREFIX = "oahb_"
CODE_LIFETIME = timedelta(minutes=5)
TOKEN_LIFETIME = timedelta(hours=12)


def is_token(secret_or_digest: str) -> bool:
    """Return whether a secret or digest belongs to a browser token."""
    return secret_or_digest.startswith(TOKEN_PREFIX)


def digest(secret: str) -> str:
    """Hash a key, code or token. A token's digest keeps its prefix, which says where to look it up."""
    return (TOKEN_PREFIX if is_token(secret) else "") + api_keys.digest(secret)


def create_code(store: LoginStore, ids: Ids, key: ApiKey) -> str:
    """Create a one-time code for a key."""
    code = ids.nonce()
    store.create_login(digest(code), key.id, CODE_LIFETIME)
    return code


def redeem_code(store: LoginStore, ids: Ids, code: str) -> str:
    """Exchange a code for a token. Raises `Unauthorized`."""
    token = TOKEN_PREFIX + ids.nonce()
    if not store.redeem_login(digest(code), digest(token), TOKEN_LIFETIME):
        raise Unauthorized("the sign-in link has expired or was already used", hint="run 'oah console' for a new one")
    return token


def authenticate(store: LoginStore, clock: Clock, token_digest: str) -> ApiKey:
    """Return the valid key behind a token. Raises `Unauthorized`."""
    key = store.get_login_key(token_digest)
    if key is None:
        raise Unauthorized("you are no longer signed in")
    return api_keys.require_valid(clock, key)
