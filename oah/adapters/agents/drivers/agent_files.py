"""Create the files that an agent needs at startup."""

import json
import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress

from oah.adapters.agents.session_files import SessionFiles, open_home
from oah.core.dialogue.config.program import StartFile
from oah.errors import AgentError
from oah.files.confined import ConfinedFile
from oah.ports.agent import AgentSpec

_PLACEHOLDER = re.compile(r"\{(?:(?P<path>cwd|home)|env(?P<suffix>_suffix)?:(?P<name>\w+)(?::(?P<default>[^}]*))?)\}")
_SUFFIX_LENGTH = 20
_MAX_COPY_BYTES = 64 * 1024 * 1024
_MANAGED_HEADER = b"# OAH rewrites this file from the user's settings.\n"


def write_private_file(file: ConfinedFile, text: str) -> None:
    """Write a file that only the agent's user can read. Raises AgentError `scratch_unwritable`."""
    try:
        file.replace(text.encode())
    except OSError as error:
        raise AgentError(f"cannot write {file.path}: {error.strerror}", code="scratch_unwritable") from error


def write_start_files(session: SessionFiles, files: Sequence[StartFile]) -> None:
    """Create any missing home files that suppress first-run prompts. Raises AgentError `spawn_failed`."""
    for file in files:
        target = session.home.file(file.path)
        if file.replaces:
            _remove_if_unchanged(target, file.replaces.encode())
        if file.if_env and not session.spec.env.get(file.if_env):
            continue
        try:
            if not target.exists():
                target.create(_render(session, file))
            elif file.follows_env:
                _update_variables(target, file, session.spec)
        except NotADirectoryError:
            continue  # A linked directory holds the user's own configuration.
        except OSError as error:
            raise AgentError(f"cannot write {target.path}: {error.strerror}", code="spawn_failed") from error


def update_home_files(spec: AgentSpec) -> None:
    """Write or remove `spec.home_files` and `spec.home_links`. A file from another source is kept. Raises OSError."""
    for path, text in spec.home_files.items():
        target = open_home(spec).file(path)
        with suppress(OSError), target.open() as existing:
            if existing.read(len(_MANAGED_HEADER)) == _MANAGED_HEADER:
                target.remove()
        if text:
            with suppress(FileExistsError, NotADirectoryError):  # A linked directory holds the user's own files.
                target.create(_MANAGED_HEADER + os.fsencode(text))
    for path, destination in spec.home_links.items():
        with suppress(NotADirectoryError):
            open_home(spec).file(path).link_to(destination)


def _remove_if_unchanged(target: ConfinedFile, content: bytes) -> None:
    with suppress(OSError), target.open() as existing:
        if existing.read(len(content) + 1) == content:
            target.remove()


def _render(session: SessionFiles, file: StartFile) -> bytes:
    spec = session.spec
    if file.resume_from and spec.session_ref:
        with suppress(OSError):
            return session.cwd.file(file.resume_from).read(_MAX_COPY_BYTES)
    return _expand(file.text, file, spec)


def _update_variables(target: ConfinedFile, file: StartFile, spec: AgentSpec) -> None:
    """Give the unedited paragraphs of a start file the session's current values, and keep the rest of the file."""
    try:
        stored = target.read(_MAX_COPY_BYTES)
    except OSError:
        return  # A link leads to the user's own configuration.
    lines = stored.split(b"\n")
    for paragraph in (each.strip("\n") for each in file.text.split("\n\n")):
        templates = [each.split(b"\0") for each in _PLACEHOLDER.sub("\0", paragraph).encode().split(b"\n")]
        for start in range(len(lines) - len(templates) + 1):
            if all(_fits(lines[start + offset], parts) for offset, parts in enumerate(templates)):
                lines[start : start + len(templates)] = _expand(paragraph, file, spec).split(b"\n")
                break
    content = b"\n".join(lines)
    if content != stored and len(stored) < _MAX_COPY_BYTES:
        draft = target.directory.file(f"{target.name}.new")
        draft.replace(content)
        draft.move_to(target.name)


def _fits(line: bytes, fixed_parts: Sequence[bytes]) -> bool:
    """Return whether a line can result from a template. A pattern could backtrack on a line that the agent wrote."""
    if len(fixed_parts) == 1:
        return line == fixed_parts[0]
    return line.startswith(fixed_parts[0]) and line.endswith(fixed_parts[-1])


def _expand(text: str, file: StartFile, spec: AgentSpec) -> bytes:
    def expand(match: re.Match[str]) -> str:
        if match["path"]:
            value = spec.start_directory if match["path"] == "cwd" else spec.home
        else:
            value = spec.env.get(match["name"]) or match["default"] or ""
            value = value[-_SUFFIX_LENGTH:] if match["suffix"] else value
        return json.dumps(value, ensure_ascii=False)[1:-1] if file.path.endswith((".json", ".toml")) else value

    return _PLACEHOLDER.sub(expand, text).encode()


def session_arguments(spec: AgentSpec) -> list[str]:
    """Return the program arguments in the session's `OAH_AGENT_ARGS`. Raises AgentError `spawn_failed`."""
    try:
        return shlex.split(spec.env.get("OAH_AGENT_ARGS", ""))
    except ValueError as error:
        raise AgentError(f"invalid OAH_AGENT_ARGS: {error}", code="spawn_failed") from None
