"""Sign people in through an identity provider. A sign-in is an expiring key that acts under the person's name.

The browser keeps a random *flow secret* while it visits the provider. The state, the nonce and the PKCE verifier are
derived from it. Only that browser can therefore finish the sign-in, and any API replica can serve it.

A terminal gets a key that does not work yet, and a short code. The key becomes valid when a person enters that code and
signs in.
"""

import hmac
import logging
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta

from oah.core.model.access.actor import of_person
from oah.core.model.access.person import AccessRule, Person
from oah.core.model.access.workspace import ApiKey, Scope, SignInKind
from oah.core.model.ids import KeyId, RunId, SessionId, WorkspaceId
from oah.core.policy.access.sign_in import highest_scope, match_rules, read_person
from oah.errors import Forbidden, InvalidRequest, NotFound, Unauthorized, Unavailable
from oah.ports.clock import Clock, Ids
from oah.ports.identity import AuthorizationRequest, IdentityProvider
from oah.ports.store.store import Store
from oah.services.access import api_keys, logins

TERMINAL_CODE_LIFETIME = timedelta(minutes=10)
_MAX_WAITING_TERMINALS = 10_000
_CODE_LETTERS = str.maketrans("0123456789abcdef", "BCDFGHJKMNPRSTXZ")
_LINK = re.compile(r"#/(sessions|runs)/(\w+)", re.ASCII)
log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class StartedSignIn:
    """The page that the person must open, and the flow secret or the terminal's future key."""

    url: str
    secret: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class WorkspaceAccess:
    """A scope in one workspace, or `admin` in none."""

    workspace_id: WorkspaceId | None
    scope: Scope


@dataclass(frozen=True, slots=True)
class Admission:
    """An authenticated person, the access of this sign-in, and the names of all workspaces that they may choose."""

    person: Person
    access: WorkspaceAccess
    workspaces: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SingleSignOn:
    """The sign-in use cases. `console_url` ends with `/console/`. All methods raise `Unavailable`."""

    provider: IdentityProvider
    store: Store
    clock: Clock
    ids: Ids
    console_url: str
    rules: Sequence[AccessRule]
    lifetime: timedelta
    groups_claim: str
    name_claim: str | None

    def start(self, return_to: str, *, choose_account: bool) -> StartedSignIn:
        """Start a browser's sign-in. Raises `InvalidRequest` unless `return_to` is a page of the console."""
        if return_to.partition("#")[0] != self.console_url:
            raise InvalidRequest(f"single sign-on works only at {self.console_url}", hint="open the console there")
        secret = self.ids.nonce()
        url = self.provider.build_authorization_url(self._derive_request(secret), choose_account=choose_account)
        return StartedSignIn(url, secret)

    def start_terminal(self) -> tuple[StartedSignIn, str]:
        """Start a terminal's sign-in, and also return the code that the person must enter."""
        secret = api_keys.PREFIX + self.ids.nonce()
        code = self.ids.nonce()[:8].translate(_CODE_LETTERS)
        digest = api_keys.digest(secret)
        if not self.store.logins.create_terminal_login(
            code, digest, TERMINAL_CODE_LIFETIME, limit=_MAX_WAITING_TERMINALS
        ):
            raise Unavailable("too many terminals are waiting for a sign-in", hint="try again in ten minutes")
        return StartedSignIn(f"{self.console_url}#/terminal", secret), f"{code[:4]}-{code[4:]}"

    def authenticate(self, *, secret: str, state: str, code: str) -> Person:
        """Return the person whom the provider has sent back. Raises `Unauthorized` (`sign_in_failed`)."""
        request = self._derive_request(secret)
        if not hmac.compare_digest(state.encode(), request.state.encode()):
            raise Unauthorized(
                "the sign-in's state belongs to another browser tab", code="sign_in_failed", hint="sign in again"
            )
        claims = self.provider.fetch_claims(request, code)
        return read_person(claims, groups_claim=self.groups_claim, name_claim=self.name_claim)

    def admit(self, person: Person, *, workspace: str | None, return_to: str) -> Admission:
        """Choose the named workspace, that of the linked page, or the first one. Raises `Forbidden` (`no_access`)."""
        rules = match_rules(person, self.rules)
        if any(rule.scope is Scope.ADMIN for rule in rules):
            return Admission(person, WorkspaceAccess(None, Scope.ADMIN))
        allowed = self._resolve_workspaces(rules)
        wanted = workspace or self._find_linked_workspace(return_to)
        chosen = [access for name, access in allowed.items() if wanted in (name, access.workspace_id)]
        if workspace and not chosen:
            hint = f"your workspaces: {', '.join(allowed)}"
            raise Forbidden(f"you have no access to the workspace '{workspace}'", code="no_access", hint=hint)
        return Admission(person, next(iter(chosen or allowed.values())), list(allowed))

    def issue_token(self, admission: Admission) -> str:
        """Sign a browser in and return its token. Nobody learns the secret of the key behind it."""
        key = self._create_key(admission, api_keys.digest(self.ids.nonce()), SignInKind.CONSOLE)
        code = logins.create_code(self.store.logins, self.ids, key)
        return logins.redeem_code(self.store.logins, self.ids, code)

    def approve_terminal(self, admission: Admission, code: str) -> None:
        """Make the key of the terminal with this code valid. Raises `Unauthorized` (`sign_in_failed`)."""
        digest = self.store.logins.take_terminal_login(re.sub("[^A-Z]", "", code.upper()))
        if digest is None:
            raise Unauthorized(
                "the terminal's code is wrong, has expired or was already used",
                code="sign_in_failed",
                hint="check the code, or run `oah login --sso` again",
            )
        self._create_key(admission, digest, SignInKind.TERMINAL)

    def _derive_request(self, secret: str) -> AuthorizationRequest:
        def derive(purpose: bytes) -> str:
            return hmac.digest(secret.encode(), purpose, "sha256").hex()

        return AuthorizationRequest(
            redirect_uri=self.console_url, state=derive(b"state"), nonce=derive(b"nonce"), verifier=derive(b"verifier")
        )

    def _resolve_workspaces(self, rules: Sequence[AccessRule]) -> Mapping[str, WorkspaceAccess]:
        """Return the highest scope in each existing workspace, by the workspace's name."""
        allowed = {}
        for rule in rules:
            try:
                found = self.store.access.get_workspace(rule.workspace)
            except NotFound:
                log.warning("OAH_OIDC__ACCESS names the workspace '%s', which does not exist", rule.workspace)
                continue
            scopes = (each.scope for each in rules if each.workspace in (found.id, found.name))
            allowed[found.name] = WorkspaceAccess(found.id, highest_scope(scopes))
        if not allowed:
            message = f"your workspace '{rules[0].workspace}' does not exist"
            raise Forbidden(message, code="no_access", hint="ask an administrator to create it")
        return allowed

    def _find_linked_workspace(self, address: str) -> WorkspaceId | None:
        if link := _LINK.search(address):
            with suppress(NotFound):
                if link[1] == "runs":
                    return self.store.runs.get_run(RunId(link[2]), None).workspace_id
                return self.store.sessions.get_session(SessionId(link[2]), None).workspace_id
        return None

    def _create_key(self, admission: Admission, digest: str, kind: SignInKind) -> ApiKey:
        name = admission.person.name
        return self.store.access.create_key(
            KeyId(self.ids.new("key")),
            digest,
            name=name,
            workspace_id=admission.access.workspace_id,
            scopes=frozenset({admission.access.scope}),
            expires_at=self.clock.now() + self.lifetime,
            person=name,
            sign_in=kind,
            by=of_person(name),
        )
