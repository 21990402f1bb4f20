"""A session follows the submodules that a person adds, moves and removes."""

import pytest

from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive

ADD = "git -c protocol.file.allow=always submodule -q add --name library ../lib.git 'my lib'"


@pytest.fixture
def session(published):
    session = published()
    session.run("echo a > a")
    root = session.server.path.parent
    create_repository(root / "inner.git", {"inner.txt": b"inner\n"})
    library = create_repository(root / "lib.git", {"lib.txt": b"library\n"})
    git(library, "-c", "protocol.file.allow=always", "submodule", "-q", "add", "../inner.git", "inner")
    git(library, "commit", "-qm", "Add a submodule")
    return session


def publish_library(session, path="my lib"):
    """Return the files of the library and of its own submodule, as a run reads and publishes them."""
    result = session.run(f"cat '{path}/lib.txt' '{path}/inner/inner.txt' > seen")
    assert (result.error, result.warned("submodules")) == (None, False)
    return git(session.server.path, "show", f"{BRANCH}:seen").split()


@pytest.mark.parametrize("route", ["the branch", "a restart", "the agent's merge"])
def test_new_submodule_is_checked_out(session, route):
    if route == "a restart":
        session.server.merge("squash", delete=True)
    session.server.on(BRANCH if route == "the branch" else "main", ADD)
    if route == "the agent's merge":
        session.run("git merge -q --no-edit origin/main", publish=False)
    assert publish_library(session) == ["library", "inner"]


def test_submodule_that_cannot_be_downloaded_is_named_until_it_can(session):
    library = session.server.path.with_name("lib.git")
    session.server.on(BRANCH, ADD)
    library.rename(library.with_name("away"))
    for _ in range(2):
        assert session.run("true", publish=False).warned("submodules are empty", "`my lib`")
    library.with_name("away").rename(library)
    assert publish_library(session) == ["library", "inner"]


def test_submodule_without_updates_stays_empty(session):
    session.server.on(BRANCH, f"{ADD}; git config -f .gitmodules submodule.library.update none")
    result = session.run("""test -z "$(ls -A 'my lib')" """, publish=False)
    assert (result.error, result.warned("submodules")) == (None, False)


@pytest.mark.release
def test_moved_submodule_leaves_nothing_behind(session):
    session.server.on(BRANCH, ADD)
    session.run("true", publish=False)
    session.server.on(BRANCH, "git mv 'my lib' moved")
    assert publish_library(session, "moved") == ["library", "inner"]


@pytest.mark.release
@pytest.mark.parametrize(
    ("work", "code"),
    [
        ("true", None),
        ("echo mine > 'my lib/notes'", "publish_incomplete"),
        ("cd 'my lib/inner'; echo '*' > .gitignore; echo mine > notes", "publish_incomplete"),
    ],
)
def test_removed_submodule_is_deleted_unless_it_has_work(session, work, code):
    session.server.on(BRANCH, ADD)
    session.run(work, publish=False)
    session.server.on(BRANCH, "git rm -qf 'my lib'")
    assert session.run(f"echo b > b; test {'-e' if code else '! -e'} 'my lib'").code == code


@pytest.mark.release
def test_replaced_submodule_uses_its_new_remote(session):
    session.server.on(BRANCH, ADD)
    session.run("true", publish=False)
    session.server.on(BRANCH, "git rm -qf 'my lib'; rm -rf .git/modules")
    session.run("true", publish=False)
    session.server.on(BRANCH, ADD.replace("lib.git", "inner.git"))
    session.run("{ cat 'my lib/inner.txt'; git -C 'my lib' remote get-url origin; } > seen")
    content, url = git(session.server.path, "show", f"{BRANCH}:seen").split()
    assert (content, url.rpartition("/")[2]) == ("inner", "inner.git")


@pytest.mark.release
@pytest.mark.parametrize("name", ["inner", "renamed"])
def test_replaced_submodule_gets_its_own_submodules_and_their_remotes(session, name):
    root = session.server.path.parent
    create_repository(root / "deep.git", {"deep.txt": b"deep\n"})
    other = create_repository(root / "other.git", {"other.txt": b"other\n"})
    git(other, "-c", "protocol.file.allow=always", "submodule", "-q", "add", "../deep.git", name)
    git(other, "commit", "-qm", "Add a submodule")
    for change in (ADD, "git rm -qf 'my lib'; rm -rf .git/modules"):
        session.server.on(BRANCH, change)
        session.run("true", publish=False)
    session.server.on(BRANCH, ADD.replace("lib.git", "other.git"))
    session.run(f"(cd 'my lib/{name}'; cat deep.txt; git remote get-url origin) > seen")
    content, url = git(session.server.path, "show", f"{BRANCH}:seen").split()
    assert (content, url.rpartition("/")[2]) == ("deep", "deep.git")
