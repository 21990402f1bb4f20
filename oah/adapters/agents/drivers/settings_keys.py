"""Stop an agent program from sending an API key from its own settings when its session uses OAH's proxy."""

import json
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import PurePath

from oah.adapters.agents.host.sandbox import file_server
from oah.adapters.agents.session_files import SessionFiles
from oah.core.dialogue.config.profile import Profile, build_provider_rules
from oah.core.dialogue.launch import Launch
from oah.core.dialogue.protocol.fields import Json, get_object
from oah.core.policy.providers.resolution import resolve_provider
from oah.files.confined import ConfinedFile

_MAX_SETTINGS_BYTES = 4 * 1024 * 1024


def isolate_from_settings(launch: Launch, profile: Profile, files: SessionFiles) -> None:
    """Make the program ignore the provider variables in its settings files, if those may contain an API key.

    A session that uses OAH's proxy gives the program a placeholder key. A key in a settings file would override that
    placeholder, and could reach a provider that it is not meant for. This function then adds the profile's
    `proxy.isolate` to `launch`, with a warning that names the other variables that no longer apply.

    The profile's `proxy.pin` cannot override the key instead, because that would put the placeholder on a command line.
    """
    spec = files.spec
    if spec.proxy_url is None or profile.proxy is None or profile.proxy.isolate is None:
        return
    rules = build_provider_rules(profile)
    keys = {*rules.keys, *resolve_provider(rules, spec.env).kind.keys}
    variables: Json = {}
    unreadable = []
    for file in _list_files(profile, files):
        if (found := _read_variables(file)) is None:
            unreadable.append(f"the provider variables in {file.name}")
        else:
            variables = {**variables, **found}
    variables = {**variables, **get_object(spec.trusted_config.settings, "env")}
    if not unreadable and keys.isdisjoint(variables):
        return
    launch.add(profile.proxy.isolate)
    patterns = (rules.model, rules.headers, *rules.variables)
    lost = [name for name in variables if name not in spec.env and any(fnmatchcase(name, each) for each in patterns)]
    if lost or unreadable:
        launch.warnings.append(
            f"not using {', '.join((*lost, *unreadable))} from the program's settings, because a key there would "
            "replace the session's; set them in the session"
        )


def _list_files(profile: Profile, files: SessionFiles) -> Iterator[ConfinedFile]:
    spec = files.spec
    layout = profile.user_settings
    if layout is None:
        return
    if directory := spec.env.get(layout.variable):
        yield files.reach(PurePath(spec.start_directory, directory)).file("settings.json")
    for name in () if spec.config_source.ignores_checkout else ("settings.json", "settings.local.json"):
        yield files.cwd.file(f"{layout.directory}/{name}")


def _read_variables(file: ConfinedFile) -> Json | None:
    """Return the `env` table of a JSON settings file.

    The table is empty if the file is missing or invalid. Returns None if the file cannot be read.
    """
    try:
        content = file.directory.call(file_server.read_through_links, file.name, _MAX_SETTINGS_BYTES)
        return get_object(json.loads(content), "env")
    except FileNotFoundError, ValueError, RecursionError:
        return {}
    except OSError:
        return None
