"""Apply a patch to the user's own checkout."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from oah.core.parsing.patch import FilePatch, follow_rename, omit_conversion, split_patch
from oah.errors import Conflict, InvalidRequest

_APPLY = ("apply", "--whitespace=nowarn")
_STAGE = ("update-index", "--add", "--remove", "-z", "--stdin")


def apply_patch(
    patch: bytes, directory: Path, session_id: str, *, base: bytes = b"", is_partial: bool = False
) -> list[str]:
    """Merge a patch into the working tree around `directory`, and return the files that have conflicts.

    Uncommitted edits and renames take part in the merge, and the index stays as it is. Raises Conflict, with no file
    changed, if git cannot merge the patch at all.

    The patch is the session's whole change, so it would conflict with its own earlier version. The effect of each call
    is therefore recorded, and the next call first takes back the files in which it is still intact.

    Args:
        base: A git pack with the files from which the patch starts, if no commit may have them.
        is_partial: Whether the patch has only a child's unapplied work. Its base moves with each task, so it has a
            record of its own, and a file is taken back only if its patch starts from the same content.
    """
    located = run_git(directory, "rev-parse", "--show-toplevel", "--absolute-git-dir")
    if located.returncode:
        raise InvalidRequest(f"{directory} is not in a git repository", hint="change to your checkout first")
    top, git_dir = map(Path, os.fsdecode(located.stdout).splitlines())
    record = git_dir / "oah-applied" / f"{session_id}{'-unapplied' * is_partial}.patch"
    earlier = split_patch(record.read_bytes()) if record.exists() else []
    given = split_patch(patch)
    sources = {each.path: each.source_id for each in given}
    if base:
        run_git(top, "unpack-objects", "-q", stdin=base)
    if is_partial:
        known = record.with_suffix(".sources")
        unmoved = dict(sources.items() & json.loads(known.read_bytes()).items()) if known.exists() else {}
        earlier = [each for each in earlier if each.path in unmoved]
    undone = [each for each in earlier if not run_git(top, *_APPLY, "--reverse", stdin=each.text).returncode]
    try:
        files = [_locate(each, top, git_dir) for each in given]
        paths = _list_paths(files)
        before = _write_tree(top, paths)
        conflicts = _merge(files, top, git_dir)
    except BaseException:
        for each in undone:
            run_git(top, *_APPLY, stdin=each.text)
        raise
    record.parent.mkdir(exist_ok=True)
    record.write_bytes(run_git(top, "diff-tree", "--binary", "--find-renames", before, _write_tree(top, paths)).stdout)
    merged = zip(given, files, strict=True)
    applied = {each.path: each.result_id for each, moved in merged if not (each.binary and moved.path in conflicts)}
    record.with_suffix(".json").write_text(json.dumps(applied), encoding="ascii")
    if is_partial:
        record.with_suffix(".sources").write_text(json.dumps(sources), encoding="ascii")
    if not conflicts:  # A lead in this checkout reads the digest, so that it does not merge the same change again.
        record.with_name(f"{session_id}.digest").write_text(hashlib.sha256(patch).hexdigest(), encoding="ascii")
    return conflicts


def is_applied(file: FilePatch, checkout: Path, session_id: str) -> bool:
    """Return whether the checkout has a file's change, or `apply_patch` has merged exactly this version into it.

    A merge that the user has taken back does not count.
    """
    if _fits(file, checkout, "--reverse"):
        return True
    git_dir = Path(os.fsdecode(run_git(checkout, "rev-parse", "--absolute-git-dir").stdout).strip())
    record = git_dir / "oah-applied" / f"{session_id}.json"
    applied = json.loads(record.read_bytes()).get(file.path) if record.exists() else None
    if applied is None or not (file.result_id.startswith(applied) if applied else not file.result_id):
        return False
    effects = (each for each in split_patch(record.with_suffix(".patch").read_bytes()) if each.path == file.path)
    return not any(_fits(each, checkout) and not _fits(each, checkout, "--reverse") for each in effects)


def _fits(file: FilePatch, checkout: Path, *options: str) -> bool:
    return not run_git(checkout, *_APPLY, "--check", *options, stdin=file.text).returncode


def _locate(file: FilePatch, top: Path, git_dir: Path) -> FilePatch:
    """Return the patch for the file's current name, if the checkout has renamed it."""
    source = file.old_path or file.path
    if file.change not in ("modified", "renamed") or os.path.lexists(top / source):
        return file
    # The last commit that touched the file either still has it, or has removed it.
    last = run_git(top, "--literal-pathspecs", "rev-list", "-1", "HEAD", "--", source).stdout.decode().strip()
    base = f"{last}^" if run_git(top, "cat-file", "-e", f"HEAD:{source}").returncode else "HEAD"
    with _copy_index(git_dir) as index:
        run_git(top, "add", "--all", "--intent-to-add", index=index)
        options = ("--find-renames", "-l0", "--diff-filter=R", "--name-status", "-z")
        fields = run_git(top, "diff", *options, base, "--", index=index).stdout.decode(errors="replace").split("\0")
    name = dict(zip(fields[1::3], fields[2::3], strict=False)).get(source)
    return file if name in (None, file.path) else follow_rename(file, str(name))


@contextmanager
def _copy_index(git_dir: Path) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        if (git_dir / "index").exists():
            shutil.copy2(git_dir / "index", index)
        yield index


def _merge(patch: list[FilePatch], top: Path, git_dir: Path) -> list[str]:
    # An earlier apply may already have deleted a file, which git would refuse to do again.
    files = [
        each
        for each in patch
        if os.path.lexists(top / (each.old_path or each.path))
        or run_git(top, "apply", "--reverse", "--check", stdin=each.text).returncode
    ]
    if not files:
        return []
    with _copy_index(git_dir) as index:
        run_git(top, *_STAGE, stdin=b"\0".join(_list_paths(files)), index=index)
        files = [_match_line_endings(each, top, index) for each in files]
        merged = run_git(top, *_APPLY, "--3way", stdin=b"".join(each.text for each in files), index=index)
        unmerged = os.fsdecode(run_git(top, "ls-files", "-uz", index=index).stdout).split("\0")[:-1]
    if merged.returncode and not unmerged:
        errors = [
            line for line in merged.stderr.decode(errors="replace").splitlines() if line.startswith(("error", "fatal"))
        ]
        missing = [each.old_path or each.path for each in files if each.change != "added"]
        missing = [path for path in missing if not os.path.lexists(top / path)]
        fetch = "run `git fetch` if you lack the session's base commit, or apply it on a new branch from there"
        raise Conflict(
            f"the change does not apply, and no file was changed: {'; '.join(errors)}",
            hint=f"restore {', '.join(missing)}, which your checkout no longer has" if missing else fetch,
        )
    return sorted({entry.partition("\t")[2] for entry in unmerged})


def _match_line_endings(file: FilePatch, top: Path, index: str) -> FilePatch:
    """Leave out a conversion to LF that the staged file has too, because every line would otherwise conflict.

    Git converts both sides if the file was committed with CRLF before a `text` rule applied to it.
    """
    if not file.converts_to_lf:
        return file
    source = run_git(top, "cat-file", "blob", file.source_id)
    staged = run_git(top, "cat-file", "blob", f":0:{file.old_path or file.path}", index=index)
    if source.returncode or staged.returncode or b"\r\n" in staged.stdout:
        return file
    stored = run_git(top, "hash-object", "-w", "--stdin", stdin=source.stdout.replace(b"\r\n", b"\n"))
    return file if stored.returncode else omit_conversion(file, stored.stdout.decode().strip())


def _list_paths(files: Iterable[FilePatch]) -> list[bytes]:
    return [os.fsencode(path) for each in files for path in (each.path, each.old_path) if path]


def _write_tree(top: Path, paths: list[bytes]) -> str:
    """Return the ID of a tree with the current content of these files."""
    files = (path for path in paths if (top / os.fsdecode(path)).is_symlink() or (top / os.fsdecode(path)).is_file())
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        run_git(top, *_STAGE, stdin=b"\0".join(files), index=index)
        return run_git(top, "write-tree", index=index).stdout.decode().strip()


def run_git(
    cwd: Path, *arguments: str, stdin: bytes = b"", index: str | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run git as the user, optionally with another index. Raises InvalidRequest if git is missing."""
    env = {**os.environ, "LC_ALL": "C", **({"GIT_INDEX_FILE": index} if index else {})}
    try:
        return subprocess.run(("git", *arguments), cwd=cwd, env=env, input=stdin, capture_output=True, check=False)
    except OSError as error:
        raise InvalidRequest(f"cannot run git: {error.strerror}") from error
