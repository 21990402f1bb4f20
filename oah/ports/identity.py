"""Port for an OpenID Connect provider."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorizationRequest:
    """The values that tie the provider's answer to the browser that asked. `verifier` is the secret of PKCE."""

    redirect_uri: str
    state: str
    nonce: str
    verifier: str = field(repr=False)


class IdentityProvider(Protocol):
    """The authorization code flow. Methods raise `Unauthorized` (`sign_in_failed`) or `Unavailable`."""

    def build_authorization_url(self, request: AuthorizationRequest, *, choose_account: bool) -> str:
        """Return the address of the provider's sign-in page. With `choose_account`, it asks for the account again."""
        ...

    def fetch_claims(self, request: AuthorizationRequest, code: str) -> Mapping[str, object]:
        """Exchange a code for the person's validated claims, which include `sub`."""
        ...
