"""Read the user's own agent settings and git identity, which an agent's separate home would hide."""

import os
import subprocess
import tomllib
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import resources
from pathlib import Path

from oah.cli.commands.start.provider_settings import parse_toml_provider
from oah.core.dialogue import profiles
from oah.core.dialogue.protocol.fields import get_object, get_text
from oah.core.dialogue.user_settings import (
    format_login_provider,
    parse_json_settings,
    parse_prefix_rules,
    parse_toml_endpoint,
    select_overridden,
)
from oah.core.model.providers.provider_rules import MODEL_VARIABLE
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.parsing.text import decode_text
from oah.errors import InvalidRequest
lazy from oah.adapters.git.user_config import format_config

_PROVIDER_ENTRIES = ("model_provider", "model_providers", "openai_base_url")
ALLOW_RULES = "rules/*.rules"
"""Stands for the allow rules among the inherited entries."""
_GIT_CONFIG = ".config/git/config"


@dataclass(frozen=True, slots=True, kw_only=True)
class UserSettings:
    """The part of a user's settings that a private server applies.

    Attributes:
        source: The file or directory with the settings.
        restricts: Whether the user has rules that deny or ask.
        rules: See `Caller`.
        home_files: See `Caller`.
        home_links: See `Caller`.
        login: See `Caller`. Empty if the user has no stored login.
        endpoints: The provider addresses in settings that the agent does not load, by variable.
        variables: The variables that the user's and the checkout's settings would give the program without OAH.
        loaded_variables: The names of those that the session's agent loads itself.
        provider_sources: See `ConfiguredProvider.sources`.
        provider_fault: See `ConfiguredProvider.fault`.
        notices: Sentences about the settings that are not used as they are.
    """

    source: str = ""
    restricts: bool = False
    rules: Mapping[str, object] = field(default_factory=dict)
    home_files: Mapping[str, str] = field(default_factory=dict)
    home_links: Mapping[str, str] = field(default_factory=dict)
    login: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    endpoints: Mapping[str, str] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    loaded_variables: frozenset[str] = frozenset()
    provider_sources: tuple[str, ...] = ()
    provider_fault: str = ""
    notices: tuple[str, ...] = ()


def find_settings_directory(layout: SettingsLayout) -> Path:
    """Return the configuration directory that the program would use without OAH."""
    return Path(os.environ.get(layout.variable) or Path.home() / layout.directory).absolute()


def read_user_settings(
    layout: SettingsLayout | None,
    *,
    loaded: Path | None = None,
    linked: Path | None = None,
    checkout: Path | None = None,
    level: str | None = None,
    in_worktree: bool = False,
    inherited: Collection[str] = (),
) -> UserSettings:
    """Read the settings that a profile's `user_settings` describes. Raises InvalidRequest if a file is unreadable.

    Args:
        layout: The profile's description, if it has one.
        loaded: The configuration directory that the session's agent loads itself, if any.
        linked: The configuration directory whose `links` the session's agent gets, if any.
        checkout: The user's checkout, if the session has one.
        level: The session's permission level.
        in_worktree: Whether the agent works in a worktree of the checkout.
        inherited: The entries that the agent gets because it runs as its user.
    """
    if layout is None:
        return UserSettings()
    root = loaded or linked or find_settings_directory(layout)
    if layout.format == "prefix_rules":
        settings = _read_prefix_rules(layout, root, inherited, loaded=bool(loaded), linked=bool(linked))
    else:
        settings = _read_permission_lists(layout, loaded, checkout, level, inherited, in_worktree=in_worktree)
    if loaded or not layout.login:
        return settings
    if linked:
        present = {name: str(root / name) if (root / name).exists() else "" for name in (*layout.links, layout.login)}
        return replace(settings, home_links={f"{layout.directory}/{name}": path for name, path in present.items()})
    return _add_login(settings, layout, root)


def _add_login(settings: UserSettings, layout: SettingsLayout, root: Path) -> UserSettings:
    """Add to `settings` the variables or home files with which the agent can use the user's stored login.

    The result also names the files to remove from the agent's home if it does not get that login.
    """
    link, config = f"{layout.directory}/{layout.login}", f"{layout.directory}/config.toml"
    if layout.login_variable:
        login = {"env": {layout.login_variable: os.environ.get(layout.login_variable) or str(root)}}
        found = Path(login["env"][layout.login_variable], layout.login).is_file()
        is_for_gateway = any(
            os.environ.get(name, "").rstrip("/") != url.rstrip("/") for name, url in settings.endpoints.items()
        )
        return replace(settings, login=login if found and not is_for_gateway else {})
    url = parse_toml_endpoint(_read(root / "config.toml")) or os.environ.get(layout.endpoint)
    login = {
        "home_links": {link: str(root / layout.login)},
        "home_files": {config: format_login_provider(url) if url else ""},
    }
    return replace(
        settings,
        home_files={**settings.home_files, config: ""},
        home_links={link: ""},
        login=login if (root / layout.login).is_file() else {},
    )


def describe_unapplied_rules(agent: str) -> str | None:
    """Return a warning if the user has rules for a built-in agent, since a running server applies none of them."""
    layout = _read_builtin_layout(agent.removesuffix("-headless"))
    if layout is None:
        return None
    with suppress(InvalidRequest):  # An unreadable file may have rules.
        if not read_user_settings(layout).restricts:
            return None
    return (
        f"the worker of this session does not apply your rules in {find_settings_directory(layout)}; "
        "give the workspace its own with `oah workspace update --answers`"
    )


def _read_builtin_layout(agent: str) -> SettingsLayout | None:
    """Read one table of a built-in profile. Loading and validating the profile would slow down every prompt."""
    file = resources.files(profiles) / f"{agent}.toml"
    profile = tomllib.loads(file.read_text(encoding="utf-8")) if file.is_file() else {}
    if "user_settings" in profile:
        return SettingsLayout(**profile["user_settings"])
    return _read_builtin_layout(profile["like"]) if "like" in profile else None


def _read_permission_lists(
    layout: SettingsLayout,
    loaded: Path | None,
    checkout: Path | None,
    level: str | None,
    inherited: Collection[str],
    *,
    in_worktree: bool,
) -> UserSettings:
    path = (loaded or find_settings_directory(layout)) / "settings.json"
    parse = partial(parse_json_settings, home=str(Path.home()), endpoint=layout.endpoint)
    user = parse(_read(path), source=str(path), root=str(path.parent))
    # The agent loads a project's files too, but resolves `~` differently. A worktree lacks the untracked one.
    files = [checkout / layout.directory / f"settings{end}.json" for end in ("", ".local")] if checkout else []
    project = [parse(_read(file), source=str(file), root=str(checkout)) for file in files]
    read_by_agent = [user] if loaded else []
    read_by_agent += [] if in_worktree else project  # A worktree may lack either file, or have an older version.
    overridden, blocks = select_overridden(user.allow if loaded else [], level, str(checkout) if checkout else None)
    rules: dict[str, object] = {
        "deny": [*each.deny for each in (user, *project)],
        "ask": [*each.ask for each in (user, *project)] + overridden,
        "blockReadsOutsideWorkingDirectories": blocks,
        "defaultMode": "default" if user.default_mode not in ("", "auto") else None,
    }
    if loaded:
        unused = ["permissions.allow"] if overridden or blocks else []
    else:
        unused = [each for each in user.other if each not in inherited]
    notices = [f"not using these settings in {path}: {', '.join(unused)}"] if unused else []
    if blocks:
        notices.append(f"{path} allows reading anywhere, so OAH refuses reads outside the working directory")
    return UserSettings(
        source=str(path),
        restricts=bool(user.deny or user.ask),
        rules={name: value for name, value in rules.items() if value},
        endpoints={layout.endpoint: user.endpoint} if user.endpoint and not loaded else {},
        variables={name: value for each in (user, *project) for name, value in each.env.items()},
        loaded_variables=frozenset(name for each in read_by_agent for name in each.env),
        notices=tuple(notices),
    )


def _read_prefix_rules(
    layout: SettingsLayout, root: Path, inherited: Collection[str], *, loaded: bool, linked: bool
) -> UserSettings:
    files = [parse_prefix_rules(_read(path), source=str(path)) for path in _list_rules(root / "rules")]
    restricting, allows = "".join(each.restricting for each in files), any(each.allows for each in files)
    if loaded:
        notice = f"with {layout.variable}, the commands that {root}/rules allows always run without a question"
        return UserSettings(source=str(root / "rules"), notices=(notice,) if allows else ())
    path = root / "config.toml"
    config = "" if linked else _read(path)
    provider = parse_toml_provider(config, layout, os.environ)
    used = set(_PROVIDER_ENTRIES if provider.variables else ())
    if MODEL_VARIABLE in provider.variables:
        used.add("model")
    unused = [f"the allow rules in {root}/rules"] if allows and ALLOW_RULES not in inherited else []
    if entries := _list_unused(config, inherited, used):
        unused.append(f"these settings in {path}: {', '.join(entries)}")
    return UserSettings(
        source=str(root / "rules"),
        restricts=bool(restricting),
        home_files={f"{layout.directory}/rules/user.rules": restricting},
        variables=provider.variables,
        provider_sources=provider.sources,
        provider_fault=provider.fault,
        notices=(f"not using {' or '.join(unused)}",) if unused else (),
    )


def _list_unused(text: str, inherited: Collection[str], of_provider: Collection[str]) -> list[str]:
    """Return the names of the entries in a `config.toml` that have no effect on the agent.

    `inherited` names the entries that the agent gets. `of_provider` names those that OAH has used to configure the
    provider. The result is `["all"]` if the text is not valid TOML.
    """
    try:
        config = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return ["all"]
    name = get_text(config, "profile")
    profile = get_object(config, "profiles", name)
    used = {*inherited, *of_provider, *(("profile", "profiles") if profile else ())}
    from_profile = used - {"mcp_servers", "developer_instructions"}
    return [
        *(each for each in config if each not in used),
        *(f"profiles.{name}.{each}" for each in profile if each not in from_profile),
    ]


def _list_rules(directory: Path) -> list[Path]:
    try:
        return sorted(path for path in directory.iterdir() if path.suffix == ".rules")
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError as error:
        raise _describe_unreadable(directory, error) from None


def _read(path: Path) -> str:
    """Return a file's text, or an empty one if nothing has that name."""
    try:
        return decode_text(path.read_bytes(), source=str(path))
    except OSError as error:
        if isinstance(error, FileNotFoundError | NotADirectoryError) and not path.is_symlink():
            return ""
        raise _describe_unreadable(path, error) from None


def _describe_unreadable(path: Path, error: OSError) -> InvalidRequest:
    return InvalidRequest(f"cannot read {path}: {error.strerror}", hint="its deny rules would not apply")


def read_git_identity(directory: Path | None) -> dict[str, str]:
    """Return a home file with the user's global name and address. A repository's own identity still overrides it."""
    command = ("git", "config", "-z", "--show-scope", "--get-regexp", r"^user\.(name|email)$")
    identity = {}
    with suppress(OSError, subprocess.TimeoutExpired):
        done = subprocess.run(command, cwd=directory, capture_output=True, timeout=30, check=False)
        fields = os.fsdecode(done.stdout).split("\0")
        for scope, entry in zip(fields[::2], fields[1::2], strict=False):
            name, _, value = entry.partition("\n")
            if scope in ("system", "global"):
                identity[name] = value
    return {_GIT_CONFIG: os.fsdecode(format_config(identity))}
