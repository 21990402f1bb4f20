"""A fleet with the chart's storage settings, whose two workers each have a small disk. Mounting them needs root."""

import contextlib
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.harnesses.arena import open_fleet_harness
from tests.support.waiting import eventually

WORKERS = FIRST, SECOND = "worker-1", "worker-2"
DISK_MIB = 40


@contextlib.contextmanager
def small_disk_fleet(postgres_server, *, prepare=lambda data_dir: None, options=None, **settings):
    """Start the fleet. `prepare` is called with the data directory of each process before that.

    `options` are arguments of `Fleet`.
    """

    def prepare_all(directory, *_):
        for data_dir in (directory / "d", *(Path(each["OAH_DATA_DIR"]) for each in own.values())):
            prepare(data_dir)
        return own

    with contextlib.ExitStack() as stack:
        own = {}
        for worker in WORKERS:
            path = stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-d-", dir="/tmp"))
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "oah", path], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", path], check=True)
            own[worker] = {"OAH_DATA_DIR": path}
        env = {"OAH_HOMES_MODE": "archived", "OAH_BLOBS_URL": "database://", **settings}
        options = {"slots": 2, **(options or {})}
        yield stack.enter_context(open_fleet_harness(postgres_server, env=env, own=prepare_all, **options))


def disk(arena, worker):
    return Path(arena.fleet.plan.own[worker]["OAH_DATA_DIR"])


def restart(arena, worker, *, lose_disk=False):
    arena.fleet.kill(worker)
    start_again(arena, worker, lose_disk=lose_disk)


def start_again(arena, worker, *, lose_disk=False):
    if lose_disk:  # The PTY host moves the directories back after the worker's death.
        eventually(lambda: not any(disk(arena, worker).glob(".session-roots/ses_*")), within=60)
    for name in ("homes", "work") if lose_disk else ():
        shutil.rmtree(disk(arena, worker) / name, ignore_errors=True)
    arena.fleet.restart(worker)
    arena.fleet.wait_workers()


def complete(arena, session, script):
    """Run a script, which must succeed, and return the run's row."""
    [row] = arena.wait_done(arena.submit(session, script), within=90)
    assert row["status"] == "completed", arena.story(row["id"])
    return row
