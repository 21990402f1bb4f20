"""Keep the projects that uv built during a cached setup valid in a new checkout.

Before each command, uv compares the ctime of a project's build files with its record in the virtual environment. A new
checkout has other ctimes, which no program can set. uv would therefore build the project again, and that needs the
package index. `UV_NO_SYNC` would avoid the build, but would also hide a changed dependency.

The record's format is uv's own. One that this module does not recognise stays as it is, so uv builds again.
No process of the session may be running.
"""

import contextlib
import json
import os
import stat
import subprocess
from collections.abc import Collection, Iterator, Mapping
from pathlib import PurePath
from urllib.parse import unquote

from oah.adapters.homes.layout import resolve_path
from oah.adapters.homes.snapshots.format import WORK
from oah.core.policy.storage.uv_builds import BUILD_FILES, UvBuild
from oah.files import operations
from oah.files.confined import ConfinedFile, Tree

_WORKER = (None, None)
_RECORD = ".dist-info/uv_cache.json"
_MAX_FILE_BYTES = 1_000_000
_UNRECOGNISED = (OSError, ValueError, KeyError, TypeError, AttributeError, RuntimeError, subprocess.SubprocessError)


def list_builds(roots: Mapping[str, PurePath], written: Mapping[str, Collection[str]]) -> Iterator[UvBuild]:
    """Yield the checkout's projects that a setup has installed with uv, unless they define their own cache keys."""
    for name, paths in written.items():
        for record in sorted(path for path in paths if path.endswith(_RECORD)):
            with contextlib.suppress(*_UNRECOGNISED):
                tree, metadata = Tree(roots[name], _WORKER), PurePath(record).parent
                source = json.loads(_read(tree.file(f"{metadata}/direct_url.json")))
                project = resolve_path(unquote(source["url"].removeprefix("file://")))
                directory = "/".join(project.relative_to(roots[WORK]).parts)
                is_editable = source["dir_info"] == {"editable": True}
                is_linked = is_editable and "-none-any" in _read(tree.file(f"{metadata}/WHEEL"))
                manifest = Tree(roots[WORK], _WORKER).file(f"./{directory}/pyproject.toml")
                if not (manifest.exists() and "cache-keys" in _read(manifest)):
                    yield UvBuild(tree=name, record=record, directory=directory, follows_sources=is_linked)


def adopt_build(build: UvBuild, roots: Mapping[str, PurePath]) -> None:
    """Give uv's record the timestamps of this checkout. The caller must know that the build suits its files."""
    file, work = Tree(roots[build.tree], _WORKER).file(build.record), Tree(roots[WORK], _WORKER)
    with contextlib.suppress(*_UNRECOGNISED):
        record = json.loads(_read(file))
        sources = (work.file(f"./{build.directory}/{name}") for name in BUILD_FILES)
        statuses = [_read_status(each) for each in sources if each.exists()]
        if record["timestamp"].keys() != _format_time(0).keys():
            return
        record["timestamp"] = _format_time(max(each.st_ctime_ns for each in statuses))
        if source := record.get("directories", {}).get("src"):
            directory = work.file(f"./{build.directory}/src")
            record["directories"]["src"] = _identify_directory(directory, by_inode=isinstance(source, int))
        with file.open(writable=True) as opened:
            opened.write(json.dumps(record).encode())
            opened.truncate()


def _identify_directory(directory: ConfinedFile, *, by_inode: bool) -> object:
    """Return the value by which uv recognizes a directory: its time of creation, or else its inode.

    Python cannot read the time of creation, so this runs `stat`.
    """
    status, path = _read_status(directory), directory.path
    if by_inode:
        return status.st_ino
    seconds = subprocess.check_output(["stat", "-c", "%.9W", path], env={"LC_ALL": "C"}, text=True, timeout=30)
    created_ns = int(seconds.replace(".", ""))
    return _format_time(created_ns) if created_ns else status.st_ino


def _format_time(time_ns: int) -> dict[str, int]:
    seconds, nanoseconds = divmod(time_ns, 10**9)
    return {"secs_since_epoch": seconds, "nanos_since_epoch": nanoseconds}


def _read(file: ConfinedFile) -> str:
    return file.directory.call(operations.read_installed_file, file.name, _MAX_FILE_BYTES).decode()


def _read_status(file: ConfinedFile) -> os.stat_result:
    """Return an entry's status. Raises ValueError for a link, because uv would record the status of its target."""
    status = file.directory.call(operations.read_status, file.name)
    if stat.S_ISLNK(status.st_mode):
        raise ValueError(f"{file.path} is a link")
    return status
