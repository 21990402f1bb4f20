"""Manage session homes as directories.

A home is `<data dir>/homes/<workspace>/<session>`. Shared homes use the same layout on a volume that all workers mount.
A sidecar file records which archive a home or working directory corresponds to. Each root directory has a random
storage ID in `.mark`: hosts with the same ID see the same homes, and a host that loses its disk gets a new ID.
"""

from __future__ import annotations

import contextlib
import logging
import os
import secrets
import socket
import tarfile
from dataclasses import dataclass, field, replace
from pathlib import Path

from oah.adapters.homes.archive import ArchiveTooLarge, pack_home, unpack_home
from oah.adapters.homes.work_archive import WorkArchives
from oah.adapters.homes.worktree import GitWorktrees, read_worktree_metadata
from oah.core.model.artifact import home_archive_prefix
from oah.core.model.home import HomeMode, HomeRules, SessionHome, Worktree
from oah.core.model.session import Session
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.blobs import Blobs
from oah.ports.homes import PreparedHome
from oah.ports.sandbox import Sandbox
from oah.ports.telemetry import NullTelemetry, Telemetry

log = logging.getLogger(__name__)
TRAVERSABLE_MODE = 0o711
"""Directory mode that lets agents running as another user traverse to their own directories."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeDirectories:
    """Locations and limits of session directories.

    Attributes:
        own: Root of this host's homes.
        work: Root of working directories for sessions that do not specify one.
        shared: Root of homes on the shared volume, if there is one.
        limit: Maximum size of a home archive, in bytes.
        work_limit: Maximum size of an archived working directory, in bytes. With 0, only homes are archived.
        work_exclude: Glob patterns of names left out of working directory archives.
        worktrees: Creates the working directories that are git worktrees.
    """

    own: Path
    work: Path
    shared: Path | None = None
    limit: int = 64 * 1024 * 1024
    work_limit: int = 2 * 1024**3
    work_exclude: tuple[str, ...] = ()
    uid: int | None = None
    gid: int | None = None
    worktrees: GitWorktrees = field(default_factory=GitWorktrees)
    sandbox: Sandbox | None = None

    @property
    def shared_work(self) -> Path | None:
        """Working directories of sessions with shared homes."""
        return None if self.shared is None else self.shared / ".work"


class DirectoryHomes:
    """`Homes` implementation called from slot threads. The session lease serialises calls for one session."""

    def __init__(
        self, directories: HomeDirectories, blobs: Blobs, *, host: str | None = None, telemetry: Telemetry | None = None
    ) -> None:
        self._telemetry = telemetry or NullTelemetry()
        self._telemetry.count("oah_session_archive_failures_total", 0)  # lets increase() see the first failure
        self._directories = directories
        self._blobs = blobs
        self._work = WorkArchives(
            blobs=blobs,
            limit=directories.work_limit,
            exclude=directories.work_exclude,
            uid=directories.uid,
            gid=directories.gid,
        )
        self._host = host or socket.gethostname()
        self._storage_ids: dict[Path, str] = {}

    def mark(self) -> str:
        """Return the storage ID of this host's homes. Raises OSError."""
        return self._storage_id(self._directories.own)

    def prepare(self, session: Session, rules: HomeRules) -> PreparedHome:
        """See ports.homes.Homes."""
        root, previous = self._root(rules.mode), session.home
        home = root / session.workspace_id / session.id
        cwd, own_cwd = self._prepare_cwd(session, rules)
        try:
            storage_id = self._storage_id(root)
            self._ensure_directory(home.parent)
            work_found = self._find_or_restore_work(Path(cwd), session, storage_id)
            found = self._find_or_restore(home, session, storage_id) and work_found
        except (OSError, tarfile.TarError, Unavailable) as error:
            raise AgentError(f"cannot prepare the session's files: {error}", code="home_unavailable") from error
        generation = 0 if previous is None else previous.generation
        state = SessionHome(mode=rules.mode, host=self._host, place=storage_id, cwd=cwd, generation=generation)
        if rules.mode is HomeMode.ARCHIVED and previous is not None:
            state = replace(
                state, archive=previous.archive if found else None, work=previous.work if work_found else ()
            )
        lost = None
        if previous is not None and not found:
            lost = "home_lost"
        elif previous is not None and rules.same_cwd and previous.cwd != cwd:
            lost = "cwd_changed"
        return PreparedHome(home=str(home), cwd=cwd, own_cwd=own_cwd, state=state, lost=lost)

    def save(self, place: PreparedHome, session: Session, rules: HomeRules) -> SessionHome:
        """See ports.homes.Homes."""
        state = place.state
        if rules.mode is not HomeMode.ARCHIVED:
            return state
        previous = session.home or state
        state = replace(
            state, archive=None, work=previous.work, generation=max(state.generation, previous.generation) + 1
        )
        prefix = f"{home_archive_prefix(session.id)}{state.generation:08d}"
        stored: set[str] = set()
        try:
            stored.update(self._blobs.keys(home_archive_prefix(session.id)))
            reusable = previous.work if stored.issuperset(previous.work) else ()
            state = replace(state, work=self._save_work(Path(place.cwd), session, prefix, reusable))
            state = replace(state, archive=self._save_home(Path(place.home), rules, prefix))
        except (ArchiveTooLarge, OSError, OahError, ValueError, RecursionError) as error:
            log.warning("session %s could not be archived and stays on this host: %s", session.id, error)
            self._telemetry.count("oah_session_archive_failures_total")
        _write_archive_key(Path(place.home), state.archive)
        # The previous archive is needed until this one is settled. Keys of this generation or later also stay, because
        # another worker may have taken over the session during a slow upload.
        with contextlib.suppress(OahError):
            for key in stored - {previous.archive, *previous.work}:
                if key < prefix:
                    self._blobs.delete(key)
        return state

    # Archives

    def _save_home(self, home: Path, rules: HomeRules, prefix: str) -> str:
        key = f"{prefix}-{secrets.token_hex(4)}.tar"
        data = pack_home(home, limit=self._directories.limit, exclude=rules.exclude, uid=self._directories.uid)
        self._blobs.put(key, data)
        return key

    def _save_work(self, cwd: Path, session: Session, prefix: str, reusable: tuple[str, ...]) -> tuple[str, ...]:
        """Archive the working directory, unless the session names its own: that one belongs to the user."""
        if session.cwd is not None or not self._work.limit or not cwd.is_dir():
            return ()
        archive = self._work.save(cwd, prefix, reusable)
        _write_archive_key(cwd, " ".join(archive))
        return archive

    def _find_or_restore(self, home: Path, session: Session, storage_id: str) -> bool:
        """Return whether the previous run's home is available, restoring it from its archive if needed."""
        previous = session.home
        if previous is None:
            return True
        if previous.archive is None:
            return previous.place == storage_id and home.is_dir()
        if home.is_dir() and _read_archive_key(home) == previous.archive:
            return True
        data = self._blobs.get(previous.archive)
        if data is None:
            return False
        unpack_home(data, home, uid=self._directories.uid, gid=self._directories.gid)
        _write_archive_key(home, previous.archive)
        return True

    def _find_or_restore_work(self, cwd: Path, session: Session, storage_id: str) -> bool:
        """Bring the working directory up to date. Return False if its archive is missing."""
        previous = session.home
        if previous is None or not previous.work or session.cwd is not None:
            return True
        newer_here = previous.archive is None and previous.place == storage_id
        if cwd.is_dir() and (newer_here or _read_archive_key(cwd) == " ".join(previous.work)):
            return True
        self._ensure_directory(cwd.parent)
        if not self._work.restore(cwd, previous.work):
            return False
        self._directories.worktrees.reset_index(cwd)
        _write_archive_key(cwd, " ".join(previous.work))
        return True

    # Directories

    def _root(self, mode: HomeMode) -> Path:
        if mode is not HomeMode.SHARED:
            return self._directories.own
        if self._directories.shared is None:
            raise AgentError(
                "the profile uses shared homes, but this worker has no shared directory",
                code="home_unavailable",
                hint="set OAH_HOMES_DIR to a directory that all workers mount at the same path",
            )
        return self._directories.shared

    def _prepare_cwd(self, session: Session, rules: HomeRules) -> tuple[str, bool]:
        if session.cwd is not None:
            if self._directories.sandbox is not None:
                self._directories.sandbox.authorize_cwd(session.cwd, session.workspace_id, session.id)
            return session.cwd, False
        shared = self._directories.shared_work if rules.mode is HomeMode.SHARED else None
        directory = (shared or self._directories.work) / session.id
        worktree = session.worktree or _resolve_worktree(directory, rules.worktree)
        if worktree is None:
            return str(directory), True
        try:
            self._ensure_directory(directory.parent)
        except OSError as error:
            raise AgentError(f"cannot create the directory for worktrees: {error}", code="home_unavailable") from error
        self._directories.worktrees.ensure(directory, session.id, worktree)
        return str(directory), False

    def _storage_id(self, root: Path) -> str:
        """Return the root directory's storage ID, creating both on first use."""
        found = self._storage_ids.get(root)
        if found is None:
            self._ensure_directory(root)
            path = root / ".mark"
            if not path.exists():
                temp_path = path.with_name(f".mark-{secrets.token_hex(4)}")
                temp_path.write_text(secrets.token_hex(8), encoding="ascii")
                try:
                    os.link(temp_path, path)  # atomic, and the first writer wins
                except FileExistsError:
                    pass
                except OSError:  # the volume does not support hard links
                    temp_path.replace(path)
                temp_path.unlink(missing_ok=True)
            found = self._storage_ids[root] = path.read_text(encoding="ascii").strip()
        return found

    def _ensure_directory(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        if self._directories.uid is not None:
            folder.chmod(TRAVERSABLE_MODE)


def _resolve_worktree(at: Path, worktree: Worktree | None) -> Worktree | None:
    """Choose the worktree settings. An existing directory keeps its kind even if the profile has since changed."""
    metadata = read_worktree_metadata(at)
    if metadata is not None:
        return Worktree(repo=metadata.repo) if worktree is None or metadata.made else worktree
    return None if at.exists() else worktree


def _write_archive_key(home: Path, key: str | None) -> None:
    with contextlib.suppress(OSError):
        path = home.with_name(f".{home.name}.archive")
        path.write_text(key or "", encoding="ascii")


def _read_archive_key(home: Path) -> str | None:
    try:
        return home.with_name(f".{home.name}.archive").read_text(encoding="ascii") or None
    except OSError:
        return None
