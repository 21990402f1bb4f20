"""Reuse a setup's result in new sessions, with real git and a directory of blobs."""

from pathlib import Path

import pytest

from oah.adapters.git.clone.setup import GitSetup
from oah.adapters.homes.setup_entries import list_entries
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.core.policy.storage.setup_cache import RECORD, ROOT
from oah.core.policy.storage.shared_bases import SETUP_SUBJECT, name_subject
from tests.support.harnesses.published_session import PublishedSession
from tests.support.mocks.git_server import BRANCH
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive

FILES = {"lock": b"1\n", "app": b"1\n", "lib/code": b"1\n"}


class Workspace:
    """Sessions of one repository."""

    def __init__(self, open_site, setup):
        self.site = open_site(FILES)
        self.root = self.site.root
        self.server = self.site.server
        self.blobs = self.site.resources.blobs
        self.setup = f"echo >> {self.root}/setups; {setup}"

    @property
    def cached(self):
        keys = (*self.blobs.keys("homes/"), *self.blobs.keys(name_subject("default", SETUP_SUBJECT)))
        return [key for key in keys if "/ses_" not in key]

    def start(self, script="true", *, publish=False, disk="disk1", settings=None, **fields):
        """Run a new session's first turn. Return its result, and whether it ran the setup."""
        (self.root / "setups").write_text("")
        session = PublishedSession(self.site, **{"setup": self.setup, "setup_inputs": ["lock"], **fields})
        if disk != "disk1":
            session.move()
        session.disk = disk
        session.settings = settings or {}
        result = session.run(script, publish=publish)
        assert result.error is None
        return result, bool((self.root / "setups").read_text())


@pytest.mark.journey
def test_later_session_gets_its_own_copy_with_its_own_paths_on_another_commit(open_site):
    setup = """
        mkdir -p lib/node_modules ~/.cache/tool .git/hooks; echo installed >> lock; echo hook > .git/hooks/pre-commit
        printf '\\0%s' "$PWD" > lib/node_modules/program; chmod 555 lib/node_modules/program
        echo browser > ~/.cache/tool/file; ln -s ~/.cache/tool/file link; git config tool.home ~
    """
    workspace = Workspace(open_site, setup)
    result, ran = workspace.start("echo agent | tee link lib/node_modules/added")
    assert (result.warnings, ran) == ([], True)
    workspace.server.on("main", "echo 2 > lib/code")
    checks = """
        test "$(tr -d '\\0' < lib/node_modules/program)" = "$PWD"; test -x lib/node_modules/program
        test "$(readlink link) $(git config tool.home)" = "$HOME/.cache/tool/file $HOME"
        test "$(cat link lock lib/code .git/hooks/pre-commit | xargs)" = 'browser 1 installed 2 hook'
        test ! -e lib/node_modules/added; echo 2 > app
    """
    assert not workspace.start(checks, publish=True, disk="disk2", branch=BRANCH)[1]
    assert workspace.server.changes() == {"app"}


@pytest.mark.parametrize(
    ("setup", "rules"),
    [
        ("mkdir lib/node_modules; echo > lib/node_modules/a", ""),
        ("mkdir node_modules; echo > node_modules/a", "!node_modules/"),
        ("mkdir node_modules; echo > node_modules/a; echo > ':local'; echo setup > lib/new", "node_modules/"),
        ("echo installed >> lock", ""),
    ],
    ids=["dependencies", "rule against the exclusion", "single files", "changed input"],
)
def test_publication_has_the_agents_files_and_none_of_the_restored_ones(open_site, setup, rules):
    workspace = Workspace(open_site, setup)
    workspace.server.on("main", f"echo '{rules}' > .gitignore")
    workspace.start()
    assert not workspace.start("echo 2 > app; echo > lib/new", publish=True, branch=BRANCH)[1]
    assert workspace.server.changes() == {"app", "lib/new"}


def test_later_session_gets_the_address_of_its_own_workers_proxy(open_site):
    workspace = Workspace(open_site, "echo $OAH_PROXY_URL > ~/.npmrc; git config tool.proxy $OAH_PROXY_URL")
    workspace.site.client.set_secret("KEY", "dummy-bound-key", origin="http://127.0.0.1:9")
    env = {"KEY": {"secret": "KEY"}}
    workspace.start(env=env)
    checks = 'test "$(cat ~/.npmrc) $(git config tool.proxy)" = "$OAH_PROXY_URL $OAH_PROXY_URL"'
    assert not workspace.start(checks, env=env, disk="disk2")[1]


def test_placeholder_is_found_in_a_session_without_stored_secrets(open_site):
    workspace = Workspace(open_site, "echo $ANTHROPIC_API_KEY > ~/.netrc")
    site = workspace.site
    env = {"ANTHROPIC_API_KEY": "dummy-key", "ANTHROPIC_BASE_URL": "http://127.0.0.1:9"}
    site.open_session(env=env, repository=site.repository(setup=workspace.setup, setup_inputs=["lock"]))
    [warning] = site.run(max_tokens=1)["warnings"]
    assert ("not cached" in warning, "the secret ANTHROPIC_API_KEY" in warning, workspace.cached) == (True, True, [])


@pytest.mark.release
def test_setup_runs_again_if_anything_that_it_depends_on_has_changed(open_site):
    workspace = Workspace(open_site, "echo > installed")
    assert workspace.start()[1]
    assert workspace.start(env={"NODE_ENV": "production"})[1]
    assert workspace.start(options={"allowed_hosts": []})[1]
    assert workspace.start(setup=f"{workspace.setup}; true")[1]
    workspace.server.on("main", "echo 2 > lock")
    assert workspace.start()[1]
    (workspace.root / "bin/node").touch()
    assert workspace.start()[1]


@pytest.mark.release
def test_input_in_a_submodule_counts(open_site, tmp_path):
    workspace = Workspace(open_site, "echo > installed")
    library, server = create_repository(tmp_path / "library", {"lock": b"1\n"}), workspace.server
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
        ("touch ../../../bin/installed", {}, "it changed the programs on the worker's PATH"),
        ("git tag built", {}, "it changed git's commits"),
        (
            "mkdir node_modules; seq 9999 > node_modules/a",
            {"settings": {"limits": {"work_bytes": 20_000}}},
            "larger than OAH_LIMITS__WORK_BYTES",
        ),
    ],
)
def test_result_that_must_not_be_shared_is_not_stored(open_site, setup, attributes, reason):
    workspace = Workspace(open_site, setup)
    result, _ = workspace.start(**attributes)
    assert (result.warned("not cached", reason), workspace.cached) == (True, [])


def test_commit_that_is_not_the_head_of_the_base_branch_stores_nothing(open_site):
    workspace = Workspace(open_site, "echo > installed")
    workspace.server.git("commit", "-q", "--allow-empty", "-m", "Unreviewed")
    workspace.server.git("push", "-q", "origin", "HEAD:refs/pull/7/head")
    assert (workspace.start(ref="refs/pull/7/head")[1], workspace.cached) == (True, [])


@pytest.mark.parametrize("fault", ["damage", "record", "link"])
def test_entry_that_cannot_be_used_changes_nothing_and_is_replaced(open_site, tmp_path, fault):
    workspace = Workspace(open_site, "test ! -e first; echo > first; test -L out || { mkdir out; echo > out/file; }")
    workspace.start()
    if fault == "damage":
        workspace.blobs.put(next(key for key in workspace.cached if "/p1-" in key), b"damaged")
    elif fault == "record":
        workspace.blobs.put(next(key for key in workspace.cached if key.endswith("/record")), b"{")
    else:
        (tmp_path / "outside").mkdir()
        workspace.server.on("main", f"ln -s {tmp_path}/outside out")
    result, ran = workspace.start()
    assert (result.warned("cache was not used"), ran, (tmp_path / "outside/file").exists()) == (True, True, False)
    assert not workspace.start()[1]


@pytest.mark.parametrize(("owner", "method", "last"), [(Path, "rename", "tool"), (GitSetup, "configure", "a.b")])
def test_restore_that_fails_halfway_is_undone_before_the_setup(open_site, monkeypatch, owner, method, last):
    setup = 'mkdir modules ~/tool; test "$(cat lock)$(git config a.b)" = 1; echo 2 >> lock; git config a.b c'
    workspace, real, failed = Workspace(open_site, setup), getattr(owner, method), []
    workspace.start()

    def fail_once(self, target, *rest):
        if Path(target).name == last and not failed:
            failed.append(real(self, target, *rest) if rest else None)
            raise OSError("no space left")
        return real(self, target, *rest)

    monkeypatch.setattr(owner, method, fail_once)
    result, ran = workspace.start()
    assert (result.warned("cache was not used", "no space left"), ran) == (True, True)


FILTER = "git config filter.crypt.clean 'tr A-Z a-z'; git config filter.crypt.smudge 'tr a-z A-Z'"


@pytest.mark.parametrize(
    ("unlock", "reason"),
    [
        ("mkdir .git/git-crypt; echo key > .git/git-crypt/key", ".git/git-crypt"),
        (f"{FILTER}; rm a.key; git checkout a.key; grep TEXT a.key", "a.key again"),
    ],
    ids=["key-in-git", "decrypted-files"],
)
def test_setup_that_unlocks_files_runs_in_every_session(open_site, unlock, reason):
    workspace = Workspace(open_site, unlock)
    workspace.server.on("main", "echo '*.key filter=crypt' > .gitattributes; echo text > a.key")
    for _ in range(2):
        result, ran = workspace.start()
        assert (ran, result.warned("was not cached", reason)) == (True, True)


@pytest.mark.release
def test_setup_that_only_configures_a_filter_is_cached_unless_an_earlier_release_has_saved_it(open_site):
    workspace = Workspace(open_site, f"{FILTER}; mkdir lib/node_modules; git fetch -q . HEAD")
    assert (workspace.start()[1], workspace.start()[1]) == (True, False)
    [entry] = list_entries(workspace.blobs, ROOT)
    store = SnapshotStore(workspace.blobs, entry)
    store.write(RECORD, store.read_pack(RECORD).replace(b"has_whole_filters", b"unknown"))
    result, ran = workspace.start()
    assert (ran, result.warned("cache was not used", "git filter")) == (True, True)
    assert not workspace.start()[1]
