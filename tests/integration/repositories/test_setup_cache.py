"""Reuse a setup's result in new sessions, with real git and a directory of blobs."""

import copy
from dataclasses import replace
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.clone import GitClone
from tests.support.git_repos import create_repository, git
from tests.support.published_session import PublishedSession

FILES = {"lock": b"1\n", "app": b"1\n", "lib/code": b"1\n"}


class Workspace:
    """Sessions of one repository, each on its own disk."""

    def __init__(self, root, setup):
        self.root, self.count = root, 0
        setup = f"echo >> {root}/setups; {setup}"
        self.template = PublishedSession(root, FILES, setup=setup, setup_inputs=["lock"])
        self.blobs = self.template.blobs = DirectoryBlobs(root / "blobs")

    def start(self, script="true", *, publish=False, attributes=None, **fields):
        """Run a new session's first turn. Return its result, and whether it ran the setup."""
        self.count += 1
        (self.root / "setups").write_text("")
        session = copy.copy(self.template)
        session.disk, session.repository = f"disk{self.count}", replace(session.repository, **fields)
        vars(session).update(attributes or {})
        result = session.run(script, publish=publish)
        assert result.error is None
        return result, bool((self.root / "setups").read_text())


def test_later_session_gets_its_own_copy_with_its_own_paths_on_another_commit(tmp_path):
    setup = """
        mkdir -p lib/node_modules ~/.cache/tool .git/hooks; echo installed >> lock; echo hook > .git/hooks/pre-commit
        printf '\\0%s' "$PWD" > lib/node_modules/program; chmod 555 lib/node_modules/program
        echo browser > ~/.cache/tool/file; ln -s ~/.cache/tool/file link; git config tool.home ~
    """
    workspace = Workspace(tmp_path, setup)
    result, ran = workspace.start("echo agent | tee link lib/node_modules/added")
    assert (result.warnings, ran) == ([], True)
    workspace.template.server.on("main", "echo 2 > lib/code")
    checks = """
        test "$(tr -d '\\0' < lib/node_modules/program)" = "$PWD"; test -x lib/node_modules/program
        test "$(readlink link) $(git config tool.home)" = "$HOME/.cache/tool/file $HOME"
        test "$(cat link lock lib/code .git/hooks/pre-commit | xargs)" = 'browser 1 installed 2 hook'
        test ! -e lib/node_modules/added; echo 2 > app
    """
    assert not workspace.start(checks, publish=True)[1]
    assert workspace.template.server.changes() == {"app"}


def test_later_session_gets_the_address_of_its_own_workers_proxy(tmp_path):
    first, second = "http://127.0.0.1:40001", "http://127.0.0.1:40002"
    workspace = Workspace(tmp_path, f"echo {first} > ~/.npmrc; git config tool.proxy {first}")
    workspace.start(attributes={"proxy_url": first})
    checks = f'test "$(cat ~/.npmrc) $(git config tool.proxy)" = "{second} {second}"'
    assert not workspace.start(checks, attributes={"proxy_url": second})[1]


def test_placeholder_is_found_in_a_session_without_stored_secrets(tmp_path):
    workspace = Workspace(tmp_path, "echo placeholder > ~/.netrc")
    scan = {"find_secret": lambda content: "KEY" if b"placeholder" in b"".join(content) else None}
    result, _ = workspace.start(attributes={"proxy_url": "http://127.0.0.1:40001", **scan})
    assert (result.warned("not cached", "the secret KEY"), list(workspace.blobs.keys())) == (True, [])


def test_setup_runs_again_if_anything_that_it_depends_on_has_changed(tmp_path):
    workspace = Workspace(tmp_path, "echo > installed")
    assert workspace.start()[1]
    assert workspace.start(attributes={"env": {"NODE_ENV": "production"}})[1]
    assert workspace.start(attributes={"hosts": []})[1]
    assert workspace.start(setup=f"{workspace.template.repository.setup}; true")[1]
    workspace.template.server.on("main", "echo 2 > lock")
    assert workspace.start()[1]
    (workspace.template.tools / "node").touch()
    assert workspace.start()[1]


def test_input_in_a_submodule_counts(tmp_path):
    workspace = Workspace(tmp_path, "echo > installed")
    library, server = create_repository(tmp_path / "library", {"lock": b"1\n"}), workspace.template.server
    entry = f'[submodule "sub"]\npath = sub\nurl = ssh://127.0.0.1{library}'
    for _ in range(2):
        link = f"160000,{git(library, 'rev-parse', 'HEAD').strip()},sub"
        server.on("main", f"echo '{entry}' > .gitmodules; mkdir -p sub; git update-index --add --cacheinfo {link}")
        result, ran = workspace.start("test -s sub/lock", setup_inputs=["**/lock"])
        assert (result.warnings, ran) == ([], True)
        (library / "lock").write_text("2\n")
        git(library, "commit", "-qam", "Upgrade", "--allow-empty")


@pytest.mark.parametrize(
    ("setup", "attributes", "reason"),
    [
        ("echo dummy-token > ~/.npmrc", {"secrets": {"NPM": "dummy-token"}}, "~/.npmrc contains the secret NPM"),
        ("git config a.b dummy-token", {"secrets": {"NPM": "dummy-token"}}, ".git/config contains the secret NPM"),
        ("echo 2 > app", {}, "it changed app, which is not a setup input"),
        ("touch ../../bin/installed", {}, "it changed the programs on the worker's PATH"),
        ("git tag built", {}, "it changed git's commits"),
        ("mkdir node_modules; seq 9999 > node_modules/a", {"limit": 20_000}, "larger than OAH_LIMITS__WORK_BYTES"),
    ],
)
def test_result_that_must_not_be_shared_is_not_stored(tmp_path, setup, attributes, reason):
    workspace = Workspace(tmp_path, setup)
    result, _ = workspace.start(attributes=attributes)
    assert (result.warned("not cached", reason), list(workspace.blobs.keys())) == (True, [])


def test_commit_that_is_not_the_head_of_the_base_branch_stores_nothing(tmp_path):
    workspace = Workspace(tmp_path, "echo > installed")
    workspace.template.server.git("commit", "-q", "--allow-empty", "-m", "Unreviewed")
    workspace.template.server.git("push", "-q", "origin", "HEAD:refs/pull/7/head")
    assert (workspace.start(ref="refs/pull/7/head")[1], list(workspace.blobs.keys())) == (True, [])


@pytest.mark.parametrize("fault", ["damage", "record", "link"])
def test_entry_that_cannot_be_used_changes_nothing_and_is_replaced(tmp_path, fault):
    workspace = Workspace(tmp_path, "test ! -e first; echo > first; test -L out || { mkdir out; echo > out/file; }")
    workspace.start()
    if fault == "damage":
        workspace.blobs.put(next(key for key in workspace.blobs.keys("homes/") if "/p1-" in key), b"damaged")
    elif fault == "record":
        workspace.blobs.put(next(key for key in workspace.blobs.keys("homes/") if key.endswith("/record")), b"{")
    else:
        (tmp_path / "outside").mkdir()
        workspace.template.server.on("main", f"ln -s {tmp_path}/outside out")
    result, ran = workspace.start()
    assert (result.warned("cache was not used"), ran, (tmp_path / "outside/file").exists()) == (True, True, False)
    assert not workspace.start()[1]


@pytest.mark.parametrize(("owner", "method", "last"), [(Path, "rename", "tool"), (GitClone, "configure", "a.b")])
def test_restore_that_fails_halfway_is_undone_before_the_setup(tmp_path, monkeypatch, owner, method, last):
    setup = 'mkdir modules ~/tool; test "$(cat lock)$(git config a.b)" = 1; echo 2 >> lock; git config a.b c'
    workspace, real, failed = Workspace(tmp_path, setup), getattr(owner, method), []
    workspace.start()

    def fail_once(self, target, *rest):
        if Path(target).name == last and not failed:
            failed.append(real(self, target, *rest) if rest else None)
            raise OSError("no space left")
        return real(self, target, *rest)

    monkeypatch.setattr(owner, method, fail_once)
    result, ran = workspace.start()
    assert (result.warned("cache was not used", "no space left"), ran) == (True, True)
