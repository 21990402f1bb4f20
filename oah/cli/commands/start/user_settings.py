"""Read the user's own agent settings and git identity, which an agent's separate home would hide."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from oah.core.dialogue.user_settings import (
    parse_claude_settings,
    parse_codex_endpoint,
    parse_codex_rules,
    select_overridden,
)
from oah.core.parsing.text import decode_text
from oah.errors import InvalidRequest

DIRECTORY_VARIABLES = {"claude-code": "CLAUDE_CONFIG_DIR", "codex": "CODEX_HOME"}
"""The variable that makes each program load a configuration directory."""
_CODEX_RULES = ".codex/rules/user.rules"
_GIT_CONFIG = ".config/git/config"


@dataclass(frozen=True, slots=True, kw_only=True)
class UserSettings:
    """The part of a user's settings that a private server applies.

    Attributes:
        source: The file or directory with the settings.
        restricts: Whether the user has rules that deny or ask.
        rules: See `Caller`.
        home_files: See `Caller`.
        endpoints: The provider addresses in settings that the agent does not load, by variable.
        notices: Sentences about the settings that are not used as they are.
    """

    source: str = ""
    restricts: bool = False
    rules: Mapping[str, object] = field(default_factory=dict)
    home_files: Mapping[str, str] = field(default_factory=dict)
    endpoints: Mapping[str, str] = field(default_factory=dict)
    notices: tuple[str, ...] = ()


def find_settings_directory(program: str) -> Path:
    """Return the configuration directory that the program would use without OAH."""
    default = Path.home() / (".codex" if program == "codex" else ".claude")
    return Path(os.environ.get(DIRECTORY_VARIABLES[program]) or default).absolute()


def read_user_settings(
    program: str, *, loaded: Path | None = None, directory: Path | None = None, level: str | None = None
) -> UserSettings:
    """Read the settings that a profile's `user_settings` names. Raises InvalidRequest if a file is unreadable.

    Args:
        program: `claude-code`, `codex`, or empty for none.
        loaded: The configuration directory that the session's agent loads itself, if any.
        directory: The user's checkout, if the session has one.
        level: The session's permission level.
    """
    if program == "claude-code":
        return _read_claude(loaded, directory, level)
    return _read_codex(loaded) if program == "codex" else UserSettings()


def describe_unapplied_rules() -> dict[str, str]:
    """Return a warning for each program for which the user has rules, since a running server applies none of them."""
    warnings = {}
    for program in DIRECTORY_VARIABLES:
        try:
            if not read_user_settings(program).restricts:
                continue
        except InvalidRequest:
            pass  # An unreadable file may have rules.
        warnings[program] = (
            f"a running server does not apply your rules in {find_settings_directory(program)}; "
            "give the workspace its own with `oah workspace update --answers`"
        )
    return warnings


def _read_claude(loaded: Path | None, directory: Path | None, level: str | None) -> UserSettings:
    home = Path.home()
    path = (loaded or find_settings_directory("claude-code")) / "settings.json"
    user = parse_claude_settings(_read(path), source=str(path), home=str(home), root=str(path.parent))
    # The agent loads a project's files too, but resolves `~` differently. A worktree lacks the untracked one.
    project = [
        parse_claude_settings(_read(each), source=str(each), home=str(home), root=str(directory))
        for each in ([directory / ".claude" / f"settings{end}.json" for end in ("", ".local")] if directory else ())
    ]
    overridden = select_overridden(user.allow, level) if loaded else []
    rules: dict[str, object] = {
        "deny": [rule for each in (user, *project) for rule in each.deny],
        "ask": [rule for each in (user, *project) for rule in each.ask] + overridden,
        "defaultMode": "default" if user.default_mode not in ("", "auto") else None,
    }
    unused = ["permissions.allow"] * bool(overridden) if loaded else user.other
    return UserSettings(
        source=str(path),
        restricts=bool(user.deny or user.ask),
        rules={name: value for name, value in rules.items() if value},
        endpoints={"ANTHROPIC_BASE_URL": user.endpoint} if user.endpoint and not loaded else {},
        notices=(f"not using these settings in {path}: {', '.join(unused)}",) if unused else (),
    )


def _read_codex(loaded: Path | None) -> UserSettings:
    root = loaded or find_settings_directory("codex")
    files = [parse_codex_rules(_read(path), source=str(path)) for path in _list_rules(root / "rules")]
    restricting, allows = "".join(each.restricting for each in files), any(each.allows for each in files)
    if loaded:
        notice = f"with CODEX_HOME, the commands that {root}/rules allows run without a question at any --permissions"
        return UserSettings(source=str(root / "rules"), notices=(notice,) if allows else ())
    config = _read(path := root / "config.toml")
    endpoint = parse_codex_endpoint(config)
    unused = [str(path)] * bool(config.strip()) + [f"the allow rules in {root}/rules"] * allows
    return UserSettings(
        source=str(root / "rules"),
        restricts=bool(restricting),
        home_files={_CODEX_RULES: restricting},
        endpoints={"OPENAI_BASE_URL": endpoint} if endpoint else {},
        notices=(f"not using {' or '.join(unused)}",) if unused else (),
    )


def _list_rules(directory: Path) -> list[Path]:
    try:
        return sorted(path for path in directory.iterdir() if path.suffix == ".rules")
    except (FileNotFoundError, NotADirectoryError):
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
    from oah.adapters.git.user_config import format_config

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
