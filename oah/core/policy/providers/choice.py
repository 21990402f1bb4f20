"""Decide which of a user's provider variables go into a session of `oah exec`.

The session stores the variables that select the provider. Credentials and headers come with each command, and
`oah.core.policy.providers.caller` checks that they still belong to the session's provider.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from oah.core.model.providers.provider_rules import MODEL_VARIABLE, ProviderRules
from oah.core.model.sessions.session import EnvValue
from oah.core.policy.providers.caller import refer_to
from oah.core.policy.providers.resolution import Provider, resolve_provider
from oah.errors import InvalidRequest


@dataclass(frozen=True, slots=True)
class ProviderChoice:
    """The provider that a user's program would reach without OAH, and the values of its variables."""

    rules: ProviderRules
    provider: Provider
    values: Mapping[str, str] = field(repr=False)

    @property
    def references(self) -> dict[str, EnvValue]:
        """The variables, with a reference to a secret for each one that must not be stored."""
        secret = (*self.rules.keys, *self.provider.credential_names, self.provider.headers)
        return {name: refer_to(name) if name in secret else value for name, value in self.values.items()}

    @property
    def destination(self) -> dict[str, str]:
        """The variables that decide where requests go."""
        names = (self.provider.kind.selector, *self.provider.destination_names)
        return {name: self.values[name].rstrip("/") for name in names if name in self.values}


@dataclass(frozen=True, slots=True)
class PassedVariables:
    """The user's variables that a new session gets. `destination` names those that decide where requests go."""

    env: Mapping[str, EnvValue]
    destination: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UserProvider:
    """The sources of a user's choice: the environment, and the variables that the program's settings amount to.

    Attributes:
        loaded: The variables in settings that the agent reads itself, where they override the environment.
        prefers_settings: Whether the address in the settings overrides an exported one.
    """

    rules: ProviderRules
    environment: Mapping[str, str] = field(repr=False)
    settings: Mapping[str, str] = field(default_factory=dict, repr=False)
    loaded: Collection[str] = ()
    prefers_settings: bool = False

    def choose(self, own: Collection[str] = ()) -> ProviderChoice:
        """Choose the provider from the user's environment and the agent program's settings.

        `own` names the variables that the session sets itself. Settings that name a destination apply as a whole or not
        at all, because their key is meant for that destination.
        """
        settings = {name: value for name, value in self.settings.items() if name != self.rules.settings_variable}
        exported = self._select(self.environment)
        configured = self._select({**self.environment, **settings})
        if configured.destination == exported.destination:
            loaded = {name: value for name, value in settings.items() if name in self.loaded}
            return self._select({**settings, **exported.values, **loaded})
        are_addresses = configured.provider.is_default_kind and exported.provider.is_default_kind
        overriding = own if self.prefers_settings else (*own, *exported.values)
        return exported if are_addresses and self.rules.endpoint in overriding else configured

    def choose_again(self, names: Iterable[str], passed: Collection[str]) -> ProviderChoice:
        """Choose the provider for an existing session.

        The session need not store the `loaded` variables, which the agent reads from its own settings.

        Args:
            names: The session's variables.
            passed: The `PassedVariables.destination` of its first command.
        """
        choice = self.choose(set(names).difference(passed))
        configured = choice.destination.keys() & self.settings.keys()
        if configured and configured.issubset(self.loaded) and configured.isdisjoint(passed):
            return self._select(self.environment)
        return choice

    def pass_to_session(
        self, env: Mapping[str, EnvValue], default_env: Mapping[str, EnvValue], *, shared: bool
    ) -> PassedVariables | None:
        """Return the user's provider variables to add to a new session's `env`. Raises InvalidRequest.

        `default_env` has the workspace's default variables. On a `shared` server, the result is None if the session has
        its own key. That key was not meant for the provider address that the user has configured.
        """
        own = {**default_env, **env}
        choice = self.choose(own)
        selects = self._takes_selection(choice.provider, env, own)
        provider = resolve_provider(self.rules, {**default_env, **choice.destination, **env} if selects else own)
        keys = [name for name in provider.credential_names if name in own]
        if shared and keys:
            return None
        keeps_key = any(name in env or name not in choice.values for name in keys)
        if not selects and (keeps_key or provider.kind.name != choice.provider.kind.name):
            choice = replace(choice, values=_pick(self.environment, self.rules.caller_variables))
        withheld = {*env, provider.headers, *set(self.rules.keys).difference(provider.credential_names)}
        passed = {name: value for name, value in choice.references.items() if name not in withheld}
        if keeps_key:
            passed = _protect_own_key(provider, own, passed)
        destination = (self.rules.endpoint, provider.kind.selector, *provider.destination_names)
        return PassedVariables(passed, tuple(name for name in passed if name in destination))

    def list_sources(self) -> list[str]:
        """Return the names in the environment on which the choice depends."""
        choice = self.choose()
        provider = choice.provider
        names = (
            *self.rules.routing_variables,
            *provider.credential_names,
            *provider.destination_names,
            provider.headers,
        )
        return [name for name in (*names, *choice.values) if name]

    def _takes_selection(self, wanted: Provider, env: Collection[str], own: Mapping[str, EnvValue]) -> bool:
        """Return whether a session follows the user to another kind of provider, as it has made no choice itself."""
        if wanted.is_default_kind or not wanted.kind.endpoint:
            return False
        if wanted.kind.selector in own or not resolve_provider(self.rules, own).is_default_kind:
            return False
        return {*self.rules.keys, self.rules.endpoint}.difference(wanted.credential_names).isdisjoint(env)

    def _select(self, variables: Mapping[str, str]) -> ProviderChoice:
        provider = resolve_provider(self.rules, variables)
        names = [*self.rules.caller_variables, *provider.kind.variables, provider.headers]
        if provider.url or not provider.is_default_kind:
            names += self.rules.variables
            if self.rules.model and not variables.get(self.rules.model):
                variables = {**variables, self.rules.model: variables.get(MODEL_VARIABLE, "")}
        if not provider.is_default_kind:
            names += (provider.kind.selector, *provider.credential_names, *provider.destination_names)
        return ProviderChoice(self.rules, provider, _pick(variables, names))


def _pick(variables: Mapping[str, str], patterns: Iterable[str]) -> dict[str, str]:
    return {name: value for each in patterns for name, value in variables.items() if value and fnmatchcase(name, each)}


def _protect_own_key(
    provider: Provider, own: Mapping[str, EnvValue], passed: Mapping[str, EnvValue]
) -> dict[str, EnvValue]:
    """Return the user's variables that may be passed to a session that has its own provider key.

    `own` has the session's variables, and `passed` has the user's. If only the session names a provider address, the
    user's credentials are left out. Raises InvalidRequest if they name different addresses, because the session's key
    would go to the wrong one.
    """
    names = [name for name in provider.destination_names if name in own]
    for name in names:
        if passed.get(name, own[name]) != own[name]:
            raise InvalidRequest(
                f"the workspace's defaults have a key for another {name} than the one in your environment",
                hint=f"unset {name}, or export a key with the same name as the default one",
            )
    withheld = () if all(name in passed for name in names) else provider.credential_names
    return {name: value for name, value in passed.items() if name not in withheld}
