"""Work on the repository in a session's directory, as the agents' user and in their sandbox."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import IO

from oah.adapters.git.command import BASE_REF, git_environment, shell_prelude
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.policy.snapshots import REBUILDABLE_NAMES
from oah.errors import AgentError

_MAX_TRACKED_FILES = 200
_SYNCED_REF = "refs/oah/synced"
"""The last head of the server's branch that the clone has pushed or taken in."""
# The agent's own index stays as it is.
_STAGE_PRIVATELY = """
export GIT_INDEX_FILE="$PWD/.git/oah-index"
rm -f .git/oah-index .git/oah-index.lock
trap 'rm -f .git/oah-index' EXIT
cp -p .git/index .git/oah-index 2>/dev/null
stage
staged=$?
[ $staged -le 1 ] || exit 1
"""
_CHECK_COMPLETE = f"""
if [ -n "$(g ls-files -u)" ] || [ -d .git/rebase-merge ] || [ -d .git/rebase-apply ]; then
  echo 'a merge or rebase is unfinished' >&2; exit 1
fi
{_STAGE_PRIVATELY}
[ $staged = 0 ] || exit 1
g ls-files -sz | grep -z ^160000 | cut -zf2- | tr '\\0' '\\n' | while IFS= read -r path; do
  [ -e "$path/.git" ] || continue
  base=$(g rev-parse -q --verify "{BASE_REF}:$path")
  unset GIT_INDEX_FILE
  if recorded=$(g rev-parse -q --verify ":0:$path") &&
    ! (g -C "$path" rev-parse HEAD; g -C "$path" reflog show --format=%H HEAD --) | grep -qFx "$recorded"; then
    echo "submodule $path is behind the branch; run git submodule update, or git add to keep it there" >&2; exit 1
  fi
  if [ -n "$(g -C "$path" status --porcelain; g -C "$path" rev-list -1 HEAD --not --remotes $base)" ] ||
    ! g config -f .gitmodules --get-regexp 'path$' | grep -qF ".path $path"; then
    echo "$path is a nested repository, or a submodule with changes that are not on its server" >&2; exit 1
  fi
done
"""
# A submodule that stays at its old commit would revert the merged update in the next commit.
_UPDATE_SUBMODULES = r"""
g -c core.quotePath=false diff-tree -r "$1" HEAD | sed -n 's/^:160000 160000 \([0-9a-f]*\) [^\t]*\t/\1 /p' |
  while read -r old path; do
    [ "$(g -C "$path" rev-parse HEAD)" != "$old" ] ||
      g --literal-pathspecs submodule -q update --no-fetch --checkout --recursive -- "$path" </dev/null || :
  done
"""
_MERGE = """
g rev-parse -q --verify MERGE_HEAD && { echo 'a merge is unfinished' >&2; exit 1; }
g merge -q --no-edit --no-gpg-sign --ff "$1" >&2 || { g merge --abort 2>/dev/null; exit 1; }
"""
# Move the work since commit $2 onto $1. Git reports success even if the uncommitted files then conflict.
_REPLAY = """
if [ -n "$(g ls-files -u)" ] || [ -e .git/MERGE_HEAD ] || [ -d .git/rebase-merge ] || [ -d .git/rebase-apply ]; then
  echo 'a merge or rebase is unfinished' >&2; exit 1
fi
before=$(g rev-parse HEAD)
g rebase -q --autostash --rebase-merges --no-gpg-sign --onto "$1" "$2" >&2 || { g rebase --abort 2>/dev/null; exit 1; }
[ -z "$(g ls-files -u)" ] || { g reset -q --hard "$before" && g stash pop -q --index; exit 1; }
"""
# The link commit tells git that the base branch ($2) includes the published commit ($1), so only later work is merged.
# After a conflict, or with a git older than 2.38, the branch stays as it is.
_MERGE_IF_SQUASHED = """
g index-pack --stdin || exit
g merge-base --is-ancestor "$1" HEAD && ! g diff --quiet "$2...$1" || exit 0
tree=$(g merge-tree --write-tree "$1" "$2") && [ "$tree" = "$(g rev-parse "$2^{tree}")" ] || exit 0
link=$(g commit-tree --no-gpg-sign -p "$1" -p "$2" -m 'Record the merged pull request' "$tree") || exit
g merge -q --no-gpg-sign --ff -m 'Merge the base branch' "$link" || g merge --abort || :
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class GitClone:
    """Implements `Clone`. Git reads the agent's own configuration from `home`, but runs no hooks."""

    top: Path
    home: Path
    branch: str
    user: AgentUser
    search_path: str
    timeout: timedelta

    def exists(self) -> bool:
        """Return whether the directory holds a repository."""
        return os.path.lexists(self.top / ".git")

    def adopt(self) -> str:
        """Give a clone that a fork inherited this session's branch, and return its base commit."""
        rename = 'case $(g branch --show-current) in oah/*) g branch -M "$1";; esac'
        return self._object_id(f"{rename}; g rev-parse --verify {BASE_REF}", self.branch)

    def is_set_up(self) -> bool:
        """Return whether the setup command has succeeded on these files."""
        return os.path.lexists(self.top / ".git/oah-setup-done")

    def mark_set_up(self, *, done: bool) -> None:
        """Record whether the setup command has succeeded."""
        self.shell(f"{'touch' if done else 'rm -f'} .git/oah-setup-done")

    @contextlib.contextmanager
    def ignoring_generated(self, *, edits: bool) -> Iterator[None]:
        """Ignore the block's new dependency directories, and its other files for as long as they are unchanged."""
        untracked, changed = self._untracked(), self._changes("AM")
        try:
            yield
        finally:
            directories = sorted(filter(self._holds_dependencies, self._untracked() - untracked))
            self._exclude(directories)
            after = self._changes("AM" if edits else "A")
            generated = {path: entry for path, entry in after.items() if path not in changed}
            self._append(".git/oah-generated", list(generated.values()))
            self._exclude(generated)  # This keeps them from the agent's own `git add -A`.

    def excluded_directories(self) -> list[str]:
        """Return the directories that commits leave out although the repository's own rules do not ignore them."""
        script = """
            grep -s '/$' .git/info/exclude > .git/oah-excluded
            g ls-files -oiz --directory --exclude-from=.git/oah-excluded && rm .git/oah-excluded"""
        return [path for path in self.shell(script).split("\0") if path.endswith("/")]

    def tree(self, commit: str | None = None) -> str:
        """Return the ID of a commit's tree, or of the tree that a commit would have now."""
        if commit is not None:
            return self._object_id('g rev-parse --verify "$1^{tree}"', commit)
        return self._object_id(_STAGE_PRIVATELY + "g write-tree")

    def commit(self, message: str) -> str:
        """Commit outstanding changes, if any, and return the head."""
        try:
            self.shell(_CHECK_COMPLETE)
        except AgentError as error:
            raise AgentError(f"a commit would leave out work: {error.message}", code="publish_incomplete") from error
        script = """
            export GIT_INDEX_FILE="$PWD/.git/index"
            stage || exit
            [ ! -e .git/MERGE_HEAD ] && g diff --cached --quiet || g commit -q --no-gpg-sign -F -"""
        self.shell(script, stdin=message.encode())
        return self.head()

    def head(self) -> str:
        """Return the current commit."""
        return self._object_id("g rev-parse --verify HEAD")

    def reset(self, commit: str) -> None:
        """Move the branch to a commit and keep the files."""
        self.shell('g reset -q "$1"', commit)

    def has(self, commit: str) -> bool:
        """Return whether the commit is or once was in the current branch's history."""
        former_heads = 'g reflog show --format=%H "$(g symbolic-ref -q HEAD || echo HEAD)" --'
        return bool(self.shell(f'{former_heads} | g rev-list --stdin HEAD -- | grep -Fxm1 "$1" || :', commit))

    def contains(self, commit: str, tip: str = "HEAD") -> bool:
        """Return whether the commit is in the history of `tip`."""
        return bool(self.shell('if g merge-base --is-ancestor "$1" "$2"; then echo yes; fi', commit, tip))

    def synced_commit(self) -> str | None:
        """Return the last head of the server's branch that the clone had, if it is still in the head's history."""
        return self._object_id(f"g rev-parse --verify {_SYNCED_REF}") if self.contains(_SYNCED_REF) else None

    def mark_synced(self, commit: str) -> None:
        """Record that the server's branch is at a commit of the head's history."""
        self.shell(
            f'g update-ref "refs/remotes/origin/$1" "$2" && g update-ref {_SYNCED_REF} "$2"', self.branch, commit
        )

    def track(self, branch: str, commit: str, pack: IO[bytes]) -> None:
        """Store a pack of commits from the server as a remote-tracking branch."""
        self.shell('g index-pack --stdin && g update-ref "refs/remotes/origin/$1" "$2"', branch, commit, stdin=pack)

    def merge(self, commit: str, pack: IO[bytes], *, dropped: str | None) -> None:
        """Store a pack of commits from the server as the remote-tracking branch, and merge that.

        With `dropped`, only the later work is kept, on top of the server's commits.
        """
        name = f"origin/{self.branch}"
        self.track(self.branch, commit, pack)
        before = self.head()
        try:
            self._refuse_overwrite(commit)
            self.shell(_REPLAY if dropped else _MERGE, name, dropped or "")
        except AgentError as error:
            remedy = f"run `git rebase --onto {name} {dropped[:12]}`" if dropped else f"merge {name}"
            raise AgentError(
                f"the branch has commits on the server that cannot be merged automatically: {error.message}",
                code="publish_conflict",
                hint=f"ask the agent to {remedy}, then publish again",
            ) from error
        self.mark_synced(commit)
        self.shell(_UPDATE_SUBMODULES, before)

    def merge_if_squashed(self, published: str, tip: str, pack: IO[bytes]) -> None:
        """Store a pack with the base branch's tip, and merge it if it has the changes of `published`."""
        before = self.head()
        self.shell(_MERGE_IF_SQUASHED, published, tip, stdin=pack)
        self.shell(_UPDATE_SUBMODULES, before)

    def lacks_submodule_commit(self, path: str, commit: str) -> bool:
        """Return whether a submodule is checked out and cannot be updated to a commit."""
        script = '[ ! -e "$1/.git" ] || [ -n "$(g -C "$1" branch -r --contains "$2")" ] || echo yes'
        return bool(self.shell(script, path, commit))

    def store_submodule_commit(self, path: str, commit: str, pack: IO[bytes]) -> None:
        """Store a pack from a submodule's server, if the submodule is checked out."""
        store = 'g -C "$1" index-pack --stdin && g -C "$1" update-ref "refs/remotes/oah/$2" "$2"'
        self.shell(f'[ ! -e "$1/.git" ] || {{ {store}; }}', path, commit, stdin=pack)

    def shell(self, script: str, *arguments: str, stdin: bytes | IO[bytes] = b"", into: IO[bytes] | None = None) -> str:
        """Run a script in which `g` is git, and return its output unless that goes `into` a file."""
        env = git_environment(self.top, self.search_path) | {"HOME": str(self.home)}
        del env["GIT_CONFIG_GLOBAL"]
        argv = ("/bin/sh", "-c", shell_prelude() + script, "sh", *arguments)
        own = (self.top, self.home)
        done = self.user.run(argv, cwd=self.top, env=env, timeout=self.timeout, own=own, stdin=stdin, stdout=into)
        if done.returncode:
            raise AgentError(" ".join(done.stderr.decode(errors="replace").split())[-800:], code="repository_failed")
        return os.fsdecode(done.stdout).rstrip("\n")

    def _object_id(self, script: str, *arguments: str) -> str:
        """Validate an ID, because the agent can influence it and the worker passes it to its own git."""
        found = self.shell(script, *arguments)
        if not re.fullmatch(r"[0-9a-f]{40}|[0-9a-f]{64}", found):
            raise AgentError("git returned an invalid object ID", code="repository_failed")
        return found

    def _refuse_overwrite(self, commit: str) -> None:
        """Protect the agent's edits of generated files, which a merge would overwrite because they are excluded."""
        if names := self._changes("A").keys() & set(self.shell('g ls-tree -rz --name-only "$1"', commit).split("\0")):
            raise AgentError(f"they would overwrite {', '.join(sorted(names))}", code="repository_failed")

    def _untracked(self) -> set[str]:
        return set(self.shell("g ls-files -oz --exclude-standard --directory --no-empty-directory").split("\0"))

    def _holds_dependencies(self, path: str) -> bool:
        """Return whether to ignore a new directory as a whole. A small one may also receive the agent's own files."""
        if not path.endswith("/"):
            return False
        if Path(path).name in REBUILDABLE_NAMES:
            return True
        entries = self.shell('g --literal-pathspecs ls-files -oz --exclude-standard -- "$1"', path).split("\0")
        return len(entries) > _MAX_TRACKED_FILES or any(entry.endswith("/") for entry in entries)  # a nested clone

    def _changes(self, kinds: str) -> dict[str, str]:
        """Return the uncommitted files of these kinds, each with its line in `git ls-files --stage`."""
        fields = self.shell(_STAGE_PRIVATELY + 'g diff-index --cached -z --diff-filter="$1" HEAD', kinds).split("\0")
        rows = zip(map(str.split, fields[::2]), fields[1::2], strict=False)
        return {path: f"{mode} {blob} 0\t{path}" for (_, mode, _, blob, _), path in rows}

    def _exclude(self, paths: Iterable[str]) -> None:
        self._append(".git/info/exclude", ["/" + re.sub(r"[*?\[\\ ]", r"\\\g<0>", path) for path in paths])

    def _append(self, name: str, lines: list[str]) -> None:
        if text := "".join(f"{line}\n" for line in lines if "\n" not in line):
            self.shell('mkdir -p .git/info && cat >> "$1"', name, stdin=os.fsencode(text))
