"""ports.homes.Homes on directories.

`<data dir>/homes/<workspace>/<session>` is the home of a session, for shared ones the same below the directory that all
workers mount. Beside it lies a note that says which archive it is a copy of. Each directory of homes carries a mark:
two hosts with the same mark have the same homes, and a host that lost its disk has another.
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

from oah.adapters.homes.packing import ArchiveTooLarge, pack_home, unpack_home
from oah.adapters.homes.worktree import GitWorktrees, read_worktree_metadata
from oah.core.model.artifact import home_archive_prefix
from oah.core.model.home import HomeMode, HomeRules, SessionHome, Worktree
from oah.core.model.session import Session
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.blobs import Blobs
from oah.ports.homes import PreparedHome

log = logging.getLogger(__name__)
TRAVERSABLE_MODE = 0o711
"""Where agents run as another user they pass through to what is theirs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeDirectories:
    """`own`: homes of this host. `shared`: those on the volume, None: there is none. `work`: working directories of
    sessions that name none. `limit`: bytes of a packed home. `worktrees`: makes those that are to be worktrees."""

    own: Path
    work: Path
    shared: Path | None = None
    limit: int = 64 * 1024 * 1024
    uid: int | None = None
    gid: int | None = None
    worktrees: GitWorktrees = field(default_factory=GitWorktrees)

    @property
    def shared_work(self) -> Path | None:
        """Working directories of sessions with shared homes."""
        return None if self.shared is None else self.shared / ".work"


class DirectoryHomes:
    """See the module. Called from slot threads; no two at once for one session, which the session's lock sees to."""

    def __init__(self, directories: HomeDirectories, blobs: Blobs, *, host: str | None = None) -> None:
        self._directories = directories
        self._blobs = blobs
        self._host = host or socket.gethostname()
        self._storage_ids: dict[Path, str] = {}

    def mark(self) -> str:
        """Of the homes of this host. Raises OSError."""
        return self._storage_id(self._directories.own)

    def prepare(self, session: Session, rules: HomeRules) -> PreparedHome:
        """See ports.homes.Homes."""
        root, previous = self._root(rules.mode), session.home
        home = root / session.workspace_id / session.id
        cwd, own_cwd = self._prepare_cwd(session, rules)
        try:
            storage_id = self._storage_id(root)
            self._ensure_directory(home.parent)
            found = self._find_or_restore(home, session, rules, storage_id)
        except (OSError, tarfile.TarError, Unavailable) as error:
            raise AgentError(f"no home for the agent: {error}", code="home_unavailable") from error
        state = SessionHome(mode=rules.mode, host=self._host, place=storage_id, cwd=cwd)
        if rules.mode is HomeMode.ARCHIVED and previous is not None and found:
            state = replace(state, archive=previous.archive, generation=previous.generation)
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
        home = Path(place.home)
        generation = max(state.generation, 0 if session.home is None else session.home.generation) + 1
        key = f"{home_archive_prefix(session.id)}{generation:08d}-{secrets.token_hex(4)}.tar"
        try:
            data = pack_home(home, limit=self._directories.limit, exclude=rules.exclude, uid=self._directories.uid)
            self._blobs.put(key, data)
        except (ArchiveTooLarge, OSError, OahError, ValueError, RecursionError) as error:
            log.warning("the home of session %s is not archived: %r", session.id, error)
            _write_archive_key(home, None)
            return replace(state, archive=None, generation=generation)
        _write_archive_key(home, key)
        self._prune_archives(session, key, generation)
        return replace(state, archive=key, generation=generation)

    # -- which copy -------------------------------------------------------------------------------------------------

    def _find_or_restore(self, home: Path, session: Session, rules: HomeRules, mark: str) -> bool:
        """Whether the home of the last run is here now."""
        previous = session.home
        if previous is None:
            return True
        is_local = previous.place == mark and home.is_dir()
        if rules.mode is not HomeMode.ARCHIVED or previous.mode is not HomeMode.ARCHIVED:
            return is_local
        if home.is_dir() and previous.archive is not None and _read_archive_key(home) == previous.archive:
            return True
        if previous.archive is None:
            return is_local
        data = self._blobs.get(previous.archive)
        if data is None:
            return False
        unpack_home(data, home, uid=self._directories.uid, gid=self._directories.gid)
        _write_archive_key(home, previous.archive)
        return True

    def _prune_archives(self, session: Session, new: str, generation: int) -> None:
        """Archives before the one that the session names: it is needed until the new one is settled. None of this
        generation or a later one: where packing took long, the session may be somebody else's by now."""
        kept = (new, None if session.home is None else session.home.archive)
        with contextlib.suppress(OahError, OSError):
            for key in list(self._blobs.keys(home_archive_prefix(session.id))):
                if key not in kept and key < f"{home_archive_prefix(session.id)}{generation:08d}":
                    self._blobs.delete(key)

    # -- directories ------------------------------------------------------------------------------------------------

    def _root(self, mode: HomeMode) -> Path:
        if mode is not HomeMode.SHARED:
            return self._directories.own
        if self._directories.shared is None:
            raise AgentError(
                "its homes are shared, and this worker has no directory for them",
                code="home_unavailable",
                hint="set OAH_HOMES_DIR to a directory that all workers mount at the same path",
            )
        return self._directories.shared

    def _prepare_cwd(self, session: Session, rules: HomeRules) -> tuple[str, bool]:
        if session.cwd is not None:
            return session.cwd, False
        shared = self._directories.shared_work if rules.mode is HomeMode.SHARED else None
        directory = (shared or self._directories.work) / session.id
        worktree = session.worktree or _resolve_worktree(directory, rules.worktree)
        if worktree is None:
            return str(directory), True
        try:
            self._ensure_directory(directory.parent)
        except OSError as error:
            raise AgentError(f"no directory for worktrees: {error}", code="home_unavailable") from error
        self._directories.worktrees.ensure(directory, session.id, worktree)
        return str(directory), False

    def _storage_id(self, root: Path) -> str:
        """Of a directory of homes; made with it."""
        found = self._storage_ids.get(root)
        if found is None:
            self._ensure_directory(root)
            path = root / ".mark"
            if not path.exists():
                temp_path = path.with_name(f".mark-{secrets.token_hex(4)}")
                temp_path.write_text(secrets.token_hex(8), encoding="ascii")
                try:
                    os.link(temp_path, path)  # whole, and the first one's
                except FileExistsError:
                    pass
                except OSError:  # a volume without links
                    temp_path.replace(path)
                temp_path.unlink(missing_ok=True)
            found = self._storage_ids[root] = path.read_text(encoding="ascii").strip()
        return found

    def _ensure_directory(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        if self._directories.uid is not None:
            folder.chmod(TRAVERSABLE_MODE)


def _resolve_worktree(at: Path, worktree: Worktree | None) -> Worktree | None:
    """A session stays what it was when its profile says otherwise now."""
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
