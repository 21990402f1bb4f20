"""Decide what a local agent gets from the environment of the command that started it."""

import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from oah.cli.commands.start.provider_settings import has_key_helper
from oah.cli.commands.start.user_settings import (
    UserSettings,
    find_settings_directory,
    read_git_identity,
    read_user_settings,
)
from oah.cli.display.notices import print_once
from oah.cli.errors import print_warning
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.parsing.hosts import format_host
from oah.core.parsing.masking import mask_text
from oah.core.policy.providers.caller import (
    EXPORTED_ENDPOINTS,
    SECRET_PREFIX,
    Caller,
    list_exported_endpoints,
    refer_to,
)
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.core.policy.providers.choice import UserProvider
from oah.core.policy.providers.resolution import resolve_provider
from oah.errors import InvalidRequest
lazy from oah.core import documents
lazy from oah.core.dialogue.config.profile import Profile, build_provider_rules
lazy from oah.core.policy.isolation.hosts import allows, expand, find_endpoint

_PROXIES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY")
_INHERITED = (
    *_PROXIES,
    *(name.lower() for name in _PROXIES),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "NODE_USE_SYSTEM_CA"),
    *("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "GIT_SSL_CAPATH"),
    *("GIT_AUTHOR_NAME", "GIT_AUTHOR_EMAIL", "GIT_COMMITTER_NAME", "GIT_COMMITTER_EMAIL"),
)
_PLACES = ("HOME", "PATH", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL")
_MAX_VARIABLE_BYTES = 130_000
"""The maximum size of a caller's encoded rules and settings. Linux allows 128 KiB per variable."""
_SETTINGS_DIRECTORY = "oah.settings_directory"
"""Metadata key for the configuration directory in a session's variables, whose values the API does not return."""
_PREFERS_SETTINGS = "oah.prefers_settings"
"""Metadata key that names the address variable for which a session follows the settings instead of the environment."""


class CallerEnvironment:
    """The user's variables and settings for one agent. `profile` is None if only the workers know the agent."""

    def __init__(self, agent: str, profile: Profile | None) -> None:
        self._agent = agent
        self._names = profile.provider_env if profile else ()
        self._rules = build_provider_rules(profile) if profile else ProviderRules()
        self._layout = profile.user_settings if profile else None
        self._directory_variable = self._layout.variable if self._layout else ""
        self.exported = UserProvider(self._rules, os.environ).choose().values

    def session_fields(
        self,
        spec: Mapping[str, Any],
        default_env: Mapping[str, Any],
        data_dir: Path,
        *,
        shared: bool = False,
        is_child: bool = False,
    ) -> dict[str, Any]:
        """Return a new session's `env` with the user's provider variables, and its `metadata`.

        On a `shared` server, a session with a key of its own gets none of those variables. Its key was not meant for
        the endpoint that they name. Raises InvalidRequest.
        """
        env = spec.get("env", {})
        own = {**default_env, **env}
        settings = self._read_provider_settings(find_checkout(spec), own.get(self._directory_variable))
        # The provider's host is always allowed, so a project must not replace the address of a restricted session.
        overrides = self._rules.endpoint in settings.loaded_variables and spec.get("allowed_hosts") is None
        user = UserProvider(self._rules, os.environ, settings.variables, settings.loaded_variables, overrides)
        chosen = user.pass_to_session(env, default_env, shared=shared)
        if chosen is None:
            return {}
        passed = dict(chosen.env)
        if spec.get("allowed_hosts") is not None:
            self._require_listed_provider(spec, default_env, passed)
        prefers_settings = self._report_two_addresses(settings, {**default_env, **passed, **env})
        if not any(name in own and name not in passed for name in self._rules.keys):
            self._require_usable_provider(settings, own | passed)
            self._require_usable_key(settings, own | passed, find_checkout(spec))
        if passed:
            source = "environment" if passed.keys() <= self.exported.keys() else "environment and settings"
            recipient = f"the children that run {self._agent}" if is_child else self._agent
            print_once(data_dir, f"passing {', '.join(passed)} from your {source} to {recipient}")
        elif self._names and not env and not read_user_settings(self._layout).login:
            names = ", ".join(self._names)
            print_once(data_dir, f"your environment has none of the variables for {self._agent}: {names}")
        directory, variables = (own | passed).get(self._directory_variable), passed | env
        facts = {EXPORTED_ENDPOINTS: " ".join(chosen.destination), _SETTINGS_DIRECTORY: directory}
        facts[_PREFERS_SETTINGS] = self._rules.endpoint if prefers_settings else ""
        if (
            self._layout
            and self._layout.links
            and isinstance(directory, str)
            and self._layout.variable not in default_env
        ):
            # With the variable, the program would load the allow rules too.
            facts[_SETTINGS_DIRECTORY] = os.path.abspath(variables.pop(self._layout.variable))
        metadata = {key: value for key, value in facts.items() if value and isinstance(value, str)}
        return {"env": variables, **({"metadata": spec.get("metadata", {}) | metadata} if metadata else {})}

    def has_more_than_an_address(self) -> bool:
        """Return whether the user has exported a provider variable other than the address, such as a key.

        An address alone does not count, because it is often exported for other tools.
        """
        return bool(self.exported.keys() - {self._rules.endpoint})

    def has_configured_provider(self) -> bool:
        """Return whether the user's settings name a provider. Unreadable settings name none."""
        with suppress(InvalidRequest):
            settings = self._read_provider_settings(None, None)
            return bool(UserProvider(self._rules, os.environ, settings.variables).choose().values)
        return False

    def _report_two_addresses(self, settings: UserSettings, env: Mapping[str, Any]) -> bool:
        """Warn if the settings and another source name different addresses. Return whether the settings won."""
        name = self._rules.endpoint
        sources = (settings.variables, self.exported, env)
        configured, exported, used = (str(each.get(name, "")).rstrip("/") for each in sources)
        if not (configured and used and isinstance(env[name], str)):
            return False
        if used == configured:
            if exported in ("", used):
                return False
            warning = f"this session uses {used} from your settings instead of the exported {exported}"
        elif name in settings.loaded_variables:
            warning = f"only runs with a limit or a bound key use {used}; others use {configured} from your settings"
        elif used == exported:
            warning = f"this session uses the exported {used} instead of {configured} from your settings; "
            warning += f"unset {name} to follow the settings"
        else:
            return False
        print_warning(mask_text(warning))
        return used == configured

    def _read_provider_settings(self, checkout: Path | None, directory: object) -> UserSettings:
        """Read the agent program's settings that may select a model provider.

        `directory` is the settings directory that the session's variables name, if any. It overrides an exported one.
        """
        directory = directory or self.exported.get(self._directory_variable)
        loaded = Path(directory) if isinstance(directory, str) else None
        return read_user_settings(self._layout, loaded=loaded, checkout=checkout)

    def _require_usable_provider(self, settings: UserSettings, env: Mapping[str, Any]) -> None:
        """Refuse to send a prompt to the public provider if the user's settings send it elsewhere."""
        if self._layout and settings.provider_fault and self._layout.endpoint not in env:
            raise InvalidRequest(
                f"the prompt was not sent: your settings for {self._agent} {settings.provider_fault}",
                hint=f"export {self._layout.endpoint} and {self._layout.key} for that provider, "
                f"or {self._layout.variable} to let the program load its settings",
            )

    def _require_listed_provider(
        self, spec: Mapping[str, Any], default_env: Mapping[str, Any], passed: Mapping[str, Any]
    ) -> None:
        """Raise InvalidRequest if the project's settings alone choose a provider that the host list lacks.

        A session can always reach its provider, so a project could otherwise use that to get around the list.
        """
        env = spec.get("env", {})
        settings = self._read_provider_settings(None, {**default_env, **env}.get(self._directory_variable))
        user = UserProvider(self._rules, os.environ, settings.variables)
        chosen = user.pass_to_session(env, default_env, shared=False)
        own = resolve_provider(self._rules, {**default_env, **(chosen.env if chosen else {}), **env})
        endpoint = find_endpoint(resolve_provider(self._rules, {**default_env, **passed, **env}).url)
        if endpoint is None or endpoint == find_endpoint(own.url or own.default_url):
            return
        if not allows(expand(spec["allowed_hosts"]), *endpoint):
            host = format_host(*endpoint)
            raise InvalidRequest(
                f"the prompt was not sent: the project's settings choose the provider {host}, which is not allowed",
                hint=f"add --allow-host {host}, or remove the provider from those settings",
            )

    def _require_usable_key(self, settings: UserSettings, env: Mapping[str, Any], checkout: Path | None) -> None:
        """Refuse to use the stored login in place of a key helper that the agent would not load."""
        layout = self._layout
        provider = resolve_provider(self._rules, env)
        if layout is None or layout.variable in env or provider.keys or not provider.is_default_kind:
            return
        project = (checkout / layout.directory).glob("settings*.json") if checkout else ()
        if has_key_helper(Path(settings.source)) and not any(map(has_key_helper, project)):
            raise InvalidRequest(
                f"the prompt was not sent: {self._agent} would not run the apiKeyHelper in {settings.source}",
                hint=f"export the helper's output as {layout.key}, or {layout.variable} to let the program run it",
            )

    def build_caller_keys(
        self, session: documents.Session, data_dir: Path, *, program: str = "", inherited: Collection[str] = ()
    ) -> CallerKeys:
        """Return the session's keys and rules, and report unused settings. Raises InvalidRequest."""
        checkout, directory = find_checkout(session), session["metadata"].get(_SETTINGS_DIRECTORY)
        loaded = linked = None
        if self._layout and self._layout.variable in session["env"]:
            loaded = Path(directory or find_settings_directory(self._layout)).absolute()
        elif self._layout and self._layout.links and directory:
            linked = Path(directory)
        settings = read_user_settings(
            self._layout,
            loaded=loaded,
            linked=linked,
            checkout=checkout,
            level=session.get("permissions"),
            in_worktree=bool(session.get("worktree")),
            inherited=(*inherited, "model") if self._rules.model in session["env"] else inherited,
        )
        prefers_settings = _PREFERS_SETTINGS in session["metadata"]
        user = UserProvider(self._rules, os.environ, settings.variables, settings.loaded_variables, prefers_settings)
        choice = user.choose_again(session["env"], list_exported_endpoints(session["metadata"]))
        credentials = {*choice.provider.credential_names, *self._rules.selectors}
        has_key = not credentials.isdisjoint((*choice.values, *session["env"]))
        notices = [f"using your stored login for {self._agent}"] if settings.login and not has_key else []
        print_once(data_dir, *notices, *settings.notices)
        names = (*_INHERITED, *(self._layout.env if self._layout else ()))
        inherited = {name: os.environ[name] for name in names if os.environ.get(name)}
        logins = {name: value for name, value in inherited.items() if name.upper() in _PROXIES and "@" in value}
        caller = Caller(
            session_id=session["id"],
            provider_env=list(self._names),
            exported=choice.references,
            env={**inherited, **{name: refer_to(name) for name in logins}},
            home_files={**settings.home_files, **read_git_identity(checkout)},
            home_links=settings.home_links,
            login=settings.login,
            rules=settings.rules,
            program=program,
        )
        if len(caller.encode()) > _MAX_VARIABLE_BYTES:
            raise InvalidRequest(f"the rules in {settings.source} exceed {_MAX_VARIABLE_BYTES} bytes")
        keys = {SECRET_PREFIX + name: value for name, value in {**choice.values, **logins}.items()}
        return CallerKeys(caller=caller, keys=keys)

    def variables(self, session: documents.Session) -> dict[str, str | None]:
        """Return the variables that `build_caller_keys` and the agent's program read, with None for unset ones."""
        names = (*_PLACES, *_INHERITED, *self._names, *(self._layout.env if self._layout else ()))
        settings = self._read_provider_settings(find_checkout(session), session["metadata"].get(_SETTINGS_DIRECTORY))
        provider = UserProvider(self._rules, os.environ, settings.variables).list_sources()
        further = (self._layout.login_variable if self._layout else "", *provider, *settings.provider_sources)
        return {name: os.environ.get(name) for name in (*names, *further) if name}

    def explain_key(self, session: documents.Session, *, private: bool, stored: Collection[str] = ()) -> str | None:
        """Say how to give the agent a valid key, or return None if its profile names no variable for a key.

        `private` means that the agent gets the variables that the user exports. `stored` has the names of the
        workspace's secrets.
        """
        shown = session.get("provider")
        selection = {each.selector: "1" for each in self._rules.kinds if shown and each.name == shown["kind"]}
        names = resolve_provider(self._rules, selection).credential_names
        if not names:
            return None
        given = [name for name in names if name in session["env"] or (private and name in self.exported)]
        if self._directory_variable in session["env"] or _SETTINGS_DIRECTORY in session["metadata"]:
            return f"log in with the program itself, or start a new session without {self._directory_variable}"
        if private and given:
            return f"check {' and '.join(given)}, and run the command again"
        if private:
            login = ", or log in with the program itself" if self._layout and self._layout.login else ""
            return f"export {names[0]}{login}"
        if given:
            return f"check the session's {' and '.join(given)}; `oah secret set NAME` replaces a stored key"
        if key := next((name for name in names if name in stored), None):
            options = " ".join(f"--secret {name}" for name in (key, self._rules.endpoint) if name in stored)
            return f"the workspace has a stored key; start a new session with {options}"
        return (
            f"this session does not get your environment; run `oah secret set {names[0]}`, "
            f"then start a new session with --secret {names[0]}"
        )


def has_settings_directory(session: documents.Session, layout: SettingsLayout) -> bool:
    """Return whether the session was given the program's directory, whose settings its agent then loads."""
    return layout.variable in session["env"] or _SETTINGS_DIRECTORY in session["metadata"]


def find_checkout(session: Mapping[str, Any]) -> Path | None:
    """Return the user's directory in which the session works, or of which it has a worktree."""
    worktree = session.get("worktree")
    directory = worktree["repo"] if worktree else session.get("cwd")
    return Path(directory) if directory else None
