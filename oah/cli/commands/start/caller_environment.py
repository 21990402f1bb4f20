"""Decide what a local agent gets from the environment of the command that started it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.cli.commands.start.user_settings import (
    UserSettings,
    find_settings_directory,
    read_git_identity,
    read_user_settings,
)
from oah.cli.notices import print_once
from oah.core.parsing.masking import mask_text
from oah.core.policy.caller import (
    CALLER_SECRET,
    EXPORTED_ENDPOINTS,
    SECRET_PREFIX,
    Caller,
    is_endpoint,
    is_key,
    refer_to,
)
from oah.core.policy.provider_choice import find_lost_selection
from oah.errors import InvalidRequest

if TYPE_CHECKING:
    from oah.core import documents
    from oah.core.dialogue.config.profile import Profile
    from oah.core.model.settings_layout import SettingsLayout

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
"""Linux allows 128 KiB per variable."""
_SETTINGS_DIRECTORY = "oah.settings_directory"
"""Metadata key for the configuration directory in a session's variables, whose values the API does not return."""


class CallerEnvironment:
    """The user's variables and settings for one agent. `profile` is None if only the workers know the agent."""

    def __init__(self, agent: str, profile: Profile | None) -> None:
        self._agent = agent
        self._names = profile.provider_env if profile else ()
        self._profile_variables = tuple(profile.env) if profile else ()
        self._layout = profile.user_settings if profile else None
        self._directory_variable = self._layout.variable if self._layout else ""
        self.exported = {name: os.environ[name] for name in self._names if os.environ.get(name)}

    def session_fields(
        self, spec: Mapping[str, Any], default_env: Mapping[str, Any], *, shared: bool = False
    ) -> dict[str, Any]:
        """Return a new session's `env` with the provider variables, and its `metadata`. Raises InvalidRequest.

        On a `shared` server, a session with a key of its own gets none: that key was not meant for their endpoint.
        """
        env = spec.get("env", {})
        passed = {name: value for name, value in self._refer_to_keys().items() if name not in env}
        own = {name: value for name, value in {**default_env, **env}.items() if name in self._names}
        if shared and any(map(is_key, own)):
            return {}
        chosen = [name for name in own if is_endpoint(name) and name not in passed]
        if any(is_key(name) and name not in passed for name in own):
            self._protect_default_key(own, passed)
            if chosen:  # The session has a complete provider of its own.
                passed = {name: value for name, value in passed.items() if not is_key(name)}
        elif self._directory_variable not in own | passed:
            self._require_configured_endpoint(own | passed)
        if passed:
            click.echo(f"passing {', '.join(passed)} from your environment to {self._agent}", err=True)
        elif self._names and not env and not read_user_settings(self._layout).login:
            names = ", ".join(self._names)
            click.echo(f"your environment has none of the variables for {self._agent}: {names}", err=True)
        directory, variables = (own | passed).get(self._directory_variable), passed | env
        facts = {EXPORTED_ENDPOINTS: " ".join(filter(is_endpoint, passed)), _SETTINGS_DIRECTORY: directory}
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

    def _protect_default_key(self, own: Mapping[str, Any], passed: Mapping[str, Any]) -> None:
        for name in filter(is_endpoint, own.keys() & passed):
            if own[name] != passed[name]:
                raise InvalidRequest(
                    f"the workspace's defaults have a key for another {name} than the one in your environment",
                    hint=f"unset {name}, or export a key with the same name as the default one",
                )

    def _require_configured_endpoint(self, env: Mapping[str, Any]) -> None:
        """Refuse to send a key to the public provider if the user's settings send it elsewhere."""
        for name, url in read_user_settings(self._layout).endpoints.items():
            if name not in env:
                raise InvalidRequest(
                    f"your settings for {self._agent} send the key to {mask_text(url)}, but OAH does not load them",
                    hint=f"export {name} with the address that the key is for",
                )

    def worker_secrets(self, session: documents.Session, data_dir: Path, *, program: str = "") -> dict[str, str]:
        """Return the secrets for the session's worker, and report unused settings. Raises InvalidRequest."""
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
        )
        settings = self._respect_selected_provider(session, settings)
        headers = self._find_headers(settings)
        has_key = any(is_key(name) and (name in self.exported or name in session["env"]) for name in self._names)
        notices = [f"using your stored login for {self._agent}"] if settings.login and not has_key else []
        print_once(data_dir, *notices, *settings.notices)
        names = (*_INHERITED, *(self._layout.env if self._layout else ()))
        inherited = {name: os.environ[name] for name in names if os.environ.get(name)}
        logins = {name: value for name, value in inherited.items() if name.upper() in _PROXIES and "@" in value}
        caller = Caller(
            session_id=session["id"],
            provider_env=list(self._names),
            exported=self._refer_to_keys() | {name: refer_to(name) for name in headers},
            env={**inherited, **{name: refer_to(name) for name in logins}},
            home_files={**settings.home_files, **read_git_identity(checkout)},
            home_links=settings.home_links,
            login=settings.login,
            rules=settings.rules,
            program=program,
        ).encode()
        if len(caller) > _MAX_VARIABLE_BYTES:
            raise InvalidRequest(f"the rules in {settings.source} exceed {_MAX_VARIABLE_BYTES} bytes")
        secrets = {SECRET_PREFIX + name: value for name, value in (self.exported | logins | headers).items()}
        return {CALLER_SECRET: caller, **secrets}

    def _respect_selected_provider(self, session: documents.Session, settings: UserSettings) -> UserSettings:
        """Refuse a session that would ignore the user's provider, unless it was given a key of its own.

        The API does not show whether a session's key is its own or was once exported, so that session gets no login.
        """
        selectors = self._layout.selectors if self._layout else ()
        received = {*session["env"], *settings.loaded_variables, *self._profile_variables}
        lost = find_lost_selection(selectors, {**os.environ, **settings.variables}, received)
        if lost is None:
            return settings
        keys = set(filter(is_key, self._names))
        finds_login = self._directory_variable in session["env"]
        if keys & session["env"].keys() and not keys & self.exported.keys() and not finds_login:
            return replace(settings, login={})
        source = "settings select" if lost in settings.variables else "environment selects"
        raise InvalidRequest(
            f"the prompt was not sent: your {source} a provider with {lost}, but this session would use another",
            hint=f"start a session with --env {lost}=1, the provider's other variables in --env and its key in "
            f"--secret; or with --env {lost}=0 to use the default provider",
        )

    def _find_headers(self, settings: UserSettings) -> dict[str, str]:
        """Return the variable with the user's headers. Those in settings for another address are left out."""
        if self._layout is None:
            return {}
        name = self._layout.headers
        exported = os.environ.get(self._layout.endpoint, "").rstrip("/")
        configured = settings.variables.get(self._layout.endpoint, exported).rstrip("/")
        variables = {**os.environ, **settings.variables} if configured == exported else os.environ
        return {name: variables[name]} if variables.get(name) else {}

    def variables(self) -> dict[str, str | None]:
        """Return the variables on which `worker_secrets` and the agent's program depend, with None for unset ones."""
        names = (*_PLACES, *_INHERITED, *self._names, *(self._layout.env if self._layout else ()))
        further = (self._layout.login_variable, self._layout.headers, *self._layout.selectors) if self._layout else ()
        return {name: os.environ.get(name) for name in (*names, *further) if name}

    def explain_key(self, session: documents.Session, *, private: bool) -> str | None:
        """Say how to give the agent a valid key, or return None if its profile names no variable for one."""
        names = [name for name in self._names if is_key(name)]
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
        return (
            f"this session does not get your environment; run `oah secret set {names[0]}`, "
            f"then start a new session with --secret {names[0]}"
        )

    def _refer_to_keys(self) -> dict[str, Any]:
        return {name: refer_to(name) if is_key(name) else value for name, value in self.exported.items()}


def has_settings_directory(session: documents.Session, layout: SettingsLayout) -> bool:
    """Return whether the session was given the program's directory, whose settings its agent then loads."""
    return layout.variable in session["env"] or _SETTINGS_DIRECTORY in session["metadata"]


def find_checkout(session: documents.Session) -> Path | None:
    """Return the user's directory in which the session works, or of which it has a worktree."""
    worktree = session.get("worktree")
    directory = worktree["repo"] if worktree else session.get("cwd")
    return Path(directory) if directory else None
