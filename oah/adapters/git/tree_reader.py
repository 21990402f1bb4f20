"""Read many files of a commit, with one git process for each level of directories."""

import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

from oah.adapters.git.transport import GitTransport
from oah.core.model.sessions.project_config import ProjectFile
from oah.errors import AgentError

_MAX_ENTRIES = 10_000
_MAX_BYTES = 64 * 1024 * 1024
_OBJECT = re.compile(rb"(\w+) (blob|tree|commit) (\d+)\n")
_BAD_LINK = re.compile(rb"(?:symlink|dangling|loop|notdir) (\d+)\n")


def read_files(git: GitTransport, repository: Path, commit: str, paths: Sequence[str]) -> dict[str, ProjectFile]:
    """Return the files at or below the paths. Links are followed only inside the commit. Raises AgentError."""
    files: dict[str, ProjectFile] = {}
    pending, count, size = dict.fromkeys(paths, False), 0, 0
    while pending:
        level, pending = pending, {}
        with tempfile.TemporaryFile(dir=git.private) as output:
            names = os.fsencode("".join(f"{commit}:{path}\n" for path in level))
            git.local(repository, "cat-file", "--batch", "--follow-symlinks", stdin=names, into=output)
            count, size = count + len(level), size + os.fstat(output.fileno()).st_size
            if count > _MAX_ENTRIES or size > _MAX_BYTES:
                limits = f"{_MAX_ENTRIES} files or {_MAX_BYTES >> 20} MiB"
                raise AgentError(f"{', '.join(paths)} have more than {limits}", code="repository_failed")
            output.seek(0)
            for path, is_executable in level.items():
                kind, data = _read_object(output)
                if kind == b"blob":
                    files[path] = ProjectFile(data, is_executable)
                elif kind == b"tree":
                    pending |= {
                        f"{path}/{name}": mode == b"100755" for mode, name in _list_tree(data, len(commit) // 2)
                    }
    return files


def _read_object(output: IO[bytes]) -> tuple[bytes, bytes]:
    """Return the next object's type and content. A missing object and a link that leads nowhere have no type."""
    header = output.readline()
    if found := _OBJECT.fullmatch(header):
        return found[2], output.read(int(found[3]) + 1)[:-1]
    if found := _BAD_LINK.fullmatch(header):
        output.read(int(found[1]) + 1)
    return b"", b""


def _list_tree(data: bytes, id_bytes: int) -> Iterator[tuple[bytes, str]]:
    for mode, name in re.findall(rb"(?s)(\d+) ([^\0]+)\0.{%d}" % id_bytes, data):
        text = os.fsdecode(name)
        if text.isprintable() and text not in (".", "..") and "/" not in text:
            yield mode, text
