"""Where a project's data is, and that its sessions survive every move."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.sql.store import open_store
from oah.bootstrap.isolation.sandbox import build_sandbox
from oah.cli.data.last_sessions import LastSessions
from oah.cli.data.location import find_moves
from oah.cli.data.placement import load_server_settings
from oah.cli.main import oah
from oah.cli.server_access.connection import load_client_settings
from oah.core.model.dispatch.lane import Lane
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.home import Worktree
from oah.files import locks
from oah.runtime.project_data import find_record, projects_directory
from oah.runtime.running_stack import publish_settings
from oah.settings import Settings
from tests.support.harnesses.moving_session import Killed, shell

pytestmark = pytest.mark.expensive


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name == "CI" or name.startswith("OAH_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    shell(tmp_path, "git init -q app")
    monkeypatch.chdir(tmp_path / "app")
    return tmp_path / "app"


def data(*arguments, code=0, answer=None):
    result = CliRunner().invoke(oah, ["data", *arguments], input=answer, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def data_dir():
    return Path(data("path").stdout.strip())


def use():
    (data_dir() / "admin.key").write_text("key")
    return data_dir()


def keep_inside(project):
    shell(project, "mkdir -m 700 .oah; touch .oah/admin.key")


def slug(path):
    return "".join(each if each.isalnum() else "-" for each in str(path))


def leave_sessions():
    """Leave a conversation in the checkout, and a changed worktree whose submodule has git's own relative links."""
    project, directory = Path.cwd(), use()
    shell(project, "git init -q ../lib; git -C ../lib commit -qm lib --allow-empty")
    shell(project, "git submodule -q add ../lib vendor/lib; git commit -qm start")
    worktree = Worktree(repo=str(project))
    with closing(open_store(f"sqlite:///{directory}/oah.db")) as store:
        store.migrate()
        common = ("default", Lane("default", "claude-code"), SessionState.OPEN, datetime.now(UTC))
        store.sessions.create_session(Session("ses_1", *common, cwd=str(project)))
        store.sessions.create_session(Session("ses_2", *common, worktree=worktree))
    (directory / "homes/default/ses_1/.claude/projects" / slug(project)).mkdir(parents=True)
    (directory / "homes/.mark").write_text("place")
    GitWorktrees(allowed=(project,), path=os.environ["PATH"]).ensure(directory / "work/ses_2", "ses_2", worktree)
    relative = 'link=$(realpath --relative-to=. "$(git rev-parse --git-dir)"); echo "gitdir: $link" > .git'
    shell(directory / "work/ses_2", f"touch draft; cd vendor/lib; touch inner; {relative}")
    LastSessions(str(directory), f"{project}/vendor").add("ses_2", elsewhere=True, terminal=None)


def assert_sessions_work():
    project, directory = Path.cwd(), data_dir()
    with closing(open_store(f"sqlite:///{directory}/oah.db")) as store:
        assert store.sessions.get_session("ses_1", None).cwd == str(project)
        assert store.sessions.get_session("ses_2", None).worktree.repo == str(project)
    assert os.listdir(directory / "homes/default/ses_1/.claude/projects") == [slug(project)]
    status = shell(directory / "work/ses_2", "git status -s draft; git -C vendor/lib status -s")
    assert status == ["??", "draft", "??", "inner"]
    assert str(directory / "work/ses_2") in shell(project, "git worktree list")
    assert LastSessions(str(directory), f"{project}/vendor").read_elsewhere() == "ses_2"


def test_new_data_is_outside_and_found_from_a_subdirectory(project, monkeypatch):
    directory = use()
    assert (directory.parent, os.listdir(project)) == (projects_directory(), [".git"])
    (project / "src").mkdir()
    os.chdir("src")
    monkeypatch.setenv("CI", "true")
    assert data_dir() == load_client_settings().data_dir == directory


@pytest.mark.parametrize("place", [data_dir, lambda: load_server_settings().data_dir], ids=["command", "server"])
@pytest.mark.parametrize(
    ("setup", "env", "is_inside"),
    [
        (":", {}, False),
        (":", {"CI": "true"}, False),
        ("mkdir -p .oah/agents.d", {}, False),
        ("mkdir -m 700 .oah; touch .oah/oah.db", {}, True),
        ("umask 77; mkdir -p .oah/agents.d; touch .oah/oah.db .oah/agents.d/a.toml; git add .oah/agents.d", {}, True),
        ("mkdir -m 700 .oah; touch .oah/oah.db .oah/admin.key; git add .oah/oah.db", {}, False),
        ("umask 77; mkdir -p .oah/homes; touch .oah/homes/a .oah/admin.key; git add .oah", {}, False),
        ("mkdir -m 700 d; touch d/oah.db; ln -s d .oah; git add .oah", {}, False),
        ("mkdir -m 700 .oah; touch .oah/oah.db", {"PATH": "/nowhere"}, True),
        ("mkdir -m 755 .oah; touch .oah/oah.db", {"PATH": "/nowhere"}, False),
        (":", {"OAH_DATA_DIR": ".oah"}, True),
        (":", {"OAH_WORKER__AGENT_UID": "1234"}, True),
        (":", {"XDG_STATE_HOME": os.devnull}, True),
    ],
)
def test_checkout_keeps_only_its_own_earlier_data_inside(project, monkeypatch, place, setup, env, is_inside):
    shell(project, setup)
    for name, value in env.items():
        monkeypatch.setenv(name, value)
    assert place().parent == (project if is_inside else projects_directory())


@pytest.mark.parametrize("is_checkout", [True, False])
@pytest.mark.parametrize(
    ("change", "is_own"),
    [
        pytest.param(":", False, id="source archive"),
        pytest.param("echo '{\"inode\": 1}' > .oah/location.json", False, id="archive of a used directory"),
        pytest.param("chmod 600 .oah/oah.db", True, id="private file"),
        pytest.param("chmod 711 .oah", True, id="private directory"),
        pytest.param("stat -c '{\"inode\": %i}' . > .oah/location.json", True, id="file system without modes"),
    ],
)
def test_data_that_came_with_the_directory_is_not_used(project, is_checkout, change, is_own):
    shell(project, f"umask 22; mkdir .oah; touch .oah/oah.db; {change}; {':' if is_checkout else 'rm -r .git'}")
    places = (load_client_settings().data_dir, data_dir())
    assert [each == project / ".oah" for each in places] == [is_own] * 2


def test_direct_command_places_new_data_outside(project):
    assert CliRunner().invoke(oah, ["db", "upgrade"]).exit_code == 0
    assert ((data_dir() / "oah.db").exists(), os.listdir(project)) == (True, [".git"])


def test_data_that_appears_inside_later_is_ignored(project):
    outside = use()
    shell(project, "mkdir -m 700 .oah; touch .oah/oah.db")
    assert f"{project}/.oah is ignored" in data("path").stderr
    assert load_server_settings().data_dir == load_client_settings().data_dir == outside


def test_tracked_file_is_neither_used_as_a_key_nor_moved(project):
    shell(project, "umask 77; mkdir -p .oah/agents.d; touch .oah/oah.db .oah/agents.d/a.toml; git add .oah/agents.d")
    assert "are not loaded; if they are yours, untrack them" in data("path").stderr
    assert "git tracks" in data("move", code=4).stderr
    shell(project, "touch .oah/secrets.key; git add .oah/secrets.key")
    assert f"git tracks {project}/.oah/secrets.key" in data("path", code=4).stderr


def test_copy_gets_no_data_even_if_the_original_was_renamed(project):
    original = use()
    shutil.copytree(project, project.with_name("copy"))
    project.rename(project.with_name("renamed"))
    os.chdir("../copy")
    assert data_dir() != original
    os.chdir("../renamed")
    assert data_dir() == original


def test_new_repository_at_the_same_path_gets_no_data(project):
    original = use()
    shell(project, "rm -rf .git; git init -q")
    assert data_dir() != original


def test_directory_keeps_its_data_when_it_becomes_a_repository(project):
    shutil.rmtree(".git")
    original = use()
    shell(project, "git init -q")
    assert data_dir() == original


@pytest.mark.parametrize("inside", [False, True])
def test_sessions_follow_a_rename_even_if_the_repair_is_repeated(project, inside):
    if inside:
        keep_inside(project)
    leave_sessions()
    before = (data_dir() / "location.json").read_bytes()
    project.rename(project.with_name("app-2"))
    (data_dir() / "location.json").write_bytes(before)
    assert_sessions_work()


@pytest.mark.journey
def test_servers_and_sessions_follow_the_moves_of_the_data(project):
    leave_sessions()
    assert load_server_settings().data_dir == data_dir() and not (project / ".oah").exists()
    data("move", "--back")
    assert load_server_settings().data_dir == data_dir() == project / ".oah"
    assert shell(project, "git status -s") == []
    assert_sessions_work()

    data("move")
    assert load_server_settings().data_dir == data_dir() and not (project / ".oah").exists()
    assert_sessions_work()
    with publish_settings(data_dir(), {"api_url": "http://127.0.0.1:1"}):
        assert load_client_settings().api_url == "http://127.0.0.1:1"


def test_server_outside_a_checkout_moves_the_data_inside(project):
    shutil.rmtree(".git")
    assert use().parent == projects_directory()
    assert load_server_settings().data_dir == data_dir() == project / ".oah"
    assert (project / ".oah/admin.key").read_text() == "key"


@pytest.mark.parametrize("renames", [0, 1, 2])
def test_interrupted_move_between_file_systems_loses_nothing(project, monkeypatch, renames):
    keep_inside(project)
    leave_sessions()
    real_rename, done = Path.rename, []

    def rename(source, target):
        if source.parent != target.parent:
            raise OSError(errno.EXDEV, "cross-device link")
        if len(done) < renames:
            done.append(real_rename(source, target))
        if len(done) == renames:
            raise Killed

    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(Path, "rename", rename)
        data("move")
    assert_sessions_work()
    if renames == 1:  # Both copies are complete, and only the user may delete one.
        data("delete", re.search(r"oah data delete (\w+)", data("move", code=4).stderr)[1], "--yes")
    data("move")
    assert_sessions_work()
    assert not list(project.glob(".oah*"))


def test_sessions_follow_a_project_that_only_a_server_has_used(project):
    directory = load_server_settings().data_dir
    renamed = project.rename(project.with_name("other"))
    assert find_moves(renamed, directory).apply(str(project)) == str(renamed)


def test_move_overwrites_no_data(project):
    outside = use()
    shell(project, "mkdir -m 700 .oah; echo other > .oah/admin.key")
    replace(find_record(project), is_settled=False).save()  # as 0.11.0 has stored it
    assert f"other data in {outside}" in data("path").stderr
    assert "oah data delete" in data("move", code=4).stderr
    assert (outside / "admin.key").read_text() == "key"


def test_data_with_an_open_database_is_neither_moved_nor_deleted():
    leave_sessions()
    script = "import sqlite3; db = sqlite3.connect('oah.db'); db.execute('select 1 from runs'); input('open\\n')"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", script], cwd=data_dir(), **pipes) as server:
        server.stdout.readline()
        assert "a server is using" in data("move", "--back", code=4).stderr
        assert "a server is using" in data("delete", "--yes", code=4).stderr
        server.communicate(b"\n")


@pytest.mark.journey
def test_link_to_the_profiles_of_a_checkout_is_removed(project):
    outside = use()
    shell(project, f"mkdir -p .oah/agents.d; ln -s $PWD/.oah/agents.d {outside}")
    assert f"copy your own profiles to {outside}/agents.d" in data("path").stderr
    assert not os.path.lexists(outside / "agents.d")


@pytest.mark.journey
def test_delete_asks_first_and_keeps_only_the_branches(project):
    leave_sessions()
    [listed] = json.loads(data("list", "--json").stdout)["items"]
    assert (listed["project"], listed["project_exists"]) == (str(project), True)
    CliRunner().invoke(oah, ["data", "delete"], input="n\n")
    assert_sessions_work()
    data("delete", "..", "--yes", code=3)
    data("delete", listed["id"], answer="y\n")
    assert os.listdir(projects_directory()) == [".lock"]
    assert shell(project, "git worktree list | wc -l; git branch --list 'oah/*'") == ["1", "oah/ses_2"]


def test_sandbox_hides_the_data_of_other_projects(tmp_path, monkeypatch):
    other = use()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "app"))  # Landlock cannot hide a temporary directory.
    assert build_sandbox(Settings(data_dir=tmp_path / "own")).policy.hides(str(other / "admin.key"))


@pytest.mark.journey
@pytest.mark.parametrize("place", ["second", "notes/drafts"])
def test_command_in_a_project_without_data_names_the_nearby_one(project, tmp_path, monkeypatch, place):
    shell(project, "git commit -qm first --allow-empty; git worktree add -q ../second; mkdir -p ../notes/drafts")
    used = project if place == "second" else tmp_path / "notes"
    monkeypatch.chdir(used)
    (data_dir() / "exec.lock").touch()
    monkeypatch.chdir(tmp_path / place)
    assert f"for the sessions of {used}, run the command there" in CliRunner().invoke(oah, ["down"]).stderr


def test_empty_git_directory_above_does_not_take_over_a_project(tmp_path, monkeypatch):
    """Codex's sandbox leaves one in each writable directory, such as /tmp, if it is killed."""
    shell(tmp_path, "mkdir -p shared/.git shared/a shared/b")
    monkeypatch.chdir(tmp_path / "shared/a")
    first = data_dir()
    monkeypatch.chdir(tmp_path / "shared/b")
    assert data_dir() != first
    assert list((tmp_path / "shared/.git").iterdir()) == []


def test_down_fails_if_it_leaves_a_worker_running(project, monkeypatch):
    monkeypatch.chdir(project)
    lock = project / ".oah/workers/one/lock"
    lock.parent.mkdir(parents=True)
    with locks.locked(lock):
        done = CliRunner().invoke(oah, ["down"], env={"OAH_DATA_DIR": str(project / ".oah")})
    assert done.exit_code != 0 and "nothing was stopped" in done.stderr
