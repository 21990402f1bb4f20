"""Test sessions of a real repository whose shared base loses a blob."""

import json
import random
import shutil
from dataclasses import replace

import pytest
from click.testing import CliRunner

from oah.adapters.system.ids import SystemIds
from oah.bootstrap.maintenance.storage_limits import build_storage_upkeep
from oah.cli.main import oah
from oah.core.model.storage.artifact import blob_generation
from oah.core.policy.storage import shared_bases
from oah.errors import Conflict, RequestError
from tests.support import eventually
from tests.support.mocks.blob_damage import DAMAGES
from tests.support.mocks.lfs_server import format_pointer, lfs_server
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

FILES = {"app": b"1\n", "lock": b"1\n", "gone": b"2\n", "large": random.Random(1).randbytes(600_000)}
INSTALL = "mkdir node_modules; head -c 99999 /dev/urandom > node_modules/a; echo 1 > node_modules/b; echo 1 > ~/tool"
LARGE_INSTALL = INSTALL.replace("99999", "600000")
SETUP = {"setup": INSTALL, "setup_inputs": ["lock"]}
WORK = """set -e; echo 2 > app; git commit -qam Two; echo 3 > app; git stash -q; echo 4 > app; git add app; rm gone
cp large copy; echo work > mine; echo talk > ~/note"""
STATE = "{ cat app large copy mine ~/note | sha1sum; git status -s; git log --format=%H HEAD refs/stash; ls -l large; }"


@pytest.fixture
def site(open_site):
    return open_site(FILES)


@pytest.fixture
def command(site, sqlite_url):
    env = {"OAH_DATABASE_URL": sqlite_url, "OAH_DATA_DIR": str(site.root), "OAH_RETENTION__SNAPSHOTS_DAYS": "1e-10"}
    return lambda line: CliRunner().invoke(oah, [*line.split(), "--json"], env=env)


def work(site, script=WORK, **repository):
    site.open_session(repository=site.repository(**repository))
    site.agent.will(f"{script}\n{STATE} > ~/state")
    assert site.run()["code"] is None


def move(site, **options):
    site.worker.drain()
    site.worker.stop()
    site.start_worker(**options)


def run_without_files(site):
    run = site.submit()
    assert "oah session resume" in site.await_hold(run)["message"]
    site.client.resume_session(site.session)
    return site.result(run)


def check_work(site, script=":"):
    """Run a turn that expects the files of `work`, and return its file warnings."""
    site.agent.will(f"{STATE} | diff - ~/state; git fsck; {script}")
    result = site.run()
    assert (result["code"], result["warnings"]) == (None, [])
    return [each["code"] for each in result["file_warnings"]]


def list_packs(site, kind=shared_bases.is_shared):
    blobs = site.resources.blobs
    keys = (
        key
        for key in blobs.keys("bases/")
        if f"/{shared_bases.PACKS}" in key and not key.endswith(shared_bases.DAMAGE_SUFFIX)
    )
    return sorted(filter(kind, keys), key=blobs.size)


def take_forge_away(site):
    (site.root / "server.git").rename(site.root / "away.git")


@pytest.mark.journey
@pytest.mark.parametrize(("damage", "chosen"), [("changed", slice(-1, None)), ("removed", slice(None))])
def test_work_survives_and_no_longer_needs_the_base(site, damage, chosen):
    work(site)
    for pack in list_packs(site)[chosen]:
        DAMAGES[damage](site.resources.blobs, pack)
    site.server.on("main", "echo 2 > unrelated")
    move(site)
    assert check_work(site) == ["files_rebuilt"]
    assert 'oah_damaged_base_restores_total{outcome="rebuilt"} 1.0' in site.client.metrics()
    assert not any(key.endswith("/open") for key in site.resources.blobs.keys("bases/"))

    take_forge_away(site)
    move(site)
    site.agent.will(f"{STATE} | diff - ~/state; git fsck")
    result = site.run()
    assert (result["code"], result["file_warnings"]) == (None, [])


def test_branch_that_the_server_has_deleted_does_not_break_the_clone(site):
    site.server.git("push", "-q", "origin", "HEAD:refs/heads/side")
    site.server.on("side", "echo side > app")
    work(site, f"{WORK}; git rev-parse --verify origin/side")
    site.server.git("push", "-q", "origin", ":side")
    DAMAGES["removed"](site.resources.blobs, list_packs(site)[-1])
    move(site)
    assert check_work(site, "test -z $(git branch -r --list origin/side)") == ["files_rebuilt"]


def test_session_waits_if_its_commits_build_on_history_that_the_server_has_dropped(site):
    site.server.git("push", "-q", "origin", "HEAD:refs/heads/side")
    site.server.on("side", "echo side > lock")
    work(site, f"git merge -q origin/side; {WORK}")
    site.server.git("push", "-q", "origin", ":side")
    DAMAGES["removed"](site.resources.blobs, list_packs(site)[-1])
    move(site)
    assert "git cannot supply the history" in site.run()["error"]["message"]


def test_submodule_is_rebuilt(site):
    url = site.repository()["url"]
    site.server.on(
        "main",
        f"git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),lib; mkdir lib\n"
        f"git config -f .gitmodules submodule.lib.path lib; git config -f .gitmodules submodule.lib.url {url}",
    )
    work(site, f"{WORK}; echo work > lib/app; git -C lib commit -qam Mine")
    for pack in list_packs(site):
        site.resources.blobs.delete(pack)
    move(site)
    site.agent.will(f"{STATE} | diff - ~/state; git -C lib fsck; git -C lib show HEAD~:app HEAD:app | grep work")
    assert [each["code"] for each in site.run()["file_warnings"]] == ["files_rebuilt"]


def test_session_that_joined_unnoticed_damage_and_its_fork_keep_their_work(site):
    work(site)
    DAMAGES["changed"](site.resources.blobs, list_packs(site)[-1])
    work(site)
    site.session = site.client.fork_session(site.session)["id"]
    take_forge_away(site)  # The clones on this disk have the same bytes.
    site.agent.will("cmp large copy; grep -q work mine; grep -q talk ~/note; git fsck")
    result = site.run()
    assert (result["code"], [each["code"] for each in result["file_warnings"]]) == (None, ["files_rebuilt"])


@pytest.mark.release
@pytest.mark.parametrize("chosen", [slice(-1, None), slice(None)])
def test_setup_runs_again_and_keeps_the_sessions_edits(site, chosen):
    work(site, f"{WORK}; echo patched > node_modules/b; touch node_modules/new", **SETUP)
    for pack in list_packs(site, shared_bases.is_from_setup)[chosen]:
        DAMAGES["truncated"](site.resources.blobs, pack)
    move(site)
    script = "test -s node_modules/a; grep -q patched node_modules/b; test -e node_modules/new; test -s ~/tool"
    assert check_work(site, script) == ["files_rebuilt"]
    move(site)
    assert check_work(site, script) == []


@pytest.mark.parametrize("chosen", [slice(-1, None), slice(None)])
def test_repeated_setup_overwrites_no_file_of_the_session(site, chosen):
    """`lock` has the content of an installed file, so saving it again refers to a pack of the setup."""
    setup = f"{INSTALL}; mkdir -p conf; echo example > conf/env; echo line >> log; echo full > emptied; ln -sf app link"
    setup += "; mkdir -p sample; echo x | tee conf/deleted sample/file ~/deleted"
    edits = "echo mine > conf/env; echo mine > ~/tool; echo mine >> log; : > emptied; ln -sf mine link"
    edits += "; rm -r conf/deleted sample ~/deleted"
    state = "{ cat conf/env ~/tool log emptied; readlink link; ls . conf; }"
    work(site, f"{WORK}; {edits}; touch lock; {state} > ~/edits", **SETUP | {"setup": setup})
    for pack in list_packs(site, shared_bases.is_from_setup)[chosen]:
        DAMAGES["removed"](site.resources.blobs, pack)
    move(site)
    script = f"{state} | diff - ~/edits; test -s node_modules/a; test ! -e ~/deleted"
    assert check_work(site, script) == ["files_rebuilt"]
    assert len(site.commands.turns) == 2, "the setup did not run again"


@pytest.mark.release
def test_failed_setup_overwrites_nothing(site):
    blocker = site.root / "blocker"
    work(site, f"{WORK}; echo patched > node_modules/b", **SETUP | {"setup": f"test ! -e {blocker}; {INSTALL}"})
    pack = list_packs(site, shared_bases.is_from_setup)[-1]
    DAMAGES["removed"](site.resources.blobs, pack)
    blocker.touch()
    move(site)
    result = site.run()
    assert result["code"] == "home_unavailable" and pack in result["error"]["message"]
    blocker.unlink()
    assert "files_lost" not in check_work(site, "test -s node_modules/a; grep -q patched node_modules/b")


def test_session_waits_without_git_and_recovers_with_the_blob(site, command, caplog):
    work(site)
    assert command("blobs verify").exit_code == 0 and command("blobs accept-loss ses_1").exit_code
    blobs, pack = site.resources.blobs, list_packs(site)[-1]
    content, own = blobs.get(pack), sorted(blobs.keys("homes/"))
    DAMAGES["changed"](blobs, pack)
    take_forge_away(site)
    move(site)
    result = site.run()
    assert result["code"] == "home_unavailable" and sorted(blobs.keys("homes/")) == own
    assert pack in result["error"]["message"] and "oah blobs accept-loss ses_1" in result["error"]["message"]

    caplog.clear()
    report = command("blobs verify")
    assert "retiring" not in caplog.text + report.stderr, "the worker has already retired the base"
    assert [(each["key"], each["sessions"]) for each in json.loads(report.stdout)["items"]] == [(pack, ["ses_1"])]
    build_storage_upkeep(site.resources)(lambda: True)
    assert report.exit_code == 1 and "oah_sessions_on_damaged_bases 1.0" in site.client.metrics()

    blobs.put(pack, content)
    assert command("blobs verify").exit_code == 0 and not shared_bases.list_marked_packs(blobs.keys("bases/"))
    site.agent.will(f"{STATE} | diff - ~/state")
    result = site.run()
    assert (result["code"], result["file_warnings"]) == (None, [])


@pytest.mark.release
def test_accepted_loss_keeps_own_files_and_names_the_way_back(site, command):
    work(site, f"{WORK}; cp node_modules/a changed; echo tail >> changed", **SETUP | {"setup": LARGE_INSTALL})
    blobs, pack = site.resources.blobs, list_packs(site, shared_bases.is_from_setup)[-1]
    content = blobs.get(pack)
    blobs.delete(pack)
    move(site)
    assert site.run()["code"] == "home_unavailable"
    assert command("blobs accept-loss ses_1").exit_code == 0
    site.agent.will("grep -q work mine; grep -q talk ~/note; test ! -e changed; test -s node_modules/a")
    result = site.run()
    [warning] = result["file_warnings"]
    assert (result["code"], warning["code"]) == (None, "files_lost") and "changed" in warning["message"]
    assert "oah_file_losses_total 1.0" in site.client.metrics()

    site.worker.drain()
    assert command("db prune").exit_code == 0
    eventually(lambda: "lost_files" in command("db close-idle --days 0").stdout)
    blobs.put(pack, content)
    name = warning["message"].rpartition("oah session fork ses_1 --snapshot ")[2]
    with pytest.raises(RequestError, match="both"):
        site.client.fork_session("ses_1", snapshot=name, run_id=result["id"])
    with pytest.raises(RequestError, match="snapshot: expected the name that a warning"):
        site.client.fork_session("ses_1", snapshot="latest")
    with pytest.raises(Conflict, match="is missing"):
        site.client.fork_session("ses_1", snapshot=f"s9{name[2:]}")
    site.session = site.client.fork_session("ses_1", snapshot=name)["id"]
    move(site)
    assert check_work(site, "tail -c 5 changed | grep -q tail") == []


BRANCHES = """set -e; git mv lock renamed; git commit -qm Rename; git checkout -qb side; echo side > side
git add side; git commit -qm Side; git checkout -q -"""
HISTORY = "{ git log --format=%s -2; git show side:side; git stash show -p; git status -s; ls; }"


def force_push(site, script=":"):
    """Replace the server's only commit, and delete the old one's objects."""
    site.server.on("main", f"{script}; git commit -qa --amend -m Rewritten")
    git(site.server.path, "gc", "-q", "--prune=now")


def lose_base(site):
    for pack in list_packs(site):
        site.resources.blobs.delete(pack)
    move(site)


@pytest.mark.release
def test_accepted_loss_after_a_force_push_keeps_commits_branches_and_stashes(site, command):
    work(site, f"{BRANCHES}; {WORK}; {HISTORY} > ~/history")
    force_push(site)
    lose_base(site)
    assert site.run()["code"] == "home_unavailable"
    assert command("blobs accept-loss ses_1").exit_code == 0
    site.agent.will(f"{HISTORY} | diff - ~/history; git fsck")
    result = site.run(publish={"title": "Rest"})
    assert (result["code"], site.server.subjects()) == (None, ["Rename", "Rest"])  # A later edit replaces Two.
    assert site.server.changes() == {"app", "copy", "gone", "lock", "mine", "renamed"}
    warning, _folded = result["warnings"]
    assert all(each in warning for each in ("`oah/ses_1`", "`side`", "`stash@{0}`", site.server.head("main")[:12]))


@pytest.mark.release
def test_accepted_loss_names_the_files_that_no_commit_has_any_more(site, command):
    work(site, WORK.replace("cp large copy", "touch copy"))
    force_push(site, "echo new > large")
    lose_base(site)
    assert site.run()["code"] == "home_unavailable" and command("blobs accept-loss ses_1").exit_code == 0
    site.agent.will("git fsck; test $(git show HEAD:app) = 2; grep -q work mine; grep -q new large")
    result = site.run()
    assert result["code"] is None and "the old content of `large` is lost" in result["warnings"][0]


@pytest.mark.release
def test_loss_that_was_accepted_while_git_was_away_is_reported_by_the_run_that_continues(site, command):
    work(site, f"{BRANCHES}; {WORK}; git rev-parse HEAD side stash > ~/commits")
    take_forge_away(site)
    lose_base(site)
    assert site.run()["code"] == "home_unavailable" and command("blobs accept-loss ses_1").exit_code == 0
    assert site.run()["code"] == "repository_not_found"
    (site.root / "away.git").rename(site.root / "server.git")
    site.agent.will("git rev-parse HEAD side stash | diff - ~/commits; git fsck; test -s large; test ! -e lock")
    continued, later = site.run(), site.run()
    assert (continued["code"], [each["code"] for each in continued["file_warnings"]]) == (None, ["files_lost"])
    assert later["file_warnings"] == []


def test_session_without_any_files_continues_after_a_force_push(site):
    work(site)
    force_push(site)
    move(site)
    shutil.rmtree(site.root / "blobs")
    result = run_without_files(site)
    assert result["code"] is None and "no longer has the commit" in result["warnings"][0]


def test_accept_loss_takes_the_end_of_an_id(site, command):
    site.open_session()
    session = site.store.sessions.get_session(site.session, None)
    session = site.store.sessions.create_session(replace(session, id=SystemIds().new("ses")))
    result = command(f"blobs accept-loss {session.id[-6:]}")
    assert f"session {session.id} does not depend on a damaged base" in result.output


@pytest.mark.system
def test_checkout_with_lfs_files_is_rebuilt(site):
    content = random.Random(2).randbytes(600_000)
    with lfs_server(content) as url:
        (site.server.clone / "data").write_text(format_pointer(content))
        site.server.on("main", f"echo 'data filter=lfs -text' > .gitattributes; git config -f .lfsconfig lfs.url {url}")
        settings = {"worker": {"repositories": ("ssh://", url)}}
        site.start_worker(settings=dict(settings))
        work(site, f"{WORK}; test $(wc -c < data) = 600000; sha1sum data > ~/data")
        for pack in list_packs(site):
            site.resources.blobs.delete(pack)
        move(site, settings=settings)
        script = "sha1sum -c ~/data; rm data; git checkout -q data; sha1sum -c ~/data"
        assert check_work(site, script) == ["files_rebuilt"]


def verify(command):
    """Return the exit status of `oah blobs verify`, and the sessions that need each damaged blob."""
    report = command("blobs verify")
    return report.exit_code, {each["key"]: each["sessions"] for each in json.loads(report.stdout)["items"]}


def damage_newest_own_pack(site):
    blobs = site.resources.blobs
    pack = max(blobs.keys("homes/ses_1/p"), key=lambda key: (blob_generation(key), blobs.size(key)))
    DAMAGES["changed"](blobs, pack)
    return pack


def test_verify_passes_once_no_session_needs_a_damaged_base(site, command):
    work(site)
    pack = list_packs(site)[-1]
    DAMAGES["removed"](site.resources.blobs, pack)
    assert verify(command) == (1, {pack: ["ses_1"]})
    move(site)
    assert check_work(site) == ["files_rebuilt"]
    assert verify(command) == (0, {pack: []})


def test_verify_covers_a_kept_snapshot_until_its_loss_is_accepted(site, command):
    site.open_session()
    for script in ("echo 1 > first", "head -c 9999 /dev/urandom > second"):
        site.agent.will(script)
        site.run()
    pack = damage_newest_own_pack(site)
    move(site)
    run_without_files(site)
    assert verify(command) == (1, {pack: ["ses_1"]})
    assert command("blobs accept-loss ses_1").exit_code == 0
    assert verify(command) == (0, {})


def test_damaged_own_pack_refuses_a_fork_and_is_found_after_closing(site, command):
    site.open_session()
    site.agent.will("head -c 9999 /dev/urandom > file")
    site.run()
    pack = damage_newest_own_pack(site)
    with pytest.raises(Conflict, match=pack):
        site.client.fork_session(site.session)
    assert {key.split("/")[1] for key in site.resources.blobs.keys("homes/")} == {"ses_1"}
    site.client.close_session(site.session)
    assert verify(command) == (1, {pack: ["ses_1"]})
