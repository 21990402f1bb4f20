"""Keep the projects that uv built during a cached setup valid in a new checkout.

Before each command, uv compares the ctime of a project's build files with its record in the virtual environment. A new
checkout has other ctimes, which no program can set. uv would therefore build the project again, and that needs the
package index. `UV_NO_SYNC` would avoid the build, but would also hide a changed dependency.

The record's format is uv's own. One that this module does not recognise stays as it is, so uv builds again.
No process of the session may be running.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from urllib.parse import unquote

from oah.adapters.homes.layout import resolve_path
from oah.adapters.homes.snapshots.format import WORK
from oah.core.policy.storage.uv_builds import BUILD_FILES, UvBuild

_RECORD = ".dist-info/uv_cache.json"
_MAX_FILE_BYTES = 1_000_000
_UNRECOGNISED = (OSError, ValueError, KeyError, TypeError, AttributeError, RuntimeError, subprocess.SubprocessError)


def list_builds(roots: Mapping[str, Path], written: Mapping[str, Collection[str]]) -> Iterator[UvBuild]:
    """Yield the checkout's projects that a setup has installed with uv, unless they define their own cache keys."""
    for tree, paths in written.items():
        for record in sorted(path for path in paths if path.endswith(_RECORD)):
            with contextlib.suppress(*_UNRECOGNISED):
                metadata = (roots[tree] / record).parent
                source = json.loads(_read(metadata / "direct_url.json"))
                project = resolve_path(unquote(source["url"].removeprefix("file://")))
                directory = "/".join(project.relative_to(roots[WORK]).parts)
                is_linked = source["dir_info"] == {"editable": True} and "-none-any" in _read(metadata / "WHEEL")
                if not any("cache-keys" in _read(each) for each in project.glob("pyproject.toml")):
                    yield UvBuild(tree=tree, record=record, directory=directory, follows_sources=is_linked)


def adopt_build(build: UvBuild, roots: Mapping[str, Path]) -> None:
    """Give uv's record the timestamps of this checkout. The caller must know that the build suits its files."""
    path = roots[build.tree] / build.record
    project = roots[WORK] / build.directory
    with contextlib.suppress(*_UNRECOGNISED):
        record = json.loads(_read(path))
        files = [_require_direct(project / name) for name in BUILD_FILES if (project / name).is_file()]
        if record["timestamp"].keys() != _format_time(0).keys():
            return
        record["timestamp"] = _format_time(max(each.stat().st_ctime_ns for each in files))
        if source := record.get("directories", {}).get("src"):
            record["directories"]["src"] = _identify_directory(project / "src", by_inode=isinstance(source, int))
        path.write_text(json.dumps(record), encoding="utf-8")


def _identify_directory(path: Path, *, by_inode: bool) -> object:
    """Return the value by which uv recognizes a directory: its time of creation, or else its inode.

    Python cannot read the time of creation, so this runs `stat`.
    """
    status = _require_direct(path).stat()
    if by_inode:
        return status.st_ino
    seconds = subprocess.check_output(["stat", "-c", "%.9W", path], env={"LC_ALL": "C"}, text=True, timeout=30)
    created_ns = int(seconds.replace(".", ""))
    return _format_time(created_ns) if created_ns else status.st_ino


def _format_time(time_ns: int) -> dict[str, int]:
    seconds, nanoseconds = divmod(time_ns, 10**9)
    return {"secs_since_epoch": seconds, "nanos_since_epoch": nanoseconds}


def _read(path: Path) -> str:
    if not _require_direct(path).is_file() or path.stat().st_size > _MAX_FILE_BYTES:
        raise ValueError(f"{path} is not a small regular file")
    return path.read_text(encoding="utf-8")


def _require_direct(path: Path) -> Path:
    """Return `path`, or raise ValueError if it leads through a link. A link in a repository can point anywhere."""
    if resolve_path(path) != path:
        raise ValueError(f"{path} is reached through a link")
    return path
