"""Repair a host's sessions after their project or data directory has moved. No server may be using the data."""

from contextlib import closing
from pathlib import Path

from oah.adapters.agents.profiles import read_catalogue
from oah.adapters.git.worktree_links import relink_worktree
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.repairs import relocate_home, relocate_references
from oah.bootstrap.storage.homes import build_home_directories
from oah.core.dialogue.config.home_and_limits import parse_home_rules
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.model.sessions.session import Session
from oah.core.model.storage.home import HomeMode, HomeRules
from oah.core.model.storage.path_moves import PathMoves
from oah.resources.process import open_database
from oah.settings import Settings


def relocate_sessions(settings: Settings, moves: PathMoves) -> None:
    """Update the paths in the database, in homes and in worktrees. It can be repeated. Raises OSError or OahError."""
    directories = build_home_directories(settings)
    mark = directories.own / ".mark"
    if not mark.exists():  # No worker has run here.
        return
    profiles = read_catalogue(settings.data_dir / PROFILES_DIR).profiles
    with closing(open_database(settings)) as store:
        if settings.database_url is None:
            store.migrate()
        sessions = store.sessions.relocate_sessions(moves, place=mark.read_text(encoding="ascii").strip())
    for session in sessions:
        profile = profiles.get(session.lane.profile)
        rules = parse_home_rules(profile.tables if profile else {}, HomeMode.LOCAL)
        _relocate_files(directories, session, rules, moves)


def _relocate_files(directories: HomeDirectories, session: Session, rules: HomeRules, moves: PathMoves) -> None:
    home = directories.own / session.workspace_id / session.id
    work = directories.work / session.id
    paths = (home, Path(session.cwd) if session.cwd else work)
    own_moves = {moves.find_origin(str(path)): str(path) for path in paths}
    if work.is_dir():
        relink_worktree(work, moves)
        relocate_references(work, own_moves, directories.user)
    if home.is_dir():
        relocate_references(home, own_moves, directories.user)
        relocate_home(home, own_moves, rules)
