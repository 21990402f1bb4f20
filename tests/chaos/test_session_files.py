"""Edit and commit on a real fleet, with one fault of each kind in an order that OAH_CHAOS_SEED chooses."""

import json
import os
import random

import pytest

from tests.support import eventually
from tests.support.checks.verdict import find_lost_files
from tests.support.harnesses.small_disks import DISK_MIB, WORKERS, complete, disk, restart, small_disk_fleet

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(420)]

# The first digest ignores the run's own changes, so a repeated attempt is checked too.
TURN = """
digest() { { find . ~/talk* -name .git -prune -o -type f -execdir sha1sum {} +; git log --format='%H %s'; } |
    grep -v "$1" | sort | sha1sum | cut -c-40; }
before=$(digest $OAH_RUN_ID)
head -c 200K /dev/urandom > $OAH_RUN_ID; date +%N > ~/talk-$OAH_RUN_ID
git add -A; git commit -qm $OAH_RUN_ID; date +%N > draft-$OAH_RUN_ID
echo oah-files $before $(digest nothing)
"""


class Scenario:
    def __init__(self, arena):
        self.arena, self.worker, self.session, self.runs = arena, WORKERS[0], arena.session("exec"), []
        arena.only(self.worker)
        complete(arena, self.session, "git init -q; touch ~/talk")

    def turn(self, extra=""):
        self.runs.append(complete(self.arena, self.session, TURN + extra))

    def move(self):
        [self.worker] = set(WORKERS) - {self.worker}
        self.arena.only(self.worker)

    def kill_during_save(self):
        run = self.arena.submit(self.session, TURN + "truncate -s $((OAH_ATTEMPT == 1))G .git/slow-to-save")
        work = disk(self.arena, self.worker) / "work"
        eventually((work / self.session / ".git" / "slow-to-save").exists, within=60, every=0.01)
        eventually((work / f".{self.session}.index-new").exists, within=60, every=0.01)
        restart(self.arena, self.worker)
        self.arena.only(self.worker)
        self.runs += self.arena.wait_done(run)
        assert self.runs[-1]["attempt"] > 1

    def lose_disk(self):
        restart(self.arena, self.worker, lose_disk=True)
        self.arena.only(self.worker)

    def fill_disk(self):
        self.turn("cat /dev/zero > $TMPDIR/filler || true")
        self.wait_for_eviction()
        self.move()

    def evict(self):
        filler = disk(self.arena, self.worker) / "filler"
        stats = os.statvfs(filler.parent)
        filler.write_bytes(bytes(stats.f_bavail * stats.f_frsize - (DISK_MIB << 20) // 6))
        self.wait_for_eviction()
        filler.unlink()

    def wait_for_eviction(self):
        work = disk(self.arena, self.worker) / "work" / self.session
        self.arena.wait(lambda: not work.exists(), self.runs[-1]["id"], within=30, description="an eviction")

    def fork(self):
        complete(self.arena, self.session, "rm -rf .git *")
        self.session = self.arena.fleet.client.fork_session(self.session, run_id=self.runs[-1]["id"])["id"]

    def restore_database(self):
        """Put back the session's row from before a turn, as a restored backup does."""
        [backup] = self.arena.sql("SELECT home FROM sessions WHERE id = %s", self.session)
        complete(self.arena, self.session, TURN)
        self.arena.sql(
            "UPDATE sessions SET home = %s WHERE id = %s RETURNING id", json.dumps(backup["home"]), self.session
        )


def test_faults_lose_no_settled_files(postgres_server):
    faults = ["move", "kill_during_save", "lose_disk", "fill_disk", "evict", "fork", "restore_database"]
    random.Random(int(os.environ.get("OAH_CHAOS_SEED", "2"))).shuffle(faults)
    # With such a short history, saves also collect garbage.
    # The guard would sometimes stop the turn that has to fill the disk.
    settings = {"OAH_RETENTION__SNAPSHOTS_DAYS": "1e-9", "OAH_WORKER__GUARD_LIMITS": "false"}
    with small_disk_fleet(postgres_server, **settings) as arena:
        scenario = Scenario(arena)
        scenario.turn()
        for fault in faults:
            print(fault)
            getattr(scenario, fault)()
            scenario.turn()
        assert all("oah-files" in row["result"] for row in scenario.runs)
        # No fault justifies a warning, and the fork continues its source's history.
        history = [{**row, "session_id": "all", "report": None} for row in scenario.runs]
        assert list(find_lost_files(history)) == []
        log = complete(arena, scenario.session, "git log --reverse --format=%s | uniq")["result"].split()
        assert log == [row["id"] for row in scenario.runs]
