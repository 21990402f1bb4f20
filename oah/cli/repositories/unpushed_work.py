"""Notice work in the user's checkout that a session on the git server's branch would lack."""

import os
import re
import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

from oah.cli.repositories.local_checkout import run_git
from oah.core.parsing.git_url import parse_git_url

_SERVER_SECONDS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class UnpushedWork:
    """The work on a local branch that a remote lacks. `has_edits` means uncommitted files on that branch."""

    remote: str
    branch: str
    commits: int
    has_edits: bool

    @property
    def push_command(self) -> str:
        """The command that pushes the commits."""
        return shlex.join(("git", "push", "-u", self.remote, self.branch))


def find_unpushed_work(checkout: Path, url: str, branch: str) -> UnpushedWork | None:
    """Compare a local branch with the server's. Return None if the checkout lacks that repository or that branch."""
    local = f"refs/heads/{branch}"
    remote = _find_remote(checkout, url)
    if remote is None or not _has_commit(checkout, local):
        return None
    tracked = f"refs/remotes/{remote}/{branch}"
    commits = _count(checkout, local, tracked if _has_commit(checkout, tracked) else f"--remotes={remote}")
    # A push to a URL, or from another clone, leaves the tracking branch behind. So the server has the last word.
    if commits and (head := _read_servers_head(checkout, remote, local)) and _has_commit(checkout, head):
        commits = _count(checkout, local, head)
    is_current = _read(checkout, "symbolic-ref", "-q", "HEAD") == local
    has_edits = is_current and bool(_read(checkout, "--no-optional-locks", "status", "--porcelain"))
    return UnpushedWork(remote=remote, branch=branch, commits=commits, has_edits=has_edits)


def _find_remote(checkout: Path, url: str) -> str | None:
    """Return the name of the remote with this repository, whichever transport it uses."""
    wanted = _identify(url)
    rows = (line.split() for line in _read(checkout, "remote", "-v").splitlines())
    return next((row[0] for row in rows if wanted and len(row) > 1 and _identify(row[1]) == wanted), None)


def _identify(url: str) -> tuple[str, str] | None:
    try:
        address = parse_git_url(re.sub(r"^(https?://)[^/]*@", r"\1", url))
    except ValueError:
        return None
    return address.host, address.path.lower()


def _read_servers_head(checkout: Path, remote: str, ref: str) -> str | None:
    """Return the server's commit of a branch, or None if it has none or does not answer without a question."""
    try:
        done = subprocess.run(
            ("git", "ls-remote", "--", remote, ref),
            cwd=checkout,
            env={**os.environ, "GIT_TERMINAL_PROMPT": "0"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=_SERVER_SECONDS,
            start_new_session=True,  # Without a terminal, ssh cannot ask for a passphrase.
            check=False,
        )
    except subprocess.TimeoutExpired:
        return None
    return os.fsdecode(done.stdout).partition("\t")[0] or None


def _has_commit(checkout: Path, name: str) -> bool:
    return bool(_read(checkout, "rev-parse", "-q", "--verify", f"{name}^{{commit}}"))


def _count(checkout: Path, ref: str, excluded: str) -> int:
    return int(_read(checkout, "rev-list", "--count", ref, "--not", excluded, "--") or 0)


def _read(checkout: Path, *arguments: str) -> str:
    return os.fsdecode(run_git(checkout, *arguments).stdout).strip()
