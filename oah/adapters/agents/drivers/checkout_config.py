"""Keep a program from loading the configuration in its checkout. No file of the checkout is changed."""

from pathlib import PurePath

from oah.adapters.agents.host.sandbox import file_server, session_roots
from oah.adapters.agents.host.sandbox.chosen_directories import ChosenDirectory
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.config.profile import Profile
from oah.core.dialogue.launch import Launch
from oah.core.model.sessions.project_config import NO_CONFIG
from oah.errors import AgentError

_MAX_SKILL_DIRECTORIES = 10_000


def ignore_checkout(launch: Launch, profile: Profile, files: SessionFiles) -> None:
    """Add the options to `launch` that make the program ignore its checkout's configuration.

    Does nothing if the session may load that configuration. Raises AgentError `option_unsupported` if the checkout has
    settings that the program cannot ignore.
    """
    spec = files.spec
    layout, options = profile.user_settings, profile.options
    if not spec.config_source.ignores_checkout:
        return
    start = PurePath(spec.start_directory)
    launch.add(options.ignore_project, data=_mark_untrusted(start))
    if layout is None:
        return
    own = [each / layout.directory for each in list_levels(files, start)]
    if options.ignore_project is None and any(files.reach(each.parent).file(each.name).exists() for each in own):
        raise AgentError(
            f"you have marked this project as untrusted, but the agent '{profile.name}' would load its settings",
            code="option_unsupported",
            hint="use the program's direct profile",
        )
    roots = [files.reach(each / "skills") for each in (*own, *(each.with_name(".agents") for each in own))]
    if options.ignore_skills is not None and (skills := _find_skills(roots)):
        launch.add(options.ignore_skills, data=[{"path": path, "enabled": False} for path in skills])
    if layout.variable in spec.env and spec.trusted_config != NO_CONFIG:
        launch.warnings.append(f"the trusted branch's settings and skills do not apply, because of {layout.variable}")


def _mark_untrusted(directory: PurePath) -> dict[str, dict[str, str]]:
    """Return settings entries that mark a directory and all its parents as untrusted.

    The parents are included because the program would still load the configuration of a trusted root.
    """
    paths = (directory, PurePath(session_roots.resolve(directory)))
    return {str(each): {"trust_level": "untrusted"} for path in paths for each in (path, *path.parents)}


def list_levels(files: SessionFiles, start: PurePath) -> list[PurePath]:
    """Return the directories from `start` up to the top of its checkout."""
    try:
        return list(map(PurePath, files.reach(start).call(file_server.list_checkout_levels)))
    except OSError as error:
        raise AgentError(f"cannot examine the checkout in {start}: {error.strerror}", code="spawn_failed") from error


def _find_skills(roots: list[ChosenDirectory]) -> list[str]:
    """Return the files of all skills. Raises AgentError if some may be missing, because the program would load them."""
    skills: set[str] = set()
    left = _MAX_SKILL_DIRECTORIES
    for root in roots:
        try:
            found, searched = root.call(file_server.find_in_subdirectories, "SKILL.md", left)
        except OSError as error:
            raise AgentError(f"cannot list the skills in {root.root}: {error.strerror}", code="spawn_failed") from error
        if unusual := next((path for path in found if path.encode(errors="replace").decode() != path), None):
            raise AgentError(
                f"OAH cannot turn off the skill {unusual!r}, because its path is not valid UTF-8",
                code="option_unsupported",
                hint="rename the directory whose name has another encoding",
            )
        skills.update(found)
        if not (left := left - searched):
            raise AgentError(
                f"OAH cannot turn off the checkout's skills, because {root.root} has too many directories",
                code="option_unsupported",
                hint=f"keep fewer than {_MAX_SKILL_DIRECTORIES:,} directories there",
            )
    return sorted(skills)
