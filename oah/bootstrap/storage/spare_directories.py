"""Assemble a worker's spare directories."""

import shutil

from oah.adapters.git.spare_checkouts import GitSpareCheckouts
from oah.adapters.homes.snapshots.format import HOME, WORK
from oah.adapters.homes.spare_directories import LocalSpareDirectories, SpareLimits
from oah.adapters.homes.spare_storage import SpareStorage, locate_spares
from oah.adapters.system.host_stats import read_disk_usage
from oah.bootstrap.isolation.sandbox import build_sandbox, find_isolation_gap
from oah.bootstrap.storage.homes import build_home_directories
from oah.bootstrap.storage.workdir import build_checkouts
from oah.core.policy.storage import spare_directories as policy
from oah.resources.process import ProcessResources
from oah.settings import Settings


def build_spares(resources: ProcessResources, worker_id: str) -> LocalSpareDirectories:
    """Build the manager of a worker's spares, which are checkouts and setup results prepared for future sessions.

    It is needed even if spares are turned off, because new sessions unpack their cached setups in its directories.
    """
    settings = resources.settings
    section, roots, checkouts = settings.worker, build_home_directories(settings), build_checkouts(settings)

    def find_max_bytes() -> int:
        disk_bytes = section.disk_bytes or shutil.disk_usage(roots.work).total
        return policy.find_size_limit(disk_bytes, single_use=section.single_use)

    def has_room(adding: int) -> bool:
        usages = map(read_disk_usage, (roots.work, roots.own))
        return all(policy.has_room(each, pressure=section.pressure.disk, adding=adding) for each in usages)

    return LocalSpareDirectories(
        {WORK: SpareStorage(roots.work, worker_id), HOME: SpareStorage(roots.own, worker_id)},
        resources.blobs,
        git=GitSpareCheckouts(caches=checkouts.caches, allowed=checkouts.allowed, search_path=checkouts.search_path),
        user=roots.user,
        limits=SpareLimits(max_bytes=find_max_bytes, has_room=has_room),
        telemetry=resources.telemetry,
    )


def may_keep_spares(settings: Settings) -> bool:
    """Return whether spare directories are turned on, and the sandbox hides them from all sessions.

    A single-use worker needs no sandbox for that, because it deletes its spare instead.
    """
    section = settings.worker
    if not section.spare_directories or section.single_use:
        return section.spare_directories
    sandbox, roots = build_sandbox(settings), build_home_directories(settings)
    if sandbox is None or find_isolation_gap(settings) is not None:
        return False
    return all(sandbox.policy.hides(str(locate_spares(root))) for root in (roots.work, roots.own))
