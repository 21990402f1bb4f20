"""Decide whether a project's data is in the user's state directory or in `.oah`, and move it between them.

A private server prefers the state directory, where no tool of the project meets the data. `oah up` and the other
servers prefer `.oah`, where scripts expect their key, socket and backup.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from oah.cli.data.location import update_location
from oah.cli.data.transfer import move_directory, remove_leftovers
from oah.cli.data.users import vacate
from oah.cli.display.notices import print_once
from oah.cli.errors import print_warning
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.errors import Conflict
from oah.runtime.project_data import (
    INSIDE,
    find_checkout,
    find_outside,
    find_project,
    find_record,
    holds_data,
    locate_data,
    projects_directory,
    register,
)

if TYPE_CHECKING:
    from oah.settings import Settings

_RECREATED = (".gitignore", "exec.lock", "exec.notices", "location.json", "location.lock", "up.lock")
"""Files that a command may leave in a directory without storing any data there."""
_UNUSED = f"# OAH may remove this directory while it has no other file.\n/*\n!/{PROFILES_DIR}/\n".encode()


def find_private_data_dir() -> Path:
    """Return the configured data directory, or else the project's. Nothing is created."""
    settings = _load_configured()
    return settings.data_dir if "data_dir" in settings.model_fields_set else locate_data(find_project())


@contextmanager
def open_private_data(*, is_query: bool = False) -> Iterator[Path]:
    """Yield the data directory for a private server. It is not moved during the block. Raises Conflict.

    A command that only reads (`is_query`) does not decide where the data will be. In CI, it creates an `.oah` that is
    marked as unused, which a later command may remove.
    """
    settings = _load_configured()
    if "data_dir" in settings.model_fields_set:
        settings.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        _warn_if_in_checkout(settings.data_dir, configured=True)
        yield settings.data_dir
        return
    project = find_project()
    inside = project / INSIDE
    # An agent that runs as another user could not enter the state directory.
    may_leave = not (os.environ.get("CI") or settings.worker.agent_uid is not None)
    may_leave = may_leave and _is_vacant(inside) and _create_projects_directory()
    with lock_project(project):
        if is_query and os.environ.get("CI") and _is_vacant(inside) and find_outside(project) is None:
            inside.mkdir(mode=0o700, exist_ok=True)
            (inside / ".gitignore").write_bytes(_UNUSED)
            yield inside
            return
        if may_leave and _is_vacant(inside):
            if inside.exists():
                shutil.rmtree(inside)
            register(project).data_dir.mkdir(mode=0o700, exist_ok=True)
        data_dir = _prepare(project)
        _warn_if_in_checkout(data_dir, configured=False)
        yield data_dir


def _is_vacant(inside: Path) -> bool:
    """Return whether a project has no `.oah`, or only the unused one that a query has created."""
    if not os.path.lexists(inside):
        return True
    with suppress(OSError):
        has_one_file = not inside.is_symlink() and os.listdir(inside) == [".gitignore"]
        return has_one_file and (inside / ".gitignore").read_bytes() == _UNUSED
    return False


def load_server_settings(**overrides: Any) -> Settings:
    """Load a server's settings. If it uses `./.oah`, first move the project's private data there. Raises OahError."""
    settings = _load_configured(**overrides)
    configured = "data_dir" in settings.model_fields_set
    if configured and settings.data_dir.name != INSIDE:
        return settings
    project = settings.data_dir.parent if configured else find_project()
    record = find_outside(project)
    if record is not None and record.for_servers and not configured:
        with lock_project(project):
            return _load_configured(**overrides | {"data_dir": _prepare(project)})
    if record is not None and not record.for_servers and project == settings.data_dir.parent:
        move_inside(project)
    elif not configured:
        try:
            _update_inside(settings.data_dir.parent)
        except OSError as error:  # A full disk does not keep a server from starting.
            print_warning(f"cannot update the paths in {settings.data_dir}: {error}")
    return settings


def warn_about_server_data(settings: Settings) -> None:
    """Warn once if a server's data directory is inside a git checkout."""
    _warn_if_in_checkout(settings.data_dir, configured="data_dir" in settings.model_fields_set)


def move_outside(project: Path) -> Path:
    """Keep the project's data in the state directory from now on, and return its path. Raises Conflict."""
    inside = project / INSIDE
    if not _create_projects_directory():
        raise Conflict(f"cannot write to {projects_directory()}", hint="set XDG_STATE_HOME to a writable directory")
    with lock_project(project):
        record = register(project)
        if holds_data(inside) and holds_data(record.data_dir):
            hint = f"{inside} is in use; delete the other with `oah data delete {record.id}`"
            raise Conflict(f"both {inside} and {record.data_dir} have data of this project", hint=hint)
        replace(record, for_servers=True).save()
        if holds_data(inside):
            _move(project, inside, record.data_dir)
        record.data_dir.mkdir(mode=0o700, exist_ok=True)
        if inside.is_dir():
            _absorb(inside, record.data_dir)
        return _prepare(project)


def move_inside(project: Path) -> Path:
    """Keep the project's data in `.oah` from now on, and return its path. Raises Conflict."""
    with lock_project(project):
        if (record := find_outside(project)) is not None:
            _move(project, record.data_dir, project / INSIDE)
            record.path.unlink()
        return _prepare(project)


@contextmanager
def lock_project(project: Path) -> Iterator[None]:
    """Exclude other commands that place, move or delete the project's data. An OSError becomes a Conflict."""
    with ExitStack() as cleanup:
        with suppress(OSError):  # Without a state directory, the data cannot move.
            file = cleanup.enter_context((projects_directory() / ".lock").open("a"))
            fcntl.lockf(file, fcntl.LOCK_EX, 1, zlib.crc32(bytes(project)))
        try:
            yield
        except OSError as error:
            hint = "remove the cause, and run the command again"
            raise Conflict(f"cannot use the data of {project}: {error}", hint=hint) from error


def _load_configured(**overrides: Any) -> Settings:
    from oah.settings.loading import load

    return load(overrides)


def _create_projects_directory() -> bool:
    with suppress(OSError):
        if os.environ.get("XDG_STATE_HOME") or os.path.isdir(os.path.expanduser("~")):
            projects_directory().mkdir(mode=0o700, parents=True, exist_ok=True)
    return os.access(projects_directory(), os.W_OK | os.X_OK)


def _prepare(project: Path) -> Path:
    """Return the project's data directory, after finishing any earlier move and following a rename."""
    inside = project / INSIDE
    remove_leftovers(inside)
    if (record := find_record(project)) is not None:
        remove_leftovers(record.data_dir)
    if find_outside(project) is not None:
        data_dir = register(project).data_dir
        update_location(project, data_dir)
        _link_profiles(inside / PROFILES_DIR, data_dir)
        return data_dir
    _update_inside(project)
    if record is not None and holds_data(record.data_dir):
        print_once(inside, f"warning: using {inside}, and not this project's other data in {record.data_dir}")
    return inside


def _update_inside(project: Path) -> None:
    (project / INSIDE).mkdir(mode=0o700, exist_ok=True)
    with suppress(Conflict):  # A running server reaches the same directory by another path, as in a container.
        update_location(project, project / INSIDE)


def _link_profiles(profiles: Path, data_dir: Path) -> None:
    """Link a checkout's `profiles` directory into a data directory that is outside the checkout.

    Prints a warning instead if the data directory already has a different profiles directory.
    """
    link = data_dir / PROFILES_DIR
    if link.is_symlink() and link.readlink().parent.name == INSIDE and not link.exists():
        link.unlink()
    if not profiles.is_dir():
        return
    if not os.path.lexists(link):
        link.symlink_to(profiles)
    elif link.resolve() != profiles.resolve():
        print_once(data_dir, f"warning: the profiles in {profiles} are not loaded while {link} exists")


def _move(project: Path, source: Path, target: Path) -> None:
    for path in (source, target):
        if path.is_symlink() or path.is_mount():
            raise Conflict(f"cannot move the data, because {path} is a link or a mount point")
    vacate(source)
    update_location(project, source)
    if target.is_dir():
        _absorb(target, source)
    if not (source / ".gitignore").exists():  # Git must not see the keys, even before a server has started.
        (source / ".gitignore").write_text(f"/*\n!/{PROFILES_DIR}/\n", encoding="ascii")
    move_directory(source, target)
    click.echo(f"moved the project's data from {source} to {target}", err=True)
    update_location(project, target)


def _absorb(unused: Path, data_dir: Path) -> None:
    """Move the contents of `unused`, a data directory that no server has used, into `data_dir`.

    `unused` is then removed. Raises Conflict if both have an entry of the same name, unless OAH recreates that file.
    """
    for link, other in ((data_dir / PROFILES_DIR, unused), (unused / PROFILES_DIR, data_dir)):
        if link.is_symlink() and link.readlink() == other / PROFILES_DIR:
            link.unlink()
    for entry in list(unused.iterdir()):
        target = data_dir / entry.name
        if not os.path.lexists(target):
            shutil.move(entry, target)
        elif entry.name in _RECREATED:
            entry.unlink()
        else:
            raise Conflict(f"both {entry} and {target} exist", hint="remove one of them")
    unused.rmdir()


def _warn_if_in_checkout(data_dir: Path, *, configured: bool) -> None:
    if data_dir.parent == projects_directory() or find_checkout(data_dir.resolve()) is None:
        return
    remedy = "choose a data directory outside it" if configured else "move it out with `oah data move`"
    risk = "where a package or image build can ship its keys and `git clean` deletes it"
    with suppress(OSError):  # The server reports an unusable directory.
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        print_once(data_dir, f"warning: {data_dir} is inside a git checkout, {risk}; {remedy}")
