"""Assemble the optional sign-in with OpenID Connect."""

from datetime import timedelta
from urllib.parse import urlsplit

from oah.core.model.access.person import AccessRule
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.errors import InvalidRequest
from oah.ports.clock import Clock, Ids
from oah.ports.store.store import Store
from oah.services.access.sign_in import SingleSignOn
from oah.settings import AuthMode, Settings


def build_sign_on(settings: Settings, store: Store, clock: Clock, ids: Ids) -> SingleSignOn | None:
    """Build the service without contacting the provider, or return None if it is off. Raises InvalidRequest."""
    oidc = settings.oidc
    if oidc.issuer is None:
        return None
    if not (oidc.client_id and oidc.access and settings.auth is AuthMode.KEYS):
        message = "OAH_OIDC__ISSUER needs OAH_OIDC__CLIENT_ID, a rule in OAH_OIDC__ACCESS and OAH_AUTH=keys"
        raise InvalidRequest(message, code="invalid_settings", hint="see docs/how-to/sign-in.md")
    try:
        from oah.adapters.oidc.provider import OidcProvider  # noqa: PLC0415 - may be missing
    except ModuleNotFoundError as error:
        hint = "install OAH again with the oidc extra; see docs/how-to/install.md"
        raise InvalidRequest("OAH_OIDC__ISSUER needs Authlib", code="invalid_settings", hint=hint) from error
    secret = oidc.client_secret.get_secret_value() if oidc.client_secret else None
    return SingleSignOn(
        provider=OidcProvider(
            issuer=oidc.issuer,
            client_id=oidc.client_id,
            client_secret=secret,
            scopes=oidc.scopes,
            needs_groups=any(each.group for each in oidc.access),
        ),
        store=store,
        clock=clock,
        ids=ids,
        console_url=_locate_console(oidc.console_url or settings.watch.console_url or settings.api_url),
        rules=[
            AccessRule(
                group=each.group, email=each.email, workspace=each.workspace or DEFAULT_WORKSPACE, scope=each.scope
            )
            for each in oidc.access
        ],
        lifetime=timedelta(hours=oidc.lifetime_hours),
        groups_claim=oidc.groups_claim,
        name_claim=oidc.name_claim,
    )


def _locate_console(address: str) -> str:
    """Return the console's URL in normalized form, with a lowercase host and no default port."""
    url = urlsplit(address)
    host = url.netloc.lower().removesuffix(":443" if url.scheme == "https" else ":80")
    prefix = url.path.rstrip("/").removesuffix("/console")
    return f"{url.scheme}://{host}{prefix}/console/"
