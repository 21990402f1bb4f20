"""Read a built-in profile, and complete a profile with the tables that it takes from a built-in one."""

import tomllib
from dataclasses import replace
from functools import cache
from importlib import resources
from typing import Any

from oah.core.dialogue import profiles as builtin
from oah.core.dialogue.config.options import ProviderKindTable
from oah.core.dialogue.config.profile import Profile, profile_from_table

_NOT_INHERITED = ("name", "recommended", "supersedes", "fallback", "fallback_permissions")


@cache
def list_builtin_names() -> tuple[str, ...]:
    """Return the names of the built-in profiles, in the order of their files."""
    files = sorted(entry.name for entry in resources.files(builtin).iterdir())
    return tuple(name.removesuffix(".toml") for name in files if name.endswith(".toml"))


@cache
def read_builtin_profile(name: str) -> Profile:
    """Return one of the profiles that `list_builtin_names` names."""
    return inherit_tables(profile_from_table(_decode_builtin(name), source=f"{name}.toml"))


def inherit_keys(table: dict[str, Any]) -> dict[str, Any]:
    """Complete a profile with the keys of the built-in profile that its top-level `like` names.

    The name and the keys that rank a program's profiles, such as `recommended`, are not inherited. Raises ValueError.
    """
    if "like" not in table:
        return table
    base = _read_builtin_table(table["like"], key="like")
    merged = {key: value for key, value in base.items() if key not in _NOT_INHERITED}
    for key, value in table.items():
        is_table = isinstance(value, dict) and isinstance(merged.get(key), dict)
        merged[key] = {**merged[key], **value} if is_table else value
    return merged


def inherit_tables(profile: Profile) -> Profile:
    """Add the settings of the built-in profiles that `signals.like` and `proxy.kinds_like` name. Raises ValueError."""
    return _inherit_provider_kinds(_inherit_signals(profile))


def _read_builtin_table(name: str, *, key: str) -> dict[str, Any]:
    if name not in list_builtin_names():
        raise ValueError(f"{key}: {name!r} is not a built-in profile")
    return _decode_builtin(name)


@cache
def _decode_builtin(name: str) -> dict[str, Any]:
    return inherit_keys(tomllib.loads((resources.files(builtin) / f"{name}.toml").read_text(encoding="utf-8")))


def _inherit_provider_kinds(profile: Profile) -> Profile:
    """Resolve `proxy.kinds_like`. Raises ValueError."""
    proxy = profile.proxy
    if proxy is None or not proxy.kinds_like:
        return profile
    tables = _read_builtin_table(proxy.kinds_like, key="proxy.kinds_like").get("proxy", {}).get("kinds")
    if not tables:
        raise ValueError(f"proxy.kinds_like: {proxy.kinds_like!r} declares no kinds of its own")
    kinds = (*proxy.kinds, *map(ProviderKindTable.model_validate, tables))
    return replace(profile, proxy=proxy.model_copy(update={"kinds": kinds}))


def _inherit_signals(profile: Profile) -> Profile:
    """Resolve `signals.like`. Raises ValueError."""
    own = profile.tables.get("signals", {})
    if "like" not in own:
        return profile
    base = _read_builtin_table(own["like"], key="signals.like")
    signals = {"root": base.get("resume", {}).get("root", ""), **base.get("signals", {}), **own}
    return replace(profile, tables={**profile.tables, "signals": signals})
