"""Combine a session's variables with those of the user who runs `oah exec`.

A session's variables are fixed when it is created, but each `oah exec` brings the user's current keys, proxy and
rules. The command gives them to a worker of the same user, and none of them is stored in the database.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace

from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import EnvValue, Session
from oah.core.parsing.masking import mask_text
from oah.core.policy.providers.resolution import Provider, resolve_provider
from oah.errors import AgentError

SECRET_PREFIX = "CALLER_"
EXPORTED_ENDPOINTS = "oah.exported_endpoints"
"""Metadata key that lists the endpoint variables that a session took from the user's environment.

These hold the provider's kind, address or region. Those that an option or a default set are not listed.
"""


def refer_to(name: str) -> dict[str, str]:
    """Return the reference to the secret that holds one of the caller's variables."""
    return {"secret": SECRET_PREFIX + name}


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The user's environment during one command.

    Attributes:
        session_id: The session that the command works on. The worker may also run its children and forks.
        provider_env: The names of the provider variables of that session's profile.
        exported: The provider variables that are set, with credentials and headers as secret references.
        env: Variables for every agent, such as the proxy. A session's own variables take precedence.
        home_files: Texts by path below an agent's home.
        home_links: Targets of symbolic links by path below an agent's home.
        login: The `env`, `home_files` and `home_links` that lead the agent to the user's stored login. The program
            reads and refreshes it in place, so no copy can end up in a snapshot or outdate the user's token.
        rules: Permission settings for profiles with `options.user_rules`.
        program: Identifies the installed version of the agent's program, so that an update restarts a warm agent.
    """

    session_id: str
    provider_env: list[str] = field(default_factory=list)
    exported: Mapping[str, EnvValue] = field(default_factory=dict)
    env: Mapping[str, EnvValue] = field(default_factory=dict)
    home_files: Mapping[str, str] = field(default_factory=dict)
    home_links: Mapping[str, str] = field(default_factory=dict)
    login: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    rules: Mapping[str, object] = field(default_factory=dict)
    program: str = ""

    def encode(self) -> str:
        """Serialize as JSON."""
        return json.dumps(asdict(self))

    @classmethod
    def decode(cls, text: str) -> Caller:
        """Deserialize the output of `encode`."""
        return cls(**json.loads(text))


def apply_login(session: Session, caller: Caller, rules: ProviderRules) -> Caller:
    """Give the agent the login that its program has stored for the user.

    The login is added only for the command's own session, and only if that session has no API key and uses the same
    provider address as the user's environment.
    """
    provider = _resolve(session, caller, rules)
    keys = provider.credential_names
    has_key = any(name in caller.exported or session.env.get(name, refer_to(name)) != refer_to(name) for name in keys)
    if has_key or not provider.is_default_kind or not _is_at_callers_endpoint(session, caller, provider):
        return caller
    return replace(
        caller,
        env={**caller.env, **caller.login.get("env", {})},
        home_files={**caller.home_files, **caller.login.get("home_files", {})},
        home_links={**caller.home_links, **caller.login.get("home_links", {})},
    )


def _resolve(session: Session, caller: Caller, rules: ProviderRules) -> Provider:
    return resolve_provider(replace(rules, caller_variables=tuple(caller.provider_env)), session.env)


def _is_at_callers_endpoint(session: Session, caller: Caller, provider: Provider) -> bool:
    """Return whether this is the command's own session, with the same provider address as the user's environment."""
    endpoints = provider.destination_names
    return session.id == caller.session_id and all(_agrees(session, caller, name) for name in endpoints)


def _agrees(session: Session, caller: Caller, endpoint: str) -> bool:
    return str(session.env.get(endpoint, "")).rstrip("/") == str(caller.exported.get(endpoint, "")).rstrip("/")


def combine_environment(session: Session, caller: Caller, rules: ProviderRules) -> dict[str, EnvValue]:
    """Return the session's variables, combined with the caller's current ones.

    The caller's API keys replace those of earlier commands. If the session has a key of its own, no other key is added.

    Raises:
        AgentError: `secret_missing` if the user's environment names another provider than the session. The
            user's prompt and key are meant for that provider and must not be sent to the session's.
    """
    provider = _resolve(session, caller, rules)
    wanted = resolve_provider(rules, caller.exported)
    names = provider.credential_names
    replaced = (*names, *rules.keys)
    own = {name: value for name, value in session.env.items() if name not in replaced or value != refer_to(name)}
    takes_any_key = session.id == caller.session_id and not own.keys() & names
    keys = {
        name: caller.exported[name]
        for name in names
        if name in caller.exported and name not in own and (takes_any_key or name in session.env)
    }
    is_same_kind = provider.kind.name == wanted.kind.name
    if takes_any_key and not is_same_kind:
        _require_own_selection(session, provider, wanted)
    if keys or (takes_any_key and not provider.is_default_kind):  # A cloud's credentials may be in a file.
        _require_same_endpoint(session, caller, provider, ", ".join(keys))
    headers = {name: value for name, value in caller.exported.items() if name == provider.headers}
    takes_headers = is_same_kind and (keys or _is_at_callers_endpoint(session, caller, provider))
    return {**caller.env, **(headers if takes_headers else {}), **keys, **own}


def list_exported_endpoints(metadata: Mapping[str, object]) -> list[str]:
    """Read `EXPORTED_ENDPOINTS` from a session's metadata."""
    return str(metadata.get(EXPORTED_ENDPOINTS, "")).split()


def _require_own_selection(session: Session, provider: Provider, wanted: Provider) -> None:
    """Refuse a session with another kind of provider than the user's, unless an option or a default chose it."""
    own = session.env.keys() - list_exported_endpoints(session.metadata)
    if own & {wanted.kind.selector, provider.kind.selector or provider.kind.endpoint}:
        return
    if wanted.is_default_kind:
        hint = f"export {provider.kind.selector}=1 with that provider's variables, or start a new session"
    else:
        hint = f"start a new session; if this one is new, pass --env {wanted.kind.selector}=1 and its other variables"
    raise AgentError(
        f"the prompt was not sent, because you have selected {wanted.classify(wanted.url)} as the provider, "
        f"but the session uses {provider.classify(provider.url)}",
        code="secret_missing",
        hint=hint,
    )


def _require_same_endpoint(session: Session, caller: Caller, provider: Provider, keys: str) -> None:
    passed = list_exported_endpoints(session.metadata)
    for name in provider.destination_names:
        stored, exported = session.env.get(name, ""), caller.exported.get(name, "")
        if not (keys and exported) and name not in passed:
            # The user set this address for the session explicitly. Release 0.3.0 did not record where an address came
            # from, so its sessions are treated the same.
            continue
        if not _agrees(session, caller, name):
            raise AgentError(
                f"{keys or 'the prompt'} was not sent, because {name} is {_describe(exported)} in your environment "
                f"but {_describe(stored)} in the session",
                code="secret_missing",
                hint=f"{'export the same' if stored else 'unset'} {name} and use its key, or start a new session",
            )


def _describe(value: EnvValue) -> str:
    return (mask_text(value) or "unset") if isinstance(value, str) else "a secret"
