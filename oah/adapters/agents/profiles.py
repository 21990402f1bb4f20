"""Load profiles, the TOML files that describe how to drive each agent program.

A profile in `agents.d/*.toml` replaces the built-in profile of the same name.
"""

import logging
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.profile_inheritance import (
    inherit_keys,
    inherit_tables,
    list_builtin_names,
    read_builtin_profile,
)
from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.profile import Kind, Profile, derive_headless_profile, profile_from_table
from oah.core.parsing.names import normalize_name
from oah.core.parsing.text import decode_text
from oah.core.parsing.toml_file import read_toml
from oah.core.parsing.values import parse_duration
from oah.core.policy.runs.answer_schema import normalize_answer_rule, parse_answer_rules
from oah.errors import InvalidRequest
from oah.files.checkouts import INSIDE, list_tracked
lazy from oah.core.dialogue.config.screen_profile import parse_screen_profile

log = logging.getLogger(__name__)

_DECLARED_NAME = re.compile(rb"""^[^\w#\n]*name\s*=\s*["']([\w.-]+)""", re.MULTILINE | re.IGNORECASE)
_TABLES_WITH_OPTIONS = ("retry", "recovery", "home", "hooks")
_CHOICE_KEYS = ("kind", "strategy", "mode")


@dataclass(slots=True)
class ProfileCatalogue:
    """The usable profiles by name, and the problems found while loading them."""

    profiles: dict[str, Profile] = field(default_factory=dict)
    invalid: dict[str, str] = field(default_factory=dict)
    """The error of each invalid profile, by name."""
    warnings: list[str] = field(default_factory=list)


def load_profiles(*directories: Path) -> dict[str, Profile]:
    """Return the usable profiles by name, and log a warning for each file that is skipped."""
    catalogue = read_catalogue(*directories)
    for warning in catalogue.warnings:
        log.warning("%s", warning)
    return catalogue.profiles


def read_catalogue(*directories: Path) -> ProfileCatalogue:
    """Read all profiles, including their headless variants.

    An invalid file also disables the built-in profile that it was meant to replace. Otherwise, the agent would run
    without the file's hooks and permission rules.
    """
    catalogue = ProfileCatalogue({profile.name: profile for profile in map(read_builtin_profile, list_builtin_names())})
    for directory in directories:
        for path in sorted(directory.glob("*.toml")):
            if _came_with_checkout(path):
                catalogue.warnings.append(f"{path} is not loaded, because git tracks it")
            else:
                _add_file(catalogue, path)
    for profile in list(catalogue.profiles.values()):
        variant = derive_headless_profile(profile)
        if variant is not None and variant.name not in catalogue.invalid:
            catalogue.profiles.setdefault(variant.name, variant)
    return catalogue


def read_profile(path: Path) -> Profile:
    """Read and validate a user's profile. Its name defaults to the file's name.

    Raises:
        InvalidRequest: With code `invalid_profile`, naming the file.
    """
    source = str(path)
    try:
        text = decode_text(path.read_bytes(), source="the file")
        table = inherit_keys(_normalize(read_toml("the file", text).data))
        profile = inherit_tables(profile_from_table({"name": path.stem.lower(), **table}, source=source))
        derive_headless_profile(profile)
        # A worker compiles the rules of all profiles when it starts, and an error at that point would stop it.
        parse_answer_rules(profile.answers, compile_re2, source=profile.name)
        compile_signal_rules(profile)
        if profile.kind in (Kind.SCREEN, Kind.HEADLESS):
            parse_screen_profile(profile.tables, compile_re2, source=source)
    except (InvalidRequest, OSError, ValueError, TypeError, OverflowError, RecursionError) as error:
        prefix = f"profile {source}: "
        message = prefix + str(error).removeprefix(prefix)
        if isinstance(error, InvalidRequest) and error.hint:  # A list of profiles shows only the message.
            message += f"; {error.hint}"
        raise InvalidRequest(message, code="invalid_profile") from None
    return profile


def describe_name_clash(profile: Profile, others: dict[str, Profile]) -> str | None:
    """Return a warning if `profile` has the name of one of `others`, but its file is named differently.

    This usually means that a user copied a profile's file and did not change the `name` in it. The copy then replaces
    the original agent instead of adding a new one.
    """
    stem = Path(profile.source).stem.lower()
    if profile.name == stem or profile.name not in others:
        return None
    return (
        f"{profile.source} replaces the agent '{profile.name}'; to add a new agent, set name = \"{stem}\" in the file"
    )


def _came_with_checkout(path: Path) -> bool:
    """Return whether git tracks a profile in a project's `.oah`. Its hooks would run outside the sandbox."""
    files = {path, path.parent.resolve() / path.name}
    tracked = (each for file in files if file.parent.parent.name == INSIDE for each in list_tracked(file.parent.parent))
    return any(file.is_relative_to(each) for each in tracked for file in files)


def _add_file(catalogue: ProfileCatalogue, path: Path) -> None:
    try:
        profile = read_profile(path)
    except InvalidRequest as error:
        name = _find_intended_name(path)
        catalogue.profiles.pop(name, None)
        catalogue.invalid[name] = error.message
        catalogue.warnings.append(f"agent '{name}' is disabled: {error.message}")
        return
    if warning := describe_name_clash(profile, catalogue.profiles):
        catalogue.warnings.append(warning)
    catalogue.profiles[profile.name] = profile
    catalogue.invalid.pop(profile.name, None)


def _find_intended_name(path: Path) -> str:
    """Find the top-level `name` in a file that may be neither valid text nor valid TOML."""
    try:
        declared = _DECLARED_NAME.search(path.read_bytes().replace(b"\0", b"").partition(b"\n[")[0])
    except OSError:
        declared = None
    return (declared[1].decode() if declared else path.stem).lower()


def _normalize(table: Any) -> Any:
    """Fold the spelling of keys and choices, and parse durations. Tables with user-defined keys stay as they are."""
    if not isinstance(table, dict):
        return [_normalize(each) for each in table] if isinstance(table, list) else table
    return {(name := normalize_name(key)): _normalize_value(name, value) for key, value in table.items()}


def _normalize_value(name: str, value: Any) -> Any:
    if name == "answers" and isinstance(value, list):
        return [normalize_answer_rule(rule) for rule in value]
    if not isinstance(value, str):
        return _normalize(value) if name in _TABLES_WITH_OPTIONS else value
    if name.endswith("_seconds"):
        try:
            return parse_duration(value)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    return normalize_name(value) if name in _CHOICE_KEYS else value
