"""Rules for the stored secrets that prove webhooks. An agent that had one could forge deliveries."""

from collections.abc import Iterable

from oah.core.model.access.secret_use import SecretUse, SecretUser
from oah.core.model.sessions.session import Session, secret_names
from oah.core.policy.providers.proxy_routes import is_header_value
from oah.core.policy.webhooks.signatures import decode_secret
from oah.errors import Forbidden, InvalidRequest

MIN_PROOF_LENGTH = 16


def validate_value(name: str, value: str, user: SecretUser, *, is_bound: bool) -> None:
    """Raise `InvalidRequest` (`secret_bound`, `invalid_secret`) unless a secret's value can serve this kind of user."""
    if is_bound:
        message = f"the secret {name} cannot both have an origin and prove webhooks"
        raise InvalidRequest(message, code="secret_bound", hint="store another secret without --origin")
    if user is SecretUser.WEBHOOK:
        try:
            decode_secret(value)
        except InvalidRequest as error:
            message = f"the value of {name} cannot sign a webhook"
            raise InvalidRequest(message, code=error.code, hint=error.hint) from None
    elif len(value) < MIN_PROOF_LENGTH or not is_header_value(value):
        hint = f"use one line of at least {MIN_PROOF_LENGTH} ASCII characters, as from `openssl rand -hex 32`"
        raise InvalidRequest(f"the value of {name} cannot prove a webhook's sender", code="invalid_secret", hint=hint)


def list_needed_secrets(session: Session) -> set[str]:
    """Return the names of the secrets that go to a session's agent or to its git server."""
    return secret_names(session) | (session.repository.secrets if session.repository else set())


def require_unreserved(session: Session, uses: Iterable[SecretUse]) -> None:
    """Raise `Forbidden` (`secret_reserved`) if a session needs a secret that proves webhooks."""
    needed = list_needed_secrets(session)
    for use in uses:
        if use.secret in needed:
            raise Forbidden(use.refusal, code="secret_reserved", hint="store another secret for this purpose")
