"""A new session takes files that were prepared for it, and builds its own after any fault of those."""

import errno
import glob
import os
import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from oah.adapters.homes import setup_cache, spare_storage
from oah.adapters.homes.snapshots import writer
from oah.bootstrap.storage import spare_directories as bootstrap
from oah.bootstrap.storage.homes import build_disk_eviction
from oah.core.policy.fleet.container_limits import Limited, Supply
from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.storage import shared_bases
from tests.support import eventually
from tests.support.agents.scripted_agent import hold
from tests.support.harnesses.attempts import AGENT
from tests.support.mocks.blob_damage import DAMAGES
from tests.support.mocks.lfs_server import format_pointer, lfs_server
from tests.support.mocks.worker_doubles import Scripted
from tests.support.samples.spare_sessions import FILES, MOVE, STATE, build_setup

pytestmark = pytest.mark.expensive

SETUP = "mkdir -p node_modules ~/tools; echo $FLAVOUR$(cat lock) | tee node_modules/a ~/tools/a"
INSTALLED = 'test "$(cat node_modules/a) $(cat ~/tools/a)" = "$FLAVOUR$(cat lock) $FLAVOUR$(cat lock)"'
OUTCOMES = ("used", "checkout_only", "missing", "outdated", "failed")


class Shop:
    """A stored repository with a cached setup. Its workers keep spares, although scripted agents have no sandbox."""

    def __init__(self, site, monkeypatch):
        self.site = site
        self.disk_usage = Usage(disk=0.1, disk_free=2**40)
        monkeypatch.setattr(bootstrap, "read_disk_usage", lambda _: self.disk_usage)
        self.define()

    def define(self, setup=SETUP, **fields):
        self.site.client.set_repository("shop", **self.site.repository(setup=setup, setup_inputs=["lock"], **fields))

    def start_worker(self, disk=None, **ports):
        return self.site.start_worker(disk, **{"keeps_spares": True, "diffs": Scripted(begin=[None])} | ports)

    def start_pod(self):
        return self.site.start_worker(settings={"worker": {"single_use": True}}, diffs=Scripted(begin=[None]))

    def replace_worker(self, **ports):
        self.site.worker.drain()
        self.site.worker.stop()
        self.start_worker(**ports)

    def count(self, name, outcome):
        return self.site.resources.telemetry.value(f"oah_spare_{name}_total", outcome=outcome) or 0

    def await_builds(self, number, outcome="built"):
        eventually(lambda: self.count("builds", outcome) >= number, description=f"{number} builds: {outcome}")

    def run(self, action=INSTALLED, *, warning=None, **fields):
        """Run a new session's first turn. Return the outcome of its claim, and whether it ran the setup."""
        site = self.site
        before = {outcome: self.count("claims", outcome) for outcome in OUTCOMES}
        commands = len(site.commands.turns)
        site.open_session(**{"repository": "shop", **fields})
        site.agent.will(action)
        result = site.run()
        assert (result["code"], result["file_warnings"]) == (None, [])
        assert [warning in each for each in result["warnings"]] == ([True] if warning else [])
        outcomes = [outcome for outcome in OUTCOMES if self.count("claims", outcome) > before[outcome]]
        return " ".join(outcomes), len(site.commands.turns) > commands

    def prepare(self, **ports):
        """Start a worker, and give it a spare."""
        self.start_worker(**ports)
        assert self.run() == ("missing", True)
        self.await_builds(1)

    def list_spares(self):
        """Unlike `Path.glob`, this survives a directory that is deleted meanwhile."""
        return sorted(map(Path, glob.glob(f"{self.site.worker.disk}/*/.spares/*/*")))

    def wrap_git(self, pattern, script):
        """Run a script before each git command that matches. This changes the key of cached setups."""
        wrapper = self.site.root / "bin/git"
        wrapper.write_text(f'#!/bin/sh\ncase "$*" in {pattern}) {script};; esac\nexec {shutil.which("git")} "$@"\n')
        wrapper.chmod(0o755)


@pytest.fixture
def shop(open_site, monkeypatch):
    return Shop(open_site(FILES), monkeypatch)


def read_state(states):
    def read(turn):
        done = turn.program.shell(STATE)
        assert (done.returncode, done.stdout.splitlines()[-1][-14:]) == (0, "/SESSION/.venv"), done.stdout
        states.append(done.stdout.replace(turn.spec.cwd.rpartition("/work/")[0], "DISK"))
        [exports] = {value for value in turn.env.values() if value.endswith("/agent.sh")}
        turn.call_tool(f". {exports}; test $STAGE$(prefix) = test$PWD/.venv")

    return read


@pytest.mark.journey
def test_session_with_a_spare_has_the_files_modes_and_git_state_of_one_without(shop):
    site, states = shop.site, []
    shop.define(build_setup(), setup_exports=True)
    shop.start_worker()
    shop.run("echo agent | tee app lib/node_modules/a ~/tools/a; git tag mine")
    shop.await_builds(1)
    site.server.on("main", MOVE)
    assert shop.run(read_state(states)) == ("used", False)

    shop.replace_worker(keeps_spares=False)
    site.agent.will(read_state(states))  # The snapshot has the moved and the relocated files.
    assert site.run()["file_warnings"] == []
    assert shop.run(read_state(states)) == ("missing", False)
    with_spare, restored, without_spare = states
    assert with_spare == without_spare
    assert restored.partition("refs/")[0] == with_spare.partition("refs/")[0]


@pytest.mark.release
def test_only_changed_files_are_read_with_and_without_a_spare(open_site, monkeypatch):
    shop = Shop(open_site(FILES | {f"src/{number}": b"%d" % number for number in range(600)}), monkeypatch)
    shop.define(f'{SETUP}; for n in $(seq 600); do echo $n > node_modules/$n; done; echo "$PWD" > node_modules/path')
    shop.prepare()
    read, read_chunks = set(), writer.read_chunks

    def record_read(entry, limit):
        if entry.path.startswith(("src/", "node_modules/", "tools/")):
            read.add(entry.path)
        return read_chunks(entry, limit)

    monkeypatch.setattr(writer, "read_chunks", record_read)
    for outcome, number in (("used", 1), ("missing", 2)):
        read.clear()
        shop.site.server.on("main", f"echo -n x > src/{number}")
        assert shop.run("echo x > node_modules/7") == (outcome, False)
        assert read == {f"src/{number}", "node_modules/7", "node_modules/path"}
        shop.replace_worker(keeps_spares=False)
    shop.site.agent.will("test $(cat src/1 src/2 src/3 node_modules/7) = xx3x; grep -q /ses_3 node_modules/path")
    assert shop.site.run()["file_warnings"] == []


@pytest.mark.release
def test_changed_input_variable_or_definition_discards_the_spares_setup(shop):
    shop.prepare()
    shop.site.server.on("main", "echo 2 > lock")
    assert shop.run() == ("checkout_only", True)
    shop.await_builds(2)
    assert shop.run(env={"FLAVOUR": "mint"}) == ("checkout_only", True)
    shop.await_builds(3)
    assert shop.run() == ("checkout_only", False)
    shop.await_builds(4)
    shop.define("touch other")
    assert shop.run("test -e other; test ! -e node_modules; test ! -e ~/tools") == ("checkout_only", True)
    shop.await_builds(5)
    assert len(shop.list_spares()) == 2  # One part is beside the homes.


@pytest.mark.release
def test_setup_that_collides_with_a_new_file_does_not_count_as_used(shop):
    shop.prepare()
    shop.site.server.on("main", "mkdir node_modules; echo 1 > node_modules/a")
    assert shop.run(warning="the setup cache was not used") == ("checkout_only", True)


@pytest.mark.release
def test_claim_adds_the_submodules_of_its_own_commit(shop):
    server, url = shop.site.server, shop.site.repository()["url"]
    link = "git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),sub; mkdir -p sub"
    server.on("main", f"{link}; printf '[submodule \"sub\"]\\npath = sub\\nurl = {url}\\n' > .gitmodules; echo 2 > app")
    shop.prepare()
    server.on("main", link)
    check = 'test $(cat sub/app) = 2; test -z "$(git status --porcelain)"'
    assert shop.run(check) == ("used", False)
    shop.replace_worker(keeps_spares=False)
    shop.site.agent.will(check)
    assert shop.site.run()["file_warnings"] == []


@pytest.mark.system
def test_claim_adds_the_lfs_files_of_its_own_commit(shop):
    server = shop.site.server
    with lfs_server(b"kept\n", b"old\n", b"new\n") as url:
        for name, content in (("kept.bin", b"kept\n"), ("moved.bin", b"old\n")):
            (server.clone / name).write_text(format_pointer(content))
        server.on("main", f"echo '*.bin filter=lfs -text' > .gitattributes; git config -f .lfsconfig lfs.url {url}")
        settings = {"worker": {"repositories": ("ssh://", url)}}
        shop.prepare(settings=dict(settings))
        pointer = format_pointer(b"new\n")
        server.on("main", f"printf '{pointer}' > moved.bin")
        check = 'test "$(cat *.bin | xargs)" = "kept new"; test -z "$(git diff-files; git status --porcelain)"'
        assert shop.run(check) == ("used", False)
    shop.replace_worker(keeps_spares=False, settings=settings)
    shop.site.agent.will(f"rm moved.bin; git checkout -q moved.bin; {check}")
    result = shop.site.run()
    assert (result["code"], result["file_warnings"]) == (None, [])


def test_failed_update_of_gits_index_fails_the_run(shop):
    shop.wrap_git("*--unmerged*--refresh", "kill -9 $PPID")
    shop.start_worker()
    shop.site.open_session(repository="shop")
    assert shop.site.run()["code"] == "repository_failed"


@pytest.mark.release
def test_changed_attributes_discard_the_checkout(shop):
    shop.prepare()
    shop.site.server.on("main", "echo 'app text eol=crlf' > .gitattributes")
    has_crlf = f"test $(wc -c < app) = 3; {INSTALLED}"
    assert shop.run(has_crlf) == ("outdated", False)
    shop.await_builds(2)
    assert shop.run(has_crlf) == ("used", False)


def test_setup_that_is_newer_than_the_spare_discards_it(shop):
    """Otherwise, a build tool would find the setup's output newer than sources that it was not built from."""
    shop.prepare()
    [record] = (key for key in shop.site.resources.blobs.keys("homes/setups/") if key.endswith("/record"))
    shop.site.resources.blobs.put(record.replace("/record", "0/record"), shop.site.resources.blobs.get(record))
    assert shop.run() == ("outdated", False)


@pytest.mark.release
def test_refused_credential_and_other_workspace_get_nothing_of_the_spare(shop):
    site, refusal = shop.site, shop.site.root / "refusal"
    shop.wrap_git("*ls-remote*", f"! cat {refusal} >&2 2>/dev/null || exit 128")
    shop.prepare()
    spares = shop.list_spares()
    refusal.write_text("fatal: Authentication failed")
    site.open_session(repository="shop")
    assert site.run()["code"] == "repository_authentication"
    assert not list(site.worker.disk.glob(f"work/{site.session}/*"))
    refusal.unlink()

    site.client.create_workspace("other")
    site.client.set_repository("shop", **site.repository(setup=SETUP, setup_inputs=["lock"]), workspace="other")
    assert shop.run(workspace="other") == ("missing", True)
    assert set(spares) <= set(shop.list_spares())
    assert shop.run() == ("used", False)


def test_two_sessions_at_once_never_get_the_same_files(shop):
    site = shop.site
    shop.prepare()
    site.agent.will(hold, hold)
    runs = []
    for _ in range(2):
        site.open_session(repository="shop")
        runs.append(site.submit())
    turns = [site.agent.await_hold() for _ in runs]
    for turn in turns:
        turn.call_tool(f"{INSTALLED}; test $(cat app) = 1; echo mine | tee app node_modules/a ~/tools/a")
        turn.released = True
    assert [site.result(run)["warnings"] for run in runs] == [[], []]
    assert shop.count("claims", "used") >= 1 and shop.count("claims", "failed") == 0


@pytest.mark.parametrize(
    ("lost", "outcome"),
    [
        ("work/.spares", "failed"),
        ("homes/.spares", "failed"),
        ("**/checkout/.git", "failed"),
        ("**/checkout/lib", "used"),
    ],
)
def test_session_does_without_the_lost_part_of_a_spare(shop, lost, outcome):
    shop.prepare()
    [path] = shop.site.worker.disk.glob(lost)
    shutil.rmtree(path)
    assert shop.run(f'{INSTALLED}; test -z "$(git status --porcelain)"; test -s lib/code') == (outcome, False)
    shop.await_builds(2)


@pytest.mark.release
@pytest.mark.parametrize("damage", ["removed", "changed"])
def test_work_survives_a_base_that_was_damaged_after_the_build(shop, damage):
    site, blobs = shop.site, shop.site.resources.blobs
    shop.prepare()
    for pack in [key for key in blobs.keys(shared_bases.ROOT) if f"/{shared_bases.PACKS}" in key]:
        DAMAGES[damage](blobs, pack)
    assert shop.run(f"{INSTALLED}; echo work | tee mine lib/code ~/note") == ("used", False)
    shop.replace_worker(keeps_spares=False)
    site.agent.will(f'{INSTALLED}; test "$(cat mine lib/code ~/note app | xargs)" = "work work work 1"; git fsck')
    result = site.run()
    assert result["code"] is None and {each["code"] for each in result["file_warnings"]} <= {"files_rebuilt"}


@pytest.mark.release
def test_damaged_setup_fails_the_build_and_the_pods_session_runs_the_setup(shop):
    blobs = shop.site.resources.blobs
    shop.start_worker(keeps_spares=False)
    shop.run()
    shop.site.worker.stop()
    for pack in [
        key
        for key in blobs.keys(shared_bases.ROOT)
        if f"/{shared_bases.PACKS}" in key and shared_bases.is_from_setup(key)
    ]:
        DAMAGES["changed"](blobs, pack)
    shop.start_pod()
    shop.await_builds(1, "failed")
    assert shop.list_spares() == []
    assert shop.run(warning="the setup cache was not used") == ("missing", True)


def test_full_disk_fails_the_claim_and_the_build_but_no_session(shop):
    full = shop.site.root / "full"
    fail = f"[ ! -e {full} ] || {{ echo No space left on device >&2; exit 128; }}"
    shop.wrap_git('*"checkout -q --force"*|*"update-index -q --refresh"', fail)
    shop.prepare()
    full.touch()
    assert shop.run() == ("failed", False)
    shop.await_builds(1, "failed")
    eventually(lambda: not shop.list_spares())


def test_spares_go_first_when_the_disk_fills_and_are_not_built_again(shop):
    shop.prepare()
    context = shop.site.worker.context
    evict = build_disk_eviction(shop.site.resources, context.homes, context.spares, lambda _: None)
    evict()
    assert shop.list_spares()
    shop.disk_usage = Usage(disk=0.74, disk_free=2**30)  # Sessions' directories are evicted from 0.76.
    evict()
    assert shop.list_spares() == []
    assert shop.run() == ("missing", False)
    eventually(lambda: shop.count("builds", "no_space") and not shop.list_spares())
    assert shop.count("builds", "built") == 1


def test_guard_of_a_pods_disk_limit_deletes_the_spares(shop):
    disk = SimpleNamespace(free=2**30)
    limits = Scripted(count_oom_kills=[0], memory=[None], processes=[None])
    limits.disk = lambda: Supply(Limited.DISK, disk.free, 2**30)
    shop.prepare(container=limits)
    disk.free = 2**20
    eventually(lambda: not shop.list_spares())


def test_build_waits_for_a_session_that_is_starting(shop):
    site = shop.site
    shop.start_worker()
    site.commands.will(hold)
    site.open_session(repository=site.repository(setup="true"))
    slow, setup = site.submit(), site.commands.await_hold()
    shop.run()
    assert (shop.count("builds", "built"), shop.list_spares()) == (0, [])
    setup.released = True
    assert site.result(slow)["code"] is None
    shop.await_builds(2)


def test_worker_leaves_a_live_workers_spares_alone_and_deletes_a_dead_ones(shop):
    site = shop.site
    shop.prepare()
    first, spares = site.worker, shop.list_spares()
    for path in spares:
        shutil.copytree(path.parent, site.root / "copy").rename(path.parent.with_name("dead"))
    second = shop.start_worker("disk1")
    eventually(lambda: shop.list_spares() == spares)
    second.stop()
    site.worker = first
    assert shop.run() == ("used", False)
    first.stop()
    assert shop.list_spares() == []


def test_worker_without_a_sandbox_or_with_the_setting_off_keeps_no_spares(site):
    def keeps(**worker):
        return bootstrap.may_keep_spares(site.build_settings("disk", worker=worker))

    assert (keeps(), keeps(single_use=True), keeps(single_use=True, spare_directories=False)) == (False, True, False)


@pytest.fixture
def served(shop):
    """The pool has served one session, and its worker is gone."""
    shop.start_worker(keeps_spares=False)
    shop.run()
    shop.site.worker.drain()
    shop.site.worker.stop()
    return shop


def test_fresh_pod_prepares_its_pools_repository_without_the_server(served):
    site = served.site
    site.server.path.rename(site.root / "away.git")
    served.start_pod()
    served.await_builds(1)
    (site.root / "away.git").rename(site.server.path)
    site.server.on("main", MOVE)
    assert served.run(f'{INSTALLED}; test $(cat app) = 2; test -z "$(git status --porcelain)"') == ("used", False)
    assert served.list_spares() == []


@pytest.mark.parametrize("session", ["plain", "other setup", "uncached setup", "moved"])
def test_pods_spare_is_gone_before_another_sessions_programs_start(served, session):
    site, seen = served.site, []
    served.start_pod()
    served.await_builds(1)
    site.agent.default = site.commands.default = lambda _: seen.append(served.list_spares())
    fields = {
        "plain": {},
        "other setup": {"repository": "shop", "env": {"FLAVOUR": "mint"}},
        "uncached setup": {"repository": {"name": "shop", "setup_inputs": []}},
    }
    if session in fields:
        site.open_session(**fields[session])
    assert site.run()["code"] is None
    assert seen == [[]] * (2 if "setup" in session else 1)


def test_spare_from_before_a_pods_restart_is_gone_too(served):
    site, seen = served.site, []
    pod = served.start_pod()
    served.await_builds(1)
    pod.stop()
    settings = {"worker": {"single_use": True, "spare_directories": False}}
    site.start_worker(pod.disk.name, settings=settings, cleanup=list)
    site.open_session()
    site.agent.will(lambda _: seen.extend(pod.disk.glob("work/**/app")))
    assert (site.run()["code"], seen) == (None, [])


def test_pod_ends_its_build_for_another_session(served):
    site, seen = served.site, []
    began = site.root / "began"
    served.wrap_git('*"read-tree --reset -u"*', f"touch {began}; tail -f /dev/null")
    served.start_pod()
    eventually(began.exists)
    site.open_session()
    site.agent.will(lambda _: seen.append(served.list_spares()))
    assert (site.run()["code"], seen) == (None, [[]])


def test_pod_that_cannot_delete_its_spare_starts_no_program(served, monkeypatch):
    def fail(path):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    site = served.site
    served.start_pod()
    served.await_builds(1)
    monkeypatch.setattr(spare_storage, "trees", SimpleNamespace(remove=fail))
    programs = len(site.agent.programs)
    site.open_session()
    assert (site.run()["code"], len(site.agent.programs)) == ("home_unavailable", programs)


def test_changed_source_gets_a_new_time_if_the_spare_is_older_than_the_cached_setup(shop, monkeypatch):
    """Otherwise make and Cargo would take the setup's build for that of the changed source."""
    monkeypatch.setattr(setup_cache, "time", SimpleNamespace(time=lambda: time.time() + 3600))
    shop.prepare()
    shop.site.server.on("main", MOVE)
    newer = "find app lock lib/code new/file -newer oah-env.toml | xargs"
    assert shop.run(f'test "$({newer})" = "app new/file"; git diff-files --quiet') == ("used", False)


def test_session_of_a_change_asks_for_no_spare(shop):
    site = shop.site
    shop.start_worker()

    def count_passes():
        return site.resources.telemetry.value("oah_loop_passes_total", loop="spares") or 0

    before = eventually(count_passes)
    site.agent.will(INSTALLED)
    site.client.start_change("bump", "Work.", repositories="shop", session={"agent": AGENT})
    [run] = site.client.runs()
    assert site.result(run["id"])["code"] is None
    eventually(lambda: count_passes() > before, description="the pass that the claim has woken")
    assert (shop.count("claims", "missing"), shop.list_spares()) == (1, [])
