"""Find the provider to which each session's prompts go, for display."""

from collections.abc import Mapping

from oah.core.documents.sessions import SessionProvider
from oah.core.model.ids import WorkspaceId
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import Session
from oah.core.policy.providers.proxy_routes import find_origin
from oah.core.policy.providers.resolution import Provider, resolve_provider
from oah.ports.store.access.secrets import SecretStore


class SessionProviders:
    """Finds the model providers of sessions for one request. It reads each workspace's bound secrets at most once."""

    def __init__(self, rules: Mapping[str, ProviderRules], secrets: SecretStore) -> None:
        self._rules = rules
        self._secrets = secrets
        self._origins: dict[WorkspaceId, dict[str, str | None]] = {}

    def describe(self, session: Session) -> SessionProvider | None:
        """Return the provider, or None if the session's variables do not determine one."""
        rules = self._rules.get(session.lane.profile)
        if rules is None or not rules.keys:
            return None
        provider = resolve_provider(rules, session.env)
        url = provider.url or self._find_bound_origin(session, provider)
        if provider.is_default_kind and not url and _may_hide_address(rules, session, provider):
            return None
        return {"kind": provider.classify(url), "origin": find_origin(url or provider.default_url)}

    def _find_bound_origin(self, session: Session, provider: Provider) -> str:
        values = (session.env.get(name, "") for name in provider.keys)
        names = [value.get("secret", "") for value in values if not isinstance(value, str)]
        if not names:
            return ""
        workspace_id = session.workspace_id
        if workspace_id not in self._origins:
            self._origins[workspace_id] = {each.name: each.origin for each in self._secrets.list_secrets(workspace_id)}
        return next(filter(None, map(self._origins[workspace_id].get, names)), "")


def _may_hide_address(rules: ProviderRules, session: Session, provider: Provider) -> bool:
    """Return whether the provider's address may be set in a place that this service cannot read.

    Those places are a secret, the user's settings, and the settings that come with a login.
    """
    uses_login = rules.pins_provider and not provider.keys
    return uses_login or rules.endpoint in session.env or rules.settings_variable in session.env
