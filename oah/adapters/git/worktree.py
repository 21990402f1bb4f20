"""Create a git worktree and branch per session, and remove them only when no work would be lost.

Agents can modify the files that git reads, so git runs as the agents' user with a clean environment, no hooks and a
timeout. A metadata file next to the directory identifies it as managed by OAH and records whether creation finished.

A new worktree gets a copy of the ignored files that match `.worktreeinclude`, including those that only the user's
global rules ignore. Restoring a worktree's git state on another host never deletes a branch or a tag there.
"""

import contextlib
import json
import logging
import os
import re
import shutil
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from pathlib import Path

from oah.adapters.git.command import BRANCH, GIT, git_environment
from oah.adapters.git.user_config import read_user_config
from oah.adapters.homes.layout import sidecar
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.storage.home import Worktree
from oah.errors import AgentError
from oah.files import presence, trees
from oah.files.atomic import write_atomic
from oah.ports.sandbox import Sandbox
from oah.ports.worktrees import WorktreeMetadata

log = logging.getLogger(__name__)
HISTORY_COMMITS = 100
"""How far a worker's clone may be behind a session's base commit."""
_TEMPORARY_REFS = ("refs/stash", "refs/bisect/", "refs/rewritten/", "refs/worktree/")
"""Refs that disappear with their stash, bisection, rebase or worktree, and so do not keep a commit safe."""
_ADD = ("worktree", "add", "--quiet", "--lock", "-f", "-f")
"""The git arguments that add a worktree.

--lock keeps git on another host from pruning a worktree that it cannot see. -f -f replaces an earlier entry.
"""
_SCRIPTS = Path(__file__).with_name("scripts")
_REMOVE_LOCKS = """
find "$(git rev-parse --absolute-git-dir)" -name objects -prune -o -name '*.lock' -type f -exec rm -f {} +
branch=$(git symbolic-ref -q HEAD) && rm -f "$(git rev-parse --git-path "$branch.lock")"
"""
_STATUS = "git status --porcelain=v1 --untracked-files=normal --ignore-submodules=none 2>&1"
"""Git succeeds although it cannot read a directory, so its warnings are needed too."""
_CHANGE = re.compile(r"[ A-Z?]{1,2} ")
_SHARE_KEYS = 'ln -sT ../../git-crypt "$(git rev-parse --absolute-git-dir)/git-crypt"'
"""git-crypt looks for its keys in a worktree's own git directory."""
_SUBMODULE_COMMITS = """
find "$0" -type d -name objects -prune | while IFS= read -r objects; do
    export GIT_DIR="${objects%/*}" GIT_WORK_TREE=.
    [ ! -f "$GIT_DIR/HEAD" ] ||
        git rev-list -1 --exclude='refs/tags/*' --all --not --remotes $(git config oah.base) 2>&1
done
"""
_MAX_ERROR_CHARACTERS = 600


class _GitFailed(Exception):
    """A git command failed. The message holds its error output."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GitWorktrees:
    """Manage worktrees of repositories under the `allowed` directories. `timeout` applies to each git command.

    `granted` returns further allowed repositories, named by the `oah exec` commands that the worker is serving.
    """

    allowed: tuple[Path, ...] = ()
    granted: Callable[[], Sequence[Path]] = tuple
    path: str = os.defpath
    timeout: timedelta = timedelta(minutes=2)
    uid: int | None = None
    gid: int | None = None
    sandbox: Sandbox | None = None

    def read_metadata(self, at: Path) -> WorktreeMetadata | None:
        try:
            found = json.loads(_metadata_path(at).read_text(encoding="utf-8"))
            made, offline = bool(found["made"]), bool(found.get("offline"))
            return WorktreeMetadata(str(found["repo"]), str(found["branch"]), made, found.get("base"), offline)
        except OSError, ValueError, KeyError, TypeError:
            return None

    def state_directory(self, at: Path) -> Path:
        return sidecar(at, "git")

    def ensure(self, at: Path, session_id: str, worktree: Worktree) -> list[str]:
        repo = self._resolve_repository(worktree.repo)
        common = self._find_common_dir(repo)
        metadata, branch = self.read_metadata(at), BRANCH.format(session=session_id)
        if metadata is not None and metadata.made and presence.is_directory(at) and any(at.iterdir()):
            if self._find_common_dir(at, code="worktree_occupied") != common:
                raise AgentError(f"{at} is a worktree of another repository", code="worktree_occupied")
            with contextlib.suppress(_GitFailed):
                self._run(at, ("/bin/sh", "-c", _REMOVE_LOCKS))
            return []
        if metadata is None and presence.is_directory(at) and any(at.iterdir()):
            raise AgentError(f"{at} is not empty and is not a worktree", code="worktree_occupied")
        branch_exists = (
            self._resolve_commit(repo, f"refs/heads/{branch}") is not None
        )  # from an earlier attempt, possibly on another host
        base = None if branch_exists else self._resolve_commit(repo, worktree.ref or "HEAD")
        if not branch_exists and base is None:
            raise AgentError(f"{repo} has no commit {worktree.ref or 'HEAD'}", code="ref_missing")
        try:
            trees.discard(at)  # partially created or empty
            write_metadata(at, WorktreeMetadata(str(repo), branch, made=False))
            self._create(at, repo, common, branch, base)
            warnings = self._run_script(at, "populate_worktree", str(repo), self._read_ignore_rules(repo))
            write_metadata(at, WorktreeMetadata(str(repo), branch, made=True, base=base))
        except OSError as error:
            raise AgentError(f"cannot create the worktree: {error}", code="worktree_failed") from error
        return warnings

    def take_offline(self, at: Path) -> None:
        if (metadata := self.read_metadata(at)) is not None and not metadata.offline:
            write_metadata(at, replace(metadata, offline=True))

    def export(self, at: Path, *, with_history: bool) -> None:
        metadata, state = self.read_metadata(at), self.state_directory(at)
        if metadata is None:
            raise AgentError(f"{at} is not a worktree", code="worktree_failed")
        AgentUser(self.uid, self.gid).make_directory(state)
        history = str(HISTORY_COMMITS if with_history else 0)
        self._run_script(at, "export_git", str(state.resolve()), metadata.branch, metadata.base or "", history)

    def adopt(self, at: Path, files: Path, session_id: str, worktree: Worktree) -> list[str]:
        state = self.state_directory(at)
        if not state.is_dir():
            self.ensure(at, session_id, worktree)
            _swap_in(files, at)
            return ["the saved files have no git state, so the branch may start at another commit; check git status"]
        repo = self._resolve_repository(worktree.repo)
        common = self._find_common_dir(repo)
        base = (state / "base").read_text(encoding="ascii").strip() if not (state / "base").is_symlink() else None
        metadata = WorktreeMetadata(str(repo), BRANCH.format(session=session_id), made=False, base=base)
        write_metadata(at, metadata)
        AgentUser(self.uid, self.gid).make_directory(at)
        try:
            any_commit = self._git(repo, "rev-list", "-1", "--branches", "--remotes") or "HEAD"
            self._git(repo, *_ADD, "--no-checkout", "--detach", str(at), any_commit, creates=at)
            if (common / "git-crypt").is_dir():
                self._run(at, ("/bin/sh", "-c", _SHARE_KEYS))
            _swap_in(files, at)
            warnings = self._run_script(at, "import_git", str(state.resolve()), metadata.branch)
        except (_GitFailed, AgentError, OSError) as error:
            self._roll_back(at, repo, None)
            trees.discard(state)
            raise AgentError(f"cannot restore the worktree of {repo}: {error}", code="worktree_failed") from error
        write_metadata(at, replace(metadata, made=True))
        return warnings

    def is_committed(self, at: Path) -> bool:
        try:
            return self._find_unsaved_work(at) is None
        except _GitFailed:
            return False

    def list_changes(self, at: Path, paths: Sequence[str], *, untracked: bool) -> list[str] | None:
        kinds = ("--modified", "--others", "--exclude-standard") if untracked else ("--modified",)
        argv = ("git", "--literal-pathspecs", "ls-files", "-z", *kinds, "--", *paths)
        top = at.parent.resolve() / at.name
        user = AgentUser(self.uid, self.gid, self.sandbox, offline=True)
        own = (top, self.state_directory(top))
        try:
            done = user.run(argv, cwd=at, env=self._environment(at), timeout=self.timeout, own=own)
        except OSError:
            return None
        return None if done.returncode else os.fsdecode(done.stdout).split("\0")[:-1]

    def remove(self, at: Path) -> str | None:
        metadata = self.read_metadata(at)
        if metadata is None or not metadata.made:
            return self._remove_partial(at, metadata)
        try:
            reason = self._find_unsaved_work(at) if presence.is_directory(at) else None
            if reason is not None:
                return reason
            self._unregister(at, Path(metadata.repo))
            self._drop_branch(Path(metadata.repo), metadata.branch)
        except (_GitFailed, OSError) as error:
            return f"git failed: {error}"
        _metadata_path(at).unlink(missing_ok=True)
        return None

    def _unregister(self, at: Path, repo: Path) -> None:
        """Mark the directory for deletion, then unregister the worktree from git.

        Git runs as the agents' user, which could empty the directory but not remove it.
        """
        renamed = trees.move_to_trash(at)
        try:
            self._git(repo, "worktree", "remove", "-f", "-f", str(at))
        except _GitFailed:
            if renamed is not None:
                renamed.rename(at)
                raise
            log.info("worktree %s is not registered in %s", at, repo)

    # Creation

    def _resolve_repository(self, text: str) -> Path:
        repo = Path(os.path.realpath(text))
        if not self._is_allowed(repo):
            raise AgentError(
                f"repository {text} is not allowed on this worker",
                code="repository_not_allowed",
                hint="add its directory to OAH_WORKER__REPOSITORIES",
            )
        if not repo.is_dir():
            raise AgentError(f"repository {text} does not exist", code="repository_missing")
        return repo

    def _read_ignore_rules(self, repo: Path) -> str:
        """Return the user's global ignore rules if `.worktreeinclude` needs them. Git runs without the user's home."""
        if not os.path.exists(repo / ".worktreeinclude"):
            return ""
        user, env = AgentUser(self.uid, self.gid, self.sandbox), git_environment(repo, self.path)
        config = read_user_config(
            self.path, lambda argv: user.run(argv, cwd=repo, env=env, timeout=self.timeout).stdout
        )
        return os.fsdecode(config.ignore_rules.replace(b"\0", b""))

    def _is_allowed(self, path: Path) -> bool:
        return any(path.is_relative_to(os.path.realpath(root)) for root in (*self.allowed, *self.granted()))

    def _find_common_dir(self, at: Path, *, code: str = "not_a_repository") -> Path:
        """Return the directory's git common directory, without searching parent directories."""
        try:
            output = self._git(at, "rev-parse", "--path-format=absolute", "--git-common-dir")
        except _GitFailed as error:
            raise AgentError(f"{at} is not a git repository: {error}", code=code) from error
        common = Path(os.path.realpath(output))
        if not self._is_allowed(common):
            raise AgentError(f"{at} belongs to {common}, which is not allowed", code="repository_not_allowed")
        return common

    def _create(self, at: Path, repo: Path, common: Path, branch: str, base: str | None) -> None:
        """Add the worktree on a new branch from `base`, or on the existing branch if `base` is None."""
        at.mkdir(parents=True)
        if self.uid is not None:
            os.chown(at, self.uid, -1 if self.gid is None else self.gid)
        add = [str(at), branch] if base is None else ["--no-track", "-b", branch, str(at), base]
        try:
            if (common / "git-crypt").is_dir():
                self._git(repo, *_ADD, "--no-checkout", *add, creates=at)
                self._run(at, ("/bin/sh", "-c", f"{_SHARE_KEYS} && git reset -q --hard --no-recurse-submodules"))
            else:
                self._git(repo, *_ADD, *add, creates=at)
        except _GitFailed as error:
            self._roll_back(at, repo, None if base is None else (branch, base))
            raise AgentError(f"cannot create a worktree of {repo}: {error}", code="worktree_failed") from error

    def _roll_back(self, at: Path, repo: Path, made: tuple[str, str] | None) -> None:
        with contextlib.suppress(OSError):
            trees.discard(at)
        with contextlib.suppress(_GitFailed):
            self._git(repo, "worktree", "remove", "-f", "-f", str(at))
        if made is not None:
            with contextlib.suppress(_GitFailed):
                self._git(repo, "update-ref", "-d", f"refs/heads/{made[0]}", made[1])
        _metadata_path(at).unlink(missing_ok=True)

    def _resolve_commit(self, repo: Path, ref: str) -> str | None:
        with contextlib.suppress(_GitFailed):
            return self._git(repo, "rev-parse", "--verify", "--quiet", "--end-of-options", f"{ref}^{{commit}}")
        return None

    # Removal

    def _remove_partial(self, at: Path, note: WorktreeMetadata | None) -> str | None:
        if note is None:
            return "it is not a worktree"
        with contextlib.suppress(OSError):
            trees.discard(at)
        with contextlib.suppress(_GitFailed, OSError):
            self._git(Path(note.repo), "worktree", "remove", "-f", "-f", str(at))
        _metadata_path(at).unlink(missing_ok=True)
        return None

    def _find_unsaved_work(self, at: Path) -> str | None:
        status = self._run(at, ("/bin/sh", "-c", _STATUS)).splitlines()
        if denied := [line for line in status if line.endswith(": Permission denied")]:
            return f"git cannot read all of its files: {denied[0]}"
        if any(map(_CHANGE.match, status)):
            return "there are changes that are not committed"
        if not self._find_lasting_refs(at, "HEAD"):
            return "there are commits that are not on any branch"
        modules_dir = Path(self._git(at, "rev-parse", "--path-format=absolute", "--git-path", "modules"))
        if presence.is_directory(modules_dir) and self._run(
            at, ("/bin/sh", "-c", _SUBMODULE_COMMITS, str(modules_dir))
        ):
            return "there are submodules with commits of their own"
        return None

    def _drop_branch(self, repo: Path, branch: str) -> None:
        """Delete the branch only if another ref, such as a branch or a tag, contains its commits."""
        ref = f"refs/heads/{branch}"
        tip = self._resolve_commit(repo, ref)
        if tip is None:
            return
        if self._find_lasting_refs(repo, tip) - {ref}:
            self._git(repo, "update-ref", "-d", ref, tip)
        else:
            log.info("keeping branch %s of %s: its commits are on no other branch", branch, repo)

    def _find_lasting_refs(self, directory: Path, commit: str) -> set[str]:
        """Return up to 100 refs that contain the commit, without those in `_TEMPORARY_REFS`."""
        refs = self._git(directory, "for-each-ref", "--count=100", "--contains", commit, "--format=%(refname)")
        return {ref for ref in refs.split() if not ref.startswith(_TEMPORARY_REFS)}

    # Running git

    def _git(self, at: Path, *words: str, creates: Path | None = None) -> str:
        """Run git and return its stdout. Raises _GitFailed on failure or timeout."""
        return self._run(at, ("git", *words), creates=creates)

    def _run_script(self, at: Path, name: str, *arguments: str) -> list[str]:
        """Run several git commands in one sandbox and return their output lines. Raises AgentError."""
        script = (_SCRIPTS / f"{name}.sh").read_text(encoding="utf-8")
        try:
            return self._run(at, ("/bin/sh", "-c", script, name, *arguments)).splitlines()
        except _GitFailed as error:
            raise AgentError(f"git failed: {error}", code="worktree_failed") from error

    def _environment(self, at: Path) -> dict[str, str]:
        """Pass git's options in the environment, so that they also apply to the commands of a script."""
        settings = [*GIT[2::2], "user.name=OAH", "user.email=agent@oah.invalid"]
        if shutil.which("git-lfs", path=self.path):
            settings += ["filter.lfs.process=git-lfs filter-process --skip", "filter.lfs.clean=git-lfs clean -- %f"]
        return {**git_environment(at, self.path), "GIT_CONFIG_PARAMETERS": " ".join(f"'{each}'" for each in settings)}

    def _run(self, at: Path, argv: tuple[str, ...], *, creates: Path | None = None) -> str:
        env = self._environment(at)
        worktree = creates or at
        resolved = worktree.parent.resolve() / worktree.name
        metadata = self.read_metadata(worktree)
        own = () if metadata is None else (resolved, self.state_directory(resolved))
        user = AgentUser(self.uid, self.gid, self.sandbox, offline=metadata is not None and metadata.offline)
        try:
            result = user.run(argv, cwd=at, env=env, timeout=self.timeout, own=own)
        except TimeoutError as error:
            raise _GitFailed(str(error)) from None
        except OSError as error:
            raise _GitFailed(f"git cannot be run in {at}: {error.strerror}") from error
        if result.returncode:
            output = result.stderr.decode("utf-8", "replace").strip()
            raise _GitFailed(output[-_MAX_ERROR_CHARACTERS:] or f"exit status {result.returncode}")
        return result.stdout.decode("utf-8", "surrogateescape").strip()


def _swap_in(files: Path, at: Path) -> None:
    """Replace a new worktree's directory with `files`, keeping its link to the repository."""
    (at / ".git").rename(files / ".git")
    trees.discard(at)
    files.rename(at)


# Metadata files


def _metadata_path(at: Path) -> Path:
    return sidecar(at, "worktree")


def write_metadata(at: Path, note: WorktreeMetadata) -> None:
    """Replace a worktree's metadata file atomically. Raises OSError."""
    path = _metadata_path(at)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, json.dumps(asdict(note)))
