"""Assemble a worker's checkouts, diff capture and file transfer."""

from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path

from oah.adapters.git.checkouts import GitCheckouts
from oah.adapters.git.diffs import GitChanges
from oah.adapters.homes.setup_cache import BlobSetupCaches
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.local import HostDirectories
from oah.bootstrap.isolation.sandbox import list_hidden_paths
from oah.bootstrap.sessions.agent_path import agent_path
from oah.bootstrap.storage.homes import build_home_directories
from oah.ports.blobs import Blobs
from oah.runtime.project_data import projects_directory
from oah.settings import Settings


def build_host_directories(settings: Settings) -> HostDirectories:
    """Build access to the working directories on this host."""
    roots = build_home_directories(settings)
    return HostDirectories(
        work=tuple(filter(None, (roots.work, roots.shared_work))),
        private=_private_directories(settings),
        limit=settings.limits.download_bytes,
        user=AgentUser(roots.uid, roots.gid, roots.sandbox),
    )


def build_change_tracker(settings: Settings, blobs: Blobs, granted: Callable[[], Sequence[Path]] = tuple) -> GitChanges:
    """Build the tracker that captures the diffs of runs.

    `granted` returns the repositories that may have worktrees, besides those in the worker's settings.
    """
    roots = build_home_directories(settings, granted)
    return GitChanges(
        blobs=blobs,
        work=roots.work,
        private=_private_directories(settings),
        limit=settings.limits.diff_bytes,
        worktree_base=lambda top: found.base if (found := roots.worktrees.read_metadata(top)) else None,
        user=AgentUser(roots.uid, roots.gid, roots.sandbox),
        search_path=agent_path(settings),
        timeout=timedelta(seconds=settings.worker.git_seconds),
    )


def build_checkouts(settings: Settings) -> GitCheckouts:
    """Build access to the remote repositories that this worker may use."""
    roots = build_home_directories(settings)
    return GitCheckouts(
        caches=settings.data_dir / "repositories",
        allowed=settings.worker.repository_urls,
        user=AgentUser(roots.uid, roots.gid, roots.sandbox),
        search_path=agent_path(settings),
        timeout=timedelta(seconds=settings.worker.git_seconds),
    )


def build_setup_caches(settings: Settings, blobs: Blobs) -> BlobSetupCaches:
    """Build the cache of the results of repositories' setups."""
    roots = build_home_directories(settings)
    return BlobSetupCaches(blobs=blobs, limit=roots.work_limit, user=roots.user, search_path=agent_path(settings))


def _private_directories(settings: Settings) -> tuple[Path, ...]:
    return (*map(Path, list_hidden_paths(settings)), projects_directory().resolve())
