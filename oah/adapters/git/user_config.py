"""Give agents and diffs the parts of the worker user's git configuration that decide what `git status` shows."""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.command import copy_environment
lazy from oah.adapters.homes.workdir.agent_user import AgentUser
lazy from oah.files.confined import ConfinedFile, Tree

LFS_FILTER = {
    "filter.lfs.process": "git-lfs filter-process",
    "filter.lfs.clean": "git-lfs clean -- %f",
    "filter.lfs.smudge": "git-lfs smudge -- %f",
    "filter.lfs.required": "true",
}
# Release 0.2.0 wrote only this part. Any other source of an identity takes precedence.
_FALLBACK_IDENTITY = b"""\
[user]
\tname = OAH agent
\temail = agent@oah.invalid
[include]
\tpath = /etc/gitconfig
\tpath = ~/.config/git/config
"""
_NAMES = r"^(core\.(excludesfile|autocrlf|eol)|includeif\..*\.path)$"
_MAX_INCLUDE_DEPTH = 3
_TEST_CONDITION = """
file=$(mktemp) || exit
trap 'rm -f "$file"' EXIT
echo '[oah] holds' > "$file"
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="includeIf.$1.path" GIT_CONFIG_VALUE_0="$file"
git -c 'safe.directory=*' config --bool oah.holds
"""
type RunInCheckout = Callable[[tuple[str, ...]], bytes]
"""Runs a command in a session's checkout and sandbox, and returns its output. Raises OSError."""
_URL_RULES = ".gitconfig-oah-urls"
_GITCONFIG = b"[include]\n\tpath = ~/.gitconfig-oah\n" + _FALLBACK_IDENTITY


@dataclass(frozen=True, slots=True)
class UserGitConfig:
    """The user's global ignore rules, and the settings for line endings and LFS."""

    ignore_rules: bytes
    settings: dict[str, str]


def read_user_config(search_path: str, run_in_checkout: RunInCheckout | None = None) -> UserGitConfig:
    """Read the system and global configuration.

    The worker reads it outside any repository, because an agent could point a repository's own at the worker's files.
    `run_in_checkout` is used only to test the condition of an `includeIf` that has one of the settings.
    """
    settings = {}
    for conditions, name, value in _list_settings((), ()):
        if all(run_in_checkout is not None and _holds(each, run_in_checkout) for each in conditions):
            settings[name] = value
    default = os.path.join(os.environ.get("XDG_CONFIG_HOME") or "~/.config", "git/ignore")
    rules = b""
    with contextlib.suppress(OSError):
        rules = Path(os.path.expanduser(settings.pop("core.excludesfile", default))).read_bytes()
    return UserGitConfig(rules, settings | (LFS_FILTER if shutil.which("git-lfs", path=search_path) else {}))


def _list_settings(source: tuple[str, ...], conditions: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str, str]]:
    """Yield the conditions, name and value of each setting in order. `source` has the options that select a file."""
    command = ("git", "config", *source, "--includes", "-z", "--show-origin", "--get-regexp", _NAMES)
    env = copy_environment() | {"GIT_DIR": os.devnull}
    try:
        output = subprocess.run(command, cwd="/", env=env, capture_output=True, timeout=30, check=False).stdout
    except OSError, subprocess.TimeoutExpired:
        return
    fields = os.fsdecode(output).split("\0")
    for origin, entry in zip(fields[::2], fields[1::2], strict=False):
        name, _, value = entry.partition("\n")
        if not origin.startswith("file:"):
            continue
        if name.startswith("core."):
            yield conditions, name, value
        elif len(conditions) < _MAX_INCLUDE_DEPTH:
            directory = os.path.dirname(origin.removeprefix("file:"))
            condition = _anchor(name.removeprefix("includeif.").removesuffix(".path"), directory)
            path = os.path.join(directory, os.path.expanduser(value))
            yield from _list_settings(("--file", path), (*conditions, condition))


def _anchor(condition: str, directory: str) -> str:
    """Return a condition with an absolute path, because the sandbox has neither the user's home nor its files."""
    kind, _, pattern = condition.partition(":")
    start, _, rest = pattern.partition("/")
    if not (kind.startswith("gitdir") and start in ("~", ".")):
        return condition
    return f"{kind}:{os.path.realpath(directory if start == '.' else os.path.expanduser(start))}/{rest}"


def _holds(condition: str, run_in_checkout: RunInCheckout) -> bool:
    try:
        return run_in_checkout(("/bin/sh", "-c", _TEST_CONDITION, "test", condition)) == b"true\n"
    except OSError:
        return False


def format_config(settings: dict[str, str]) -> bytes:
    """Format settings as a git configuration file."""
    entries = ((*name.rpartition("."), json.dumps(value, ensure_ascii=False)) for name, value in settings.items())
    return os.fsencode("".join(f"[{section}]\n\t{key} = {value}\n" for section, _, key, value in entries))


def write_url_rules(home: Path, rules: bytes, user: AgentUser) -> None:
    """Write the git rules that redirect repository URLs to a session's local copies.

    Empty `rules` delete the file. The next `configure_home` includes the file in the session's git configuration.
    """
    file = Tree(home, (user.uid, user.gid)).file(_URL_RULES)
    with contextlib.suppress(OSError):
        if rules:
            user.make_directory(home)
            _update(file, rules)
        else:
            file.remove()


def configure_home(home: Path, config: UserGitConfig, user: AgentUser) -> None:
    """Write the configuration into a session's home, with a fallback identity. The agent's own settings are kept."""
    tree = Tree(home, (user.uid, user.gid))
    settings = dict(config.settings)
    if user.uid is not None:  # The repository and its submodules may belong to the worker's user.
        settings["safe.directory"] = "*"
    with contextlib.suppress(OSError):
        user.make_directory(home)
        if config.ignore_rules:
            settings["core.excludesFile"] = "~/.gitignore-oah"
            _update(tree.file(".gitignore-oah"), config.ignore_rules)
        if tree.file(_URL_RULES).exists():
            settings["include.path"] = f"~/{_URL_RULES}"
        _update(tree.file(".gitconfig-oah"), format_config(settings))
        own = tree.file(".gitconfig")
        # A write that was interrupted leaves the file empty.
        if not own.measure() or _has_content(own, _FALLBACK_IDENTITY):
            own.replace(_GITCONFIG)


def _has_content(file: ConfinedFile, content: bytes) -> bool:
    with contextlib.suppress(OSError), file.open() as opened:
        return opened.read(len(content) + 1) == content
    return False


def _update(file: ConfinedFile, content: bytes) -> None:
    if not _has_content(file, content):
        file.replace(content)
