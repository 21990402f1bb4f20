"""Apply a patch to the user's own checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path

from oah.core.parsing.patch import FilePatch, split_patch
from oah.errors import Conflict, InvalidRequest

_APPLY = ("apply", "--whitespace=nowarn")
_STAGE = ("update-index", "--add", "--remove", "-z", "--stdin")


def apply_patch(patch: bytes, directory: Path, session_id: str) -> list[str]:
    """Merge a patch into the working tree around `directory`, and return the files that have conflicts.

    Uncommitted edits take part in the merge, and the index stays as it is. Raises Conflict, with no file changed,
    if git cannot merge the patch at all.

    The patch is the session's whole change, so it would conflict with its own earlier version. The effect of each call
    is therefore recorded, and the next call first takes back the files in which it is still intact.
    """
    located = _git(directory, "rev-parse", "--show-toplevel", "--absolute-git-dir")
    if located.returncode:
        raise InvalidRequest(f"{directory} is not in a git repository", hint="change to your checkout first")
    top, git_dir = map(Path, os.fsdecode(located.stdout).splitlines())
    record = git_dir / "oah-applied" / f"{session_id}.patch"
    earlier = split_patch(record.read_bytes()) if record.exists() else []
    undone = [each for each in earlier if not _git(top, *_APPLY, "--reverse", stdin=each.text).returncode]
    try:
        paths = _list_paths(split_patch(patch))
        before = _write_tree(top, paths)
        conflicts = _merge(patch, top, git_dir)
    except BaseException:
        for each in undone:
            _git(top, *_APPLY, stdin=each.text)
        raise
    record.parent.mkdir(exist_ok=True)
    record.write_bytes(_git(top, "diff-tree", "--binary", "--find-renames", before, _write_tree(top, paths)).stdout)
    return conflicts


def _merge(patch: bytes, top: Path, git_dir: Path) -> list[str]:
    # An earlier apply may already have deleted a file, which git would refuse to do again.
    files = [
        each
        for each in split_patch(patch)
        if os.path.lexists(top / (each.old_path or each.path))
        or _git(top, "apply", "--reverse", "--check", stdin=each.text).returncode
    ]
    if not files:
        return []
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        if (git_dir / "index").exists():
            shutil.copy2(git_dir / "index", index)
        _git(top, *_STAGE, stdin=b"\0".join(_list_paths(files)), index=index)
        merged = _git(top, *_APPLY, "--3way", stdin=b"".join(each.text for each in files), index=index)
        unmerged = os.fsdecode(_git(top, "ls-files", "-uz", index=index).stdout).split("\0")[:-1]
    if merged.returncode and not unmerged:
        errors = [
            line for line in merged.stderr.decode(errors="replace").splitlines() if line.startswith(("error", "fatal"))
        ]
        raise Conflict(
            f"the change does not apply, and no file was changed: {'; '.join(errors)}",
            hint="run `git fetch` if you lack the session's base commit, or apply it on a new branch from there",
        )
    return sorted({entry.partition("\t")[2] for entry in unmerged})


def _list_paths(files: Iterable[FilePatch]) -> list[bytes]:
    return [os.fsencode(path) for each in files for path in (each.path, each.old_path) if path]


def _write_tree(top: Path, paths: list[bytes]) -> str:
    """Return the ID of a tree with the current content of these files."""
    files = (path for path in paths if (top / os.fsdecode(path)).is_symlink() or (top / os.fsdecode(path)).is_file())
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        _git(top, *_STAGE, stdin=b"\0".join(files), index=index)
        return _git(top, "write-tree", index=index).stdout.decode().strip()


def _git(
    cwd: Path, *arguments: str, stdin: bytes = b"", index: str | None = None
) -> subprocess.CompletedProcess[bytes]:
    env = {**os.environ, "LC_ALL": "C", **({"GIT_INDEX_FILE": index} if index else {})}
    try:
        return subprocess.run(("git", *arguments), cwd=cwd, env=env, input=stdin, capture_output=True, check=False)
    except OSError as error:
        raise InvalidRequest(f"cannot run git: {error.strerror}") from error
