"""Take write-protected and unreadable directories through everything that moves or deletes a session's files.

Root may ignore every mode, so these tests show their full worth as an ordinary user, as in CI. Both get one result.
"""

import os
from pathlib import Path

import pytest

from oah.adapters.homes.cleanup import DirectoryCleanup
from oah.bootstrap.storage.homes import build_home_directories
from oah.client import KeyedSession
from oah.core.policy.storage import shared_bases
from tests.support.agents.scripted_agent import failure
from tests.support.harnesses.attempts import AGENT
from tests.support.mocks.blob_damage import DAMAGES

pytestmark = pytest.mark.expensive

FILES = {"app": b"1\n", "lock": b"1\n", ".gitignore": b"/cache\n"}
TOOLS = """
protect() {
  mkdir -p "$1/bin"; echo "home = $PWD ${1#"$HOME"}" > "$1/pyvenv.cfg"
  echo "#!$PWD/python ${1#"$HOME"}" > "$1/bin/tool"
  ln -s "$PWD/app" "$1/bin/link"; head -c 99999 /dev/urandom > "$1/bin/large"; chmod -R a-w "$1"
}
verify() {
  test "$(cat "$1/bin/tool") $(readlink "$1/bin/link")" = "#!$PWD/python ${1#"$HOME"} $PWD/app"
  test "$(stat -c %a "$1" "$1/bin" "$1/bin/tool" "$1/bin/large" | xargs)" = "555 555 444 444"
}
set -e; umask 022
"""
PLACES = ("cache", "~/cache")


@pytest.fixture
def site(open_site):
    return open_site(FILES)


def turn(site, script):
    site.agent.will(TOOLS + script)
    result = site.run()
    assert (result["error"], result["warnings"]) == (None, [])
    return result


def each_place(function, places=PLACES):
    return "; ".join(f"{function} {place}" for place in places)


def list_files(root):
    """List the protected trees' files and the trash, which `rglob` would not find in an unreadable directory."""
    names = (Path(parent, name) for parent, directories, files in os.walk(root) for name in (*directories, *files))
    return [str(path) for path in names if path.name == "cache" or path.name.startswith((".gone-", "ses_"))]


def move(site):
    site.worker.drain()
    site.worker.stop()
    site.start_worker()


def fork(site):
    site.session = site.client.fork_session(site.session)["id"]


def rewind(site):
    site.agent.will(["chmod -R u+w cache ~/cache; rm -r cache ~/cache", failure("agent_error")])
    assert site.run()["code"] == "agent_error"
    site.session = site.client.fork_session(site.session, rewind=True)["id"]


def return_to_outdated_copy(site):
    first = site.worker.disk
    move(site)
    turn(site, "echo 2 > app")
    site.worker.drain()
    site.worker.stop()
    site.store.conversations.end_preferences([site.session])
    site.start_worker(first.name)


@pytest.mark.parametrize("step", [move, pytest.param(fork, marks=pytest.mark.journey), rewind, return_to_outdated_copy])
def test_protected_trees_keep_their_modes_and_lead_to_the_new_directory(site, step):
    keyed = KeyedSession("ticket", AGENT, repository=site.repository())
    site.start_worker()
    site.session = site.client.execute("Start.", session=keyed, check=True)["session_id"]
    turn(site, each_place("protect"))
    step(site)
    turn(site, each_place("verify"))
    assert [each for each in list_files(site.worker.disk) if ".gone-" in each or ".kept" in each] == []


def cached_setup(site):
    return site.repository(setup=TOOLS + each_place("protect"), setup_inputs=["lock"])


def test_setup_that_protects_its_directories_runs_once(site):
    for _ in range(2):
        site.open_session(repository=cached_setup(site))
        turn(site, each_place("verify"))
    assert len(site.commands.turns) == 1


@pytest.mark.release
def test_repeated_setup_keeps_the_protected_trees_that_the_session_has_added(site):
    added = ("cache/added", "~/cache/added")
    site.open_session(repository=cached_setup(site))
    turn(site, f"chmod u+w cache ~/cache; {each_place('protect', added)}; chmod u-w cache ~/cache")
    for key in filter(shared_bases.is_from_setup, list(site.resources.blobs.keys("bases/"))):
        if f"/{shared_bases.PACKS}" in key:
            DAMAGES["removed"](site.resources.blobs, key)
    move(site)
    turn(site, each_place("verify", (*PLACES, *added)))
    assert len(site.commands.turns) == 2


def test_discard_of_unpublished_work_deletes_a_protected_tree_and_keeps_other_modes(site):
    site.open_session(repository=site.repository())
    turn(site, "protect cache; protect unpublished; echo 2 > app")
    assert site.result(site.client.discard_unpublished(site.session)["id"])["error"] is None
    turn(site, 'verify cache; test -z "$(git status --porcelain)"')


def erase(site):
    erasure = site.client.erase(site.session)
    assert erasure["state"] == "erased"
    return site.worker.context.cleanup()


def expire(site):
    directories = build_home_directories(site.build_settings(site.worker.disk.name))
    cleanup = DirectoryCleanup(directories.own, directories.work, directories.worktrees)
    cleanup.list_all()
    assert cleanup.remove(site.session)
    return cleanup.empty_trash()


@pytest.mark.parametrize("mode", ["a-w", "000"])
@pytest.mark.parametrize("end", [erase, expire])
def test_end_of_a_session_deletes_all_of_its_directories(site, end, mode):
    site.agent.will(f"{TOOLS}{each_place('protect')}; chmod {mode} cache ~/cache ~ .")
    site.run()
    site.client.close_session(site.session)
    site.worker.await_empty()
    assert (end(site), list_files(site.worker.disk)) == ([], [])
