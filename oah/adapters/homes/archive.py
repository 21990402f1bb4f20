"""Restore the tar archives that releases up to 0.2.0 wrote."""

import gzip
import os
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Sequence
from pathlib import Path

from oah.adapters.homes.snapshots.format import SnapshotDamaged
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.ports.blobs import Blobs


def unpack_archive(blobs: Blobs, keys: Sequence[str], directory: Path, user: AgentUser) -> None:
    """Extract concatenated blobs into an empty private directory. Raises SnapshotDamaged, OSError or Unavailable."""
    with tempfile.TemporaryFile(dir=directory.parent) as spool:
        for key in keys:
            data = blobs.get(key)
            if data is None:
                raise SnapshotDamaged(f"blob {key} is missing")
            spool.write(data)
        spool.seek(0)
        compressed = not keys[0].endswith(".tar")
        try:
            with tarfile.open(fileobj=spool, mode="r:gz" if compressed else "r:", ignore_zeros=compressed) as tar:
                _extract(tar, directory)
        except (EOFError, zlib.error, gzip.BadGzipFile, tarfile.TarError) as error:
            raise SnapshotDamaged(f"archive {keys[0]} is damaged: {error}") from error
    for folder, folders, files in os.walk(directory):
        for name in (*folders, *files):
            user.give_link(os.path.join(folder, name))


def _extract(tar: tarfile.TarFile, root: Path) -> None:
    """Extract into an empty directory.

    Links are created last, so nothing is written through one. The standard extraction filters are not used because
    they drop the absolute links of virtual environments.
    """
    links: dict[Path, str] = {}
    for member in tar:
        name = Path(member.name)
        if name.is_absolute() or ".." in name.parts or not name.parts:
            continue
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if member.issym():
            links[path] = member.linkname
        elif member.isdir():
            path.mkdir(exist_ok=True)
            path.chmod(member.mode & 0o777 | 0o700)
        elif member.isreg() and (source := tar.extractfile(member)) is not None:
            with source, path.open("wb") as file:
                shutil.copyfileobj(source, file)
            path.chmod(member.mode & 0o777)
            os.utime(path, (member.mtime, member.mtime))
    created = [path for path in links if not path.exists()]
    for path in created:
        path.symlink_to(links[path])
