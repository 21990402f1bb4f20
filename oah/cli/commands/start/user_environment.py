"""Choose a session's environment, and read the variables, skills and MCP servers for an agent that runs as its user."""

import json
import os
import re
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from oah.cli.commands.start.caller_environment import find_checkout, has_settings_directory
from oah.cli.commands.start.user_settings import ALLOW_RULES, find_settings_directory
from oah.core.dialogue.launch import merge_config
from oah.core.dialogue.protocol.fields import Json, get_object, get_text
from oah.core.dialogue.user_configuration import (
    DividedSettings,
    divide_json_settings,
    divide_toml_settings,
    is_distrusted,
    remove_overridden,
    select_trust,
)
from oah.core.dialogue.user_extensions import (
    ServerList,
    has_own_permissions,
    list_json_servers,
    list_server_variables,
    list_toml_servers,
)
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.core.model.sessions.user_configuration import OwnPermissions, UserConfiguration
from oah.core.model.sessions.user_environment import EnvironmentChoice, EnvironmentMode, UserEnvironment
from oah.core.parsing.text import decode_text
from oah.core.policy.sessions.own_permissions import STORED_LEVEL
from oah.core.policy.sessions.user_environment import is_credential, parse_names, select_variables
from oah.errors import InvalidRequest
from oah.files.checkouts import is_checkout
from oah.runtime.credentials import credentials_path
from oah.runtime.project_data import find_shared_git_dir, projects_directory
lazy from oah.cli.commands.start.exec_options import ExecOptions
lazy from oah.core import documents
lazy from oah.core.dialogue.config.profile import Profile, build_provider_rules

_INHERITED_ENTRIES = ("env", "mcp_servers", "developer_instructions")
"""The entries of the user's settings files that are read here."""
_LINKED = {
    "permission_lists": ("*.md", "rules/[!.]*", "skills/[!.]*", "commands/[!.]*"),
    "prefix_rules": ("*.md", "skills/[!.]*", "prompts/[!.]*"),
}
"""The entries that extend a program, by the format of its settings. Any other directory of Markdown files does too."""
_NOT_LINKED = re.compile(
    r"agents|agent-memory|hooks|plugins|projects|plans|rules|tasks|teams|worktrees|.*(memories|sessions?|cache|te?mp).*"
)
"""Matches the directories of the user's agent configuration that are not linked into a session's home.

Their files can approve a tool call, or hold state that belongs to the session.
"""
_OWN_LINKS = ("plugins", "hooks.json")
_PROJECT_FILES: Mapping[str, tuple[tuple[str, Callable[[str], Any]], ...]] = {
    "permission_lists": (("settings.json", json.loads), ("settings.local.json", json.loads)),
    "prefix_rules": (("config.toml", tomllib.loads),),
}
_SUBAGENT_SUFFIXES = {"permission_lists": ".md", "prefix_rules": ".toml"}
_PROXY_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy")
"""The proxy variables, which every agent gets with any passwords in them."""
_SCREEN_VARIABLES = ("CI", "NO_COLOR", "FORCE_COLOR")
"""The environment variables that change what a program draws on its terminal screen."""
_CHECKOUT_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""The environment variables that would lead git from a worktree back to the user's checkout."""
_UNDECODED_BYTE = re.compile(r"[\ud800-\udfff]")


def needs_own_home(profile: Profile) -> bool:
    """Return whether the program would keep its conversation in the real home, and load the allow rules there."""
    return profile.user_settings is None and bool(profile.has_model or profile.provider_env)


def choose_environment(
    session: documents.Session, profile: Profile, options: ExecOptions, earlier: EnvironmentChoice | None
) -> EnvironmentChoice:
    """Apply the options to a session's `earlier` choice, or to the default for a new one. Raises InvalidRequest."""
    if earlier is None:
        is_local = profile.user_settings and find_checkout(session) and "HOME" not in session["env"]
        earlier = EnvironmentChoice(mode="automatic" if is_local and not _is_restricted(session) else "clean")
    mode = options.environment or earlier.mode
    if mode == "user" and (needs_own_home(profile) or session.get("repository")):
        subject = f"the agent '{profile.name}'" if needs_own_home(profile) else "a session with --repo"
        raise InvalidRequest(f"{subject} needs a home of its own", hint="pass variables with --env or --secret")
    if options.pass_env and _is_clean(mode, session):
        raise InvalidRequest(
            "--pass-env does not apply, because this agent has a clean environment",
            hint="add --environment user, or use --secret",
        )
    choice = replace(earlier, mode=mode, passed=tuple(sorted({*earlier.passed, *options.pass_env})))
    lasts = session.get("own_permissions") if earlier.is_owner_stored else session.get("permissions") == STORED_LEVEL
    return choice if lasts else replace(choice, owner="")


def find_own_obstacle(session: documents.Session, profile: Profile, choice: EnvironmentChoice) -> str | None:
    """Return why the session cannot use `--permissions own`, or None if it can."""
    if profile.options.own_permissions is None or profile.user_settings is None:
        return f"the agent '{profile.name}' does not support it"
    if _is_clean(choice.mode, session):
        return "the agent has a clean environment"
    if has_settings_directory(session, profile.user_settings):
        return f"the session has {profile.user_settings.variable}"
    return None


def _is_restricted(session: documents.Session) -> bool:
    return bool(os.environ.get("CI")) or session.get("allowed_hosts") is not None


def _is_clean(mode: EnvironmentMode, session: documents.Session) -> bool:
    return mode == "clean" or (mode == "automatic" and _is_restricted(session))


class UserEnvironmentReader:
    """Reads one session's environment, or with `is_child` that of its children.

    Attributes:
        notices: Sentences about what the agent does not get.
        configuration: The program's settings, if the profile can pass them.
        entries: The names of the settings that the agent gets.
    """

    def __init__(self, session: documents.Session, profile: Profile, *, is_child: bool = False) -> None:
        self.notices: list[str] = []
        self.configuration: UserConfiguration | None = None
        self.entries: set[str] = set()
        self._session = session
        self._profile = profile
        self._is_child = is_child

    def read(self, choice: EnvironmentChoice) -> UserEnvironment | None:
        """Return the user's environment, or None if this command leaves the agent in a clean one."""
        if _is_clean(choice.mode, self._session):
            return None
        self.entries = set(_INHERITED_ENTRIES)
        own = self._read_settings(choice.owner if self._session.get("own_permissions") else "")
        passed = {*choice.passed, *self._read_passed_names()}
        shell = self._drop_undecodable({**os.environ, **own.variables, "HOME": str(Path.home())})
        variables, withheld = select_variables(shell, excluded=set(self._list_excluded()), passed=passed)
        facts = [own.instructions, _describe_linked_instructions(own.links), self._report_shared_tools(variables)]
        if withheld:
            facts.append(self._report_withheld(withheld, variables))
        for server, fields in own.mcp_servers.items():
            needed = [name for name in list_server_variables(fields) if name in withheld]
            self.notices += [f"warning: your MCP server {server} needs --pass-env {name}" for name in needed]
        credentials = [name for name in sorted(passed) if is_credential(name, variables.get(name, ""))]
        return replace(
            own,
            is_explicit=choice.mode == "user",
            instructions="\n\n".join(filter(None, facts)),
            variables=variables,
            credentials=credentials,
            withheld=withheld,
            umask=read_umask(),
        )

    def distrusts_project(self) -> bool:
        """Return whether the user has told the program not to trust the project. That holds in any environment."""
        layout = self._profile.user_settings
        if layout is None or layout.format != "prefix_rules":
            return False
        config = self._parse(find_settings_directory(layout) / "config.toml", tomllib.loads)
        return is_distrusted(get_object(config, "projects"), self._list_projects()[::-1])

    def _read_passed_names(self) -> list[str]:
        path = _find_names_file()
        names, invalid = parse_names(self._read(path))
        self.notices += [f"warning: ignoring line {number} of {path}: expected a variable's name" for number in invalid]
        return names

    def _report_withheld(self, withheld: list[str], variables: Mapping[str, str]) -> str:
        """Add a notice for the user about the credentials that the agent lacks, and return a note for the model."""
        names = ", ".join(f"the credentials in {name}" if name in variables else name for name in withheld)
        remedy = f"pass one with --pass-env NAME, or always by listing it in {_find_names_file()}"
        agent = f"the lead, {self._profile.name}" if "delegate_to" in self._session else "the agent"
        self.notices.append(f"withholding {names} from {agent}; {remedy}")
        return (
            f"Your environment lacks the following, which the user's shell has: {names}. If a command needs one, "
            "do not switch to another server or look for the value. "
            "Ask the user to continue with `oah exec -c --pass-env NAME`."
        )

    def _report_shared_tools(self, variables: Mapping[str, str]) -> str:
        """Warn the user if a worktree session would run tools that are installed in the main checkout.

        Returns a matching warning for the model, or an empty text.
        """
        worktree = self._session.get("worktree")
        places = (variables.get("VIRTUAL_ENV", ""), *variables.get("PATH", "").split(os.pathsep))
        shared = next((each for each in places if worktree and Path(each).is_relative_to(worktree["repo"])), None)
        if self._is_child or shared is None or worktree is None or Path.home().is_relative_to(worktree["repo"]):
            return ""
        risk = f"{shared} belongs to the main checkout, so tests may run that checkout's code instead of the worktree's"
        self.notices.append(f"warning: {risk}; install the project in the worktree, or use --repo with --setup")
        return f"{risk}. Install the project in a new environment inside the worktree before you test."

    def _drop_undecodable(self, shell: dict[str, str]) -> dict[str, str]:
        """Leave out the variables that are not UTF-8, because a single one would keep the agent from starting."""
        dropped = sorted(name for name, value in shell.items() if _UNDECODED_BYTE.search(name + value))
        if dropped:
            self.notices.append(f"warning: not passing these variables, which are not UTF-8: {dropped!a}")
        return {name: value for name, value in shell.items() if name not in dropped}

    def _list_excluded(self) -> Iterator[str]:
        """Yield the names of the variables that the agent does not inherit from the user's shell.

        These include the provider variables, which are passed separately if they match the session's provider.
        """
        yield from (*self._session["env"], *self._profile.provider_env, *_PROXY_VARIABLES)
        yield from build_provider_rules(self._profile).routing_variables
        if layout := self._profile.user_settings:
            yield from (layout.variable, layout.login_variable, layout.headers)
        if self._profile.kind == "screen":
            yield from _SCREEN_VARIABLES
        if self._session.get("worktree") or self._is_child:
            yield from _CHECKOUT_VARIABLES

    def _read_settings(self, owner: str) -> UserEnvironment:
        layout = self._profile.user_settings
        if layout is None or has_settings_directory(self._session, layout):
            return UserEnvironment()
        root = find_settings_directory(layout)
        links = self._list_links(root, layout, trusts_subagents=bool(owner))
        if layout.format == "prefix_rules":
            config = self._parse(root / "config.toml", tomllib.loads)
            instructions = get_text(config, "developer_instructions")
            servers = self._take_servers(list_toml_servers(config), root / "config.toml")
            names = servers.keys() - self._session.get("mcp_servers", {}).keys()
            divided = divide_toml_settings(config, root=str(root), servers=names)
            self._configure(divided, layout, owner, projects=get_object(config, "projects"))
            return UserEnvironment(links=links, mcp_servers=servers, instructions=instructions)
        settings = self._parse(root / "settings.json", json.loads)
        project = next((os.path.realpath(each) for each in self._list_projects() if is_checkout(Path(each))), None)
        project = project or self._session["cwd"]
        divided = divide_json_settings(settings, root=str(root), project=project, endpoint=layout.endpoint)
        variables = get_object(settings, "env")
        state_file = f"{layout.directory}.json"
        state = self._parse(Path.home() / state_file, json.loads)
        self._configure(divided, layout, owner, projects=get_object(state, "projects"))
        return UserEnvironment(
            variables={name: _format_value(value) for name, value in variables.items() if value is not None},
            # A program that is given its directory looks for its state there, instead of in the session's home.
            links={**links, state_file: f"../{state_file}"},
            mcp_servers=self._take_servers(list_json_servers(state, self._list_projects()), Path.home() / state_file),
            instructions=self._read_local_instructions(layout),
        )

    def _configure(self, divided: DividedSettings, layout: SettingsLayout, owner: str, *, projects: Json) -> None:
        if "user_settings" not in self._profile.tables.get("acp", {}):
            return
        harmless = divided.harmless
        self.entries.update(harmless)
        if (checkout := find_checkout(self._session)) is not None:
            for name, parse in _PROJECT_FILES[layout.format]:
                harmless = remove_overridden(harmless, self._parse(checkout / layout.directory / name, parse))
        own = None
        if owner and self._profile.options.own_permissions is not None:
            permissions = (f"permissions.{name}" for name in get_object(divided.approving, "permissions"))
            self.entries.update(divided.approving, permissions, [ALLOW_RULES])
            rules = "\n".join(map(self._read, sorted(find_settings_directory(layout).glob(ALLOW_RULES))))
            own = OwnPermissions(
                actor=owner,
                settings=merge_config(divided.harmless, divided.approving),
                projects=select_trust(projects, self._list_projects()),
                mode=divided.mode,
                links=_list_own_links(layout),
                rules=rules,
            )
        self.configuration = UserConfiguration(settings=harmless, own=own)

    def _take_servers(self, servers: ServerList, source: Path) -> dict[str, dict[str, Any]]:
        for name in servers.invalid:
            self.notices.append(f"warning: not using the MCP server {name} in {source}, because its entry is invalid")
        return servers.valid

    def _read_local_instructions(self, layout: SettingsLayout) -> str:
        """Return the text of the instruction files that an agent would miss in a copy of the user's checkout.

        These are the files in the checkout's parent directories. A worktree also lacks the checkout's `.local.md` file,
        which git ignores.
        """
        worktree, checkout = self._session.get("worktree"), find_checkout(self._session)
        if checkout is None or not (worktree or self._is_child):
            return ""
        stem = layout.directory.lstrip(".").upper()
        # The program finds the files above its worktree itself.
        parents = [each for each in reversed(checkout.parents) if not projects_directory().is_relative_to(each)]
        files = [each / name for each in parents for name in (f"{stem}.md", f"{stem}.local.md")]
        files += [checkout / f"{stem}.local.md"] if worktree else []
        return "\n\n".join(filter(None, map(self._read, files)))

    def _list_projects(self) -> list[str]:
        """Return the paths under which the program may have stored this project's servers, the likeliest first."""
        directory = find_checkout(self._session)
        if directory is None:
            return []
        root = next((each for each in (directory, *directory.parents) if is_checkout(each)), directory)
        git_dir = find_shared_git_dir(root)  # All worktrees of a repository share its servers.
        return [str(git_dir.parent if git_dir.name == ".git" else git_dir), str(root), str(directory)]

    def _list_links(self, root: Path, layout: SettingsLayout, *, trusts_subagents: bool) -> dict[str, str]:
        paths = [*root.glob(pattern) for pattern in _LINKED[layout.format]]
        named = {pattern.partition("/")[0] for pattern in _LINKED[layout.format]}
        others = (
            each for each in root.glob("[!.]*") if each.name not in named and not _NOT_LINKED.fullmatch(each.name)
        )
        paths += [*directory.glob("*.md") for directory in others]
        subagents = _list_files(root / "agents", _SUBAGENT_SUFFIXES[layout.format])
        paths += [each for each in subagents if self._accept_subagent(each, is_trusted=trusts_subagents)]
        return {str(path.relative_to(root)): str(path) for path in sorted(paths)}

    def _accept_subagent(self, path: Path, *, is_trusted: bool) -> bool:
        try:
            definition = decode_text(path.read_bytes(), source=str(path))
        except (OSError, InvalidRequest) as error:
            self.notices.append(f"warning: not using the subagent {path}, which cannot be read: {error}")
            return False
        if has_own_permissions(definition, is_toml=path.suffix == ".toml"):
            if not is_trusted:  # Otherwise it is one of the links that go with the user's own permissions.
                self.notices.append(
                    f"not using the subagent {path}, because it may have permissions or hooks of its own"
                )
            return False
        return True

    def _parse(self, path: Path, parse: Callable[[str], Any]) -> dict[str, Any]:
        text = self._read(path)
        try:
            return dict(parse(text)) if text.strip() else {}
        except (ValueError, TypeError, RecursionError) as error:
            self.notices.append(f"warning: not using {path}, which cannot be parsed: {error}")
            return {}

    def _read(self, path: Path) -> str:
        try:
            return decode_text(path.read_bytes(), source=str(path))
        except FileNotFoundError, NotADirectoryError:
            return ""
        except (OSError, InvalidRequest) as error:
            self.notices.append(f"warning: not using {path}, which cannot be read: {error}")
            return ""


def _describe_linked_instructions(links: Mapping[str, str]) -> str:
    """Return a note that gives the model the real paths of the user's global instruction files.

    The agent program shows the model only the links in the session's home, which the model cannot edit.
    """
    paths = ", ".join(target for name, target in links.items() if name.endswith(".md") and "/" not in name)
    return paths and f"The user's global instructions are in {paths}. Read and edit them there, not through a link."


def _find_names_file() -> Path:
    return credentials_path().with_name("pass-env")


def _list_own_links(layout: SettingsLayout) -> dict[str, str]:
    """Return the user's configuration files to link for `--permissions own`. They can approve tool calls.

    The result maps each file's path within the settings directory to its full path.
    """
    root = find_settings_directory(layout)
    paths = [root / name for name in _OWN_LINKS if os.path.exists(root / name)]
    paths += _list_files(root / "agents", _SUBAGENT_SUFFIXES[layout.format])
    return {str(path.relative_to(root)): str(path) for path in paths}


def _list_files(directory: Path, suffix: str) -> Iterator[Path]:
    """Yield the files below a directory. Unlike `glob`, this enters linked directories, but each only once."""
    visited: set[str] = set()
    for parent, directories, files in os.walk(directory, followlinks=True):
        real = os.path.realpath(parent)
        if real in visited:
            directories.clear()
            continue
        visited.add(real)
        directories.sort()
        yield from (Path(parent, name) for name in sorted(files) if name.endswith(suffix))


def read_umask() -> int:
    """Return the umask of this command."""
    umask = os.umask(0o077)
    os.umask(umask)
    return umask


def _format_value(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)
