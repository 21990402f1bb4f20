"""Settings of the sign-in with OpenID Connect."""

from typing import Self
from urllib.parse import urlsplit

from pydantic import Field, SecretStr, field_validator, model_validator

from oah.core.model.access.workspace import Scope
from oah.core.policy.isolation.egress import is_loopback
from oah.settings.section import Section


class AccessSettings(Section):
    """A rule that gives people access."""

    group: str | None = Field(default=None, min_length=1)
    """A group, spelled as the provider reports it."""
    email: str | None = Field(default=None, pattern=r"^(\*|[^\s*@]+)@[^\s*@]+$")
    """A verified address, or `*@DOMAIN`."""
    workspace: str | None = Field(default=None, min_length=1)
    """Name or ID of the workspace. Defaults to `default`."""
    scope: Scope = Scope.RUN
    """The scope to grant."""

    @model_validator(mode="after")
    def _validate_rule(self) -> Self:
        if (self.group is None) == (self.email is None):
            raise ValueError("a rule needs either group or email")
        if self.scope is Scope.ADMIN and self.workspace is not None:
            raise ValueError("the scope admin covers all workspaces: remove workspace, or use the scope manage")
        return self


class OidcSettings(Section):
    """Sign-in with OpenID Connect, which the API serves."""

    issuer: str | None = None
    """The provider's issuer URL. It turns single sign-on on, and needs the `oidc` extra."""
    client_id: str | None = None
    """ID of the client that is registered with the provider."""
    client_secret: SecretStr | None = None
    """The client's secret, unless it is a public client."""
    console_url: str | None = Field(default=None, pattern=r"^https?://[^\s@?#]+$")
    """Address at which people reach the API. Defaults to `OAH_WATCH__CONSOLE_URL`, and then to `api_url`."""
    access: tuple[AccessSettings, ...] = ()
    """Rules with `group` or `email`, `workspace` and `scope`, as a JSON list or `[[oidc.access]]` tables."""
    lifetime_hours: float = Field(default=12, gt=0, le=720)
    """How long a sign-in lasts, even if the provider removes the person. A browser's lasts at most 12 hours."""
    scopes: tuple[str, ...] = ()
    """OAuth scopes to request. Defaults to `openid`, `email` and, if offered, `profile` and (for rules) `groups`."""
    groups_claim: str = "groups"
    """The claim that lists a person's groups or roles. Dots lead into a nested one, as in `realm_access.roles`."""
    name_claim: str | None = None
    """The claim that names a person, who must be unable to change it. Defaults to a verified `email`, or else `sub`."""

    @field_validator("issuer")
    @classmethod
    def _validate_issuer(cls, value: str | None) -> str | None:
        if not value:
            return None
        url = urlsplit(value)
        is_protected = url.scheme == "https" or (url.scheme == "http" and is_loopback(url.hostname or ""))
        if not (is_protected and url.hostname) or url.port == 0 or "@" in url.netloc or url.query or url.fragment:
            raise ValueError("expected an https URL without credentials or a query, such as https://id.example.com")
        return value.removesuffix("/.well-known/openid-configuration")
