"""Give agents and diffs the parts of the worker user's git configuration that decide what `git status` shows."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.files.confined import ConfinedFile, Tree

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
_URL_RULES = ".gitconfig-oah-urls"
_GITCONFIG = b"[include]\n\tpath = ~/.gitconfig-oah\n" + _FALLBACK_IDENTITY


@dataclass(frozen=True, slots=True)
class UserGitConfig:
    """The user's global ignore rules, and the settings for line endings and LFS."""

    ignore_rules: bytes
    settings: dict[str, str]


def read_user_config(search_path: str, cwd: Path) -> UserGitConfig:
    """Read the system and global configuration as it applies in `cwd`.

    The repository's own values are skipped, because an agent could point them at the worker's files.
    """
    command = ("git", "config", "-z", "--show-scope", "--get-regexp", r"^core\.(excludesfile|autocrlf|eol)$")
    settings = {}
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        done = subprocess.run(command, cwd=cwd, capture_output=True, timeout=30, check=False)
        fields = os.fsdecode(done.stdout).split("\0")
        for scope, entry in zip(fields[::2], fields[1::2], strict=False):
            name, _, value = entry.partition("\n")
            if scope in ("system", "global"):
                settings[name] = value
    default = os.path.join(os.environ.get("XDG_CONFIG_HOME") or "~/.config", "git/ignore")
    rules = b""
    with contextlib.suppress(OSError):
        rules = Path(os.path.expanduser(settings.pop("core.excludesfile", default))).read_bytes()
    return UserGitConfig(rules, settings | (LFS_FILTER if shutil.which("git-lfs", path=search_path) else {}))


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
