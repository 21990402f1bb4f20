"""Refuse a push that would add a secret to the server.

In an ordinary file, only added lines count. An LFS file is scanned as a whole, so a secret in it blocks the push even
if the server already has that secret.
"""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from oah.adapters.git.transport import GitTransport
from oah.errors import AgentError
from oah.ports.repositories import SecretScanner

_NO_BLOB = ("000000", "160000")
"""The modes of an absent file and of a submodule."""


def scan_commits(git: GitTransport, repository: Path, revisions: bytes, objects: bytes, find: SecretScanner) -> None:
    """Raise `publish_contains_secret` if a commit adds a secret, even one that a later commit removes.

    One pass over all new objects clears most pushes. Only after a hit is each file compared with its earlier versions.
    """
    with tempfile.TemporaryFile(dir=repository) as content:
        git.local(repository, "cat-file", "--batch", stdin=objects, into=content)
        if find(_read_chunks(content)) is None:
            return
    for commit in git.local(repository, "rev-list", "--reverse", "--stdin", stdin=revisions).split():
        _refuse(find([_read_object(git, repository, commit)]), f"the message of commit {commit[:12]}")
        listing = git.local(
            repository, "diff-tree", "-r", "-c", "-z", "-M", "--raw", "--root", "--no-commit-id", commit
        )
        for path, is_new, blobs in _parse_changes(listing):
            *earlier, lines = (_read_object(git, repository, each).split(b"\n") if each else [] for each in blobs)
            known = set().union(*earlier)
            _refuse(find([b"\n".join(line for line in lines if line not in known)]), path)
            if is_new:
                _refuse(find([path.encode(errors="replace")]), f"a file name in commit {commit[:12]}")


def scan_file(content: IO[bytes], name: str, find: SecretScanner) -> None:
    """Raise `publish_contains_secret` if any part of a file is a secret."""
    _refuse(find(_read_chunks(content)), name)


def _parse_changes(listing: str) -> Iterator[tuple[str, bool, list[str | None]]]:
    """Yield each path, whether that name is new, and its blobs in the parents and in the commit."""
    fields = iter(listing.split("\0"))
    for entry in fields:
        if not entry.startswith(":"):
            continue
        *columns, status = entry.lstrip(":").split()
        count, path = len(columns) // 2, next(fields)
        if count == 2 and status[0] == "R":
            path = next(fields)
        blobs = [
            None if mode in _NO_BLOB else blob for mode, blob in zip(columns[:count], columns[count:], strict=True)
        ]
        yield path, status[0] in "AR", blobs


def _read_object(git: GitTransport, repository: Path, name: str) -> bytes:
    with tempfile.TemporaryFile(dir=repository) as content:
        git.local(repository, "cat-file", "-p", name, into=content)
        content.seek(0)
        return content.read()


def _read_chunks(content: IO[bytes]) -> Iterator[bytes]:
    content.seek(0)
    return iter(lambda: content.read(1 << 20), b"")


def _refuse(secret: str | None, place: str) -> None:
    if secret is not None:
        raise AgentError(
            f"the change adds the secret {secret} to {place}, so nothing was pushed",
            code="publish_contains_secret",
            hint="ask the agent to remove it from the files and from its own commits",
        )
