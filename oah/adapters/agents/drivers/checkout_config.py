"""Keep a program from loading the configuration in its checkout. No file of the checkout is changed."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.launch import Launch
from oah.core.model.sessions.project_config import NO_CONFIG
from oah.errors import AgentError
from oah.files.checkouts import is_checkout
from oah.ports.agent import AgentSpec

_MAX_SKILL_DIRECTORIES = 10_000


def ignore_checkout(launch: Launch, profile: Profile, spec: AgentSpec) -> None:
    """Add what the session's source of configuration needs. Raises AgentError `option_unsupported`."""
    layout, options = profile.user_settings, profile.options
    if not spec.config_source.ignores_checkout:
        return
    start = Path(spec.start_directory)
    launch.add(options.ignore_project, data=_mark_untrusted(start))
    if layout is None:
        return
    own = [each / layout.directory for each in _list_levels(start)]
    if options.ignore_project is None and any(map(os.path.lexists, own)):
        raise AgentError(
            f"you have marked this project as untrusted, but the agent '{profile.name}' would load its settings",
            code="option_unsupported",
            hint="use the program's direct profile",
        )
    roots = [each / "skills" for each in (*own, *(each.with_name(".agents") for each in own))]
    if options.ignore_skills is not None and (skills := _find_skills(roots, launch)):
        launch.add(options.ignore_skills, data=[{"path": path, "enabled": False} for path in skills])
    if layout.variable in spec.env and spec.trusted_config != NO_CONFIG:
        launch.warnings.append(f"the trusted branch's settings and skills do not apply, because of {layout.variable}")


def _mark_untrusted(directory: Path) -> dict[str, dict[str, str]]:
    """Return trust entries for a directory and all above it, because a trusted root would still be loaded."""
    paths = (directory, Path(os.path.realpath(directory)))
    return {str(each): {"trust_level": "untrusted"} for path in paths for each in (path, *path.parents)}


def _list_levels(start: Path) -> list[Path]:
    """Return the directories from `start` up to the top of its checkout."""
    top = next((each for each in (start, *start.parents) if is_checkout(each)), start)
    return [each for each in (start, *start.parents) if each.is_relative_to(top)]


def _find_skills(roots: list[Path], launch: Launch) -> list[str]:
    directories = list(islice(_walk(roots), _MAX_SKILL_DIRECTORIES))
    if len(directories) == _MAX_SKILL_DIRECTORIES:
        launch.warnings.append("the checkout has too many directories of skills, so the agent may load some of them")
    files = (os.path.join(each, "SKILL.md") for each in directories)
    return sorted({path for each in files if os.path.isfile(each) and (path := os.path.realpath(each)).isprintable()})


def _walk(roots: list[Path]) -> Iterator[str]:
    """Yield the directories below the roots, including linked ones, each once."""
    visited: set[str] = set()
    for root in roots:
        for parent, directories, _ in os.walk(root, followlinks=True):
            if (real := os.path.realpath(parent)) in visited:
                directories.clear()
            else:
                visited.add(real)
                yield real
