"""Capture a run's changes in a git working tree as a patch.

Before the run, all files that git does not ignore are added to a private index and written as a tree. Afterwards they
are added again and compared with that tree. New objects go to a private directory that borrows from the repository's,
so the user's index, refs and objects stay as they are. Starting from a copy of the user's index saves hashing files
that have not changed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import tempfile
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from subprocess import CompletedProcess
from typing import IO

from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.git import GIT, git_environment
from oah.core.model.artifact import diff_key
from oah.core.model.report import DiffSummary
from oah.core.model.run import Run
from oah.core.model.session import Session
from oah.errors import OahError
from oah.ports.blobs import Blobs
from oah.ports.homes import PreparedHome

MAX_UNTRACKED_BYTES = 256 * 1024 * 1024
"""Untracked files are copied for each baseline. Beyond this size, that would noticeably delay every run."""
_BLOCK_BYTES = 4096
_MAX_MESSAGE_CHARACTERS = 600
_FALLBACK_IDENTITY = b"""\
[user]
\tname = OAH agent
\temail = agent@oah.invalid
[include]
\tpath = /etc/gitconfig
\tpath = ~/.config/git/config
"""


def baseline_directory(work: Path, session_id: str) -> Path:
    """Return where a session's baseline is kept."""
    return work / f".{session_id}.baseline"


@dataclass(frozen=True, slots=True, kw_only=True)
class GitChanges:
    """Implements `ChangeTracker`.

    Attributes:
        work: The root of this host's working directories, which also holds the baselines.
        private: OAH's own directories. They are left out of a repository that contains them.
        limit: Maximum size of a patch in bytes. With 0, nothing is captured.
        timeout: Maximum duration of each git command.
    """

    blobs: Blobs
    work: Path
    private: tuple[Path, ...]
    limit: int
    user: AgentUser = field(default_factory=AgentUser)
    search_path: str = os.defpath
    timeout: timedelta = timedelta(minutes=2)

    def begin(self, session: Session, run: Run, place: PreparedHome, *, continues: bool) -> GitBaseline | None:
        """Record a baseline, and give the agent a git identity if it has none."""
        cwd = Path(place.cwd if session.cwd is None else os.path.realpath(place.cwd))
        candidates = (cwd,) if session.cwd is None else (cwd, *cwd.parents)
        top = next((each for each in candidates if os.path.exists(each / ".git")), None)
        if top is None:
            return None
        self._write_identity(Path(place.home))
        sandbox = self.user.sandbox
        own = () if sandbox is None else (sandbox.authorize_cwd(place.cwd, session.workspace_id, session.id),)
        baseline = GitBaseline(self, top.resolve(), run, own)
        baseline.record(continues=continues)
        return baseline

    def _write_identity(self, home: Path) -> None:
        """Let `git commit` work in an empty home. Any other source of an identity takes precedence."""
        with contextlib.suppress(OSError):
            self.user.make_directory(home)
            with (home / ".gitconfig").open("xb") as file:  # exclusive creation does not follow a link
                file.write(_FALLBACK_IDENTITY)
                self.user.give(file.fileno())


class GitBaseline:
    """Implements `Baseline`. Only the `git` subdirectory of its storage belongs to the agents' user."""

    def __init__(self, config: GitChanges, top: Path, run: Run, own: tuple[Path, ...]) -> None:
        self._config, self._top, self._run = config, top, run
        self._directory = baseline_directory(config.work.resolve(), run.session_id)
        self._env = git_environment(top, config.search_path)
        self._own = (*own, self._directory / "git", self._directory / "excludes")
        self._tree = ""
        self._summary = DiffSummary(since_attempt=run.attempt)

    def record(self, *, continues: bool) -> None:
        """Record the current files. A failure is reported by `diff`."""
        try:
            if not self._config.limit:
                raise OahError("diffs are disabled by OAH_LIMITS__DIFF_BYTES=0")
            index = self._redirect_writes()
            if not (continues and self._load()):
                self._create(index)
        except (OSError, OahError) as error:
            self._summary = replace(self._summary, error=str(error))

    def diff(self) -> DiffSummary:
        """Store a patch from the baseline to the current files."""
        if self._summary.error is not None:
            return self._summary
        try:
            compare = ("diff-index", "--cached", "--no-ext-diff", "--no-textconv", "--find-renames", self._tree)
            numstat, warning = self._add_all(then=(*compare, "--numstat"))
            counts = [line.split(b"\t") for line in numstat.splitlines()]
            blob = self._store_patch(*compare, "--binary") if counts else None
        except (OSError, OahError) as error:
            return replace(self._summary, error=str(error))
        added, removed = (sum(int(row[column]) for row in counts if row[column].isdigit()) for column in (0, 1))
        return replace(
            self._summary, blob=blob, files=len(counts), insertions=added, deletions=removed, warning=warning
        )

    def branch(self) -> str | None:
        """Return the branch that is checked out now."""
        try:
            result = self._execute((*GIT, "branch", "--show-current"), git_environment(self._top, self._env["PATH"]))
        except OSError:
            return None
        return _message(result.stdout) or None

    def discard(self) -> None:
        """Delete the private index and objects."""
        with contextlib.suppress(RecursionError):
            shutil.rmtree(self._directory, ignore_errors=True)

    def _redirect_writes(self) -> Path:
        """Point git at the private index and objects, and return the path of the user's index."""
        paths = self._git("rev-parse", "--git-path", "index", "--git-path", "objects").stdout
        index, _, objects = os.fsdecode(paths).rstrip("\n").partition("\n")
        self._env |= {
            "GIT_WORK_TREE": str(self._top),
            "GIT_INDEX_FILE": str(self._directory / "git" / "index"),
            "GIT_OBJECT_DIRECTORY": str(self._directory / "git"),
            # Quoted, because a colon would separate two paths.
            "GIT_ALTERNATE_OBJECT_DIRECTORIES": json.dumps(str(self._top / objects), ensure_ascii=False),
        }
        return self._top / index

    def _load(self) -> bool:
        try:
            run_id, attempt, tree = (self._directory / "tree").read_text(encoding="utf-8").split()
        except (OSError, ValueError):
            return False
        if run_id == self._run.id:
            self._tree, self._summary = tree, DiffSummary(since_attempt=int(attempt))
        return run_id == self._run.id

    def _create(self, index: Path) -> None:
        self.discard()
        self._config.user.make_directory(self._directory / "git")
        if self._config.user.uid is not None:
            self._config.work.chmod(0o711)
        self._write_excludes()
        # Git needs the original timestamp to notice files that changed in the same instant as the index.
        copy = shlex.join(("cp", "-p", str(index), self._env["GIT_INDEX_FILE"])) if index.exists() else ":"
        self._tree = _message(self._add_all(first=copy, then=("write-tree", "--missing-ok"))[0])
        (self._directory / "tree").write_text(f"{self._run.id} {self._run.attempt} {self._tree}", encoding="utf-8")

    def _write_excludes(self) -> None:
        private = [each.resolve() for each in self._config.private]
        if self._top in private:
            raise OahError("the repository is OAH's data directory")
        inside = [os.fsencode(each.relative_to(self._top)) for each in private if each.is_relative_to(self._top)]
        excludes = self._directory / "excludes"
        excludes.write_bytes(b"".join(b"/" + re.sub(rb"[*?\[\\]", rb"\\\g<0>", each) + b"/\n" for each in inside))
        excludes.chmod(0o644)

    def _add_all(self, *, then: tuple[str, ...], first: str = ":") -> tuple[bytes, str | None]:
        """Run the shell command `first`, update the private index, and run git with the arguments `then`.

        Returns the last output, and git's message if it had to skip files. Commands share a shell, because entering the
        sandbox costs several times as much as they do.
        """
        size, untracked = 0, self._git_command("ls-files", "-z", "--others", "--exclude-standard")
        for name in self._shell(f"{first} && exec {untracked}").stdout.split(b"\0"):
            with contextlib.suppress(OSError):
                size += max((self._top / os.fsdecode(name)).lstat().st_size, _BLOCK_BYTES)
            if size > MAX_UNTRACKED_BYTES:
                raise OahError(f"untracked files exceed {MAX_UNTRACKED_BYTES >> 20} MiB; list them in .gitignore")
        add = self._git_command("add", "--all", "--ignore-errors", "--no-warn-embedded-repo")
        script = f"{add} >&2; s=$?; [ $s -gt 1 ] || {self._git_command(*then)} || s=128; exit $s"
        result = self._shell(script, tolerate=1)
        return result.stdout, _message(result.stderr) if result.returncode else None

    def _store_patch(self, *arguments: str) -> str:
        with tempfile.TemporaryFile(dir=self._directory) as file:
            self._git(*arguments, stdout=file)
            if file.seek(0, os.SEEK_END) > self._config.limit:
                raise OahError(f"the patch is larger than OAH_LIMITS__DIFF_BYTES ({self._config.limit})")
            file.seek(0)
            key = diff_key(self._run.id, self._run.attempt)
            self._config.blobs.put(key, file.read())
        return key

    def _git(self, *arguments: str, stdout: IO[bytes] | None = None) -> CompletedProcess[bytes]:
        return self._shell(f"exec {self._git_command(*arguments)}", stdout)

    def _git_command(self, *arguments: str) -> str:
        settings = ("splitIndex=false", "safecrlf=false", f"excludesFile={self._directory / 'excludes'}")
        options = (word for setting in settings for word in ("-c", f"core.{setting}"))
        return shlex.join((*GIT, *options, *arguments))

    def _shell(self, script: str, stdout: IO[bytes] | None = None, *, tolerate: int = 0) -> CompletedProcess[bytes]:
        try:
            return _check(self._execute(("/bin/sh", "-c", script), self._env, stdout), tolerate)
        except TimeoutError:
            raise TimeoutError(f"git took more than {self._config.timeout.total_seconds():g} s") from None

    def _execute(
        self, argv: tuple[str, ...], env: dict[str, str], stdout: IO[bytes] | None = None
    ) -> CompletedProcess[bytes]:
        return self._config.user.run(
            argv, cwd=self._top, env=env, timeout=self._config.timeout, own=self._own, stdout=stdout
        )


def _check(result: CompletedProcess[bytes], tolerate: int = 0) -> CompletedProcess[bytes]:
    if result.returncode not in (0, tolerate):
        raise OahError(f"git exited with status {result.returncode}: {_message(result.stderr)}")
    return result


def _message(output: bytes) -> str:
    return output.decode("utf-8", "replace").strip()[-_MAX_MESSAGE_CHARACTERS:]
